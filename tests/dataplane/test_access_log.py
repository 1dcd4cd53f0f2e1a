"""The access log: a line for each call, no secrets, and never a wait."""

import asyncio
import json
import os
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import pytest

from raftreg.dataplane.observe import Exchange
from raftreg.dataplane.telemetry import access_log
from raftreg.dataplane.telemetry.access_log import AccessLog, line
from raftreg.dataplane.telemetry.observer import CallObserver
from tests.dataplane.mesh_stand import config
from tests.support.waiting import until

CALL = Exchange(
    direction="outbound",
    upstream="api",
    source="web",
    peer="127.0.0.1",
    method="GET",
    target="/pay?user=7&access_token=abc&x=1",
    status=200,
    instance="n1/api",
    attempts=2,
    sent_bytes=10,
    began_unix_s=1_700_000_000.25,
    duration_s=0.0123456,
    traceparent="00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
)


def read(path: Path) -> list[dict[str, Any]]:
    """The lines of a file."""
    return [json.loads(each) for each in path.read_text().splitlines()]


def test_a_line_tells_of_the_call_and_hides_its_secrets() -> None:
    """Empty fields are omitted."""
    assert json.loads(line(CALL)) == {
        "time": "2023-11-14T22:13:20.250000Z",
        "direction": "outbound",
        "source": "web",
        "destination": "api",
        "peer": "127.0.0.1",
        "method": "GET",
        "path": "/pay?user=7&access_token=<redacted>&x=1",
        "status": 200,
        "instance": "n1/api",
        "attempts": 2,
        "duration_ms": 12.346,
        "sent_bytes": 10,
        "trace_id": "4bf92f3577b34da6a3ce929d0e0e4736",
    }


@pytest.mark.parametrize("target", ["/a\nb\x1b[2J", "/\udc80", "/" + "é" * 100_000])
def test_a_strange_target_is_one_line(target: str) -> None:
    """Nobody can write lines of his own into the log, or fill it with one."""
    made = line(msgspec.structs.replace(CALL, target=target, traceparent="x\n" * 9))
    assert made.count(b"\n") == 1
    assert len(made) < 3 * access_log.TARGET_CHARS_MAX


async def test_lines_go_to_a_file_also_after_it_was_moved(tmp_path: Path) -> None:
    """As logrotate does it."""
    path, moved = tmp_path / "access.log", tmp_path / "access.log.1"
    log = AccessLog(str(path))
    log.add(CALL)
    log.add(CALL)

    async def written() -> bool:
        return len(read(path)) == 2

    await until("two lines are written", written)
    path.rename(moved)
    log.add(CALL)
    await log.close()
    assert (len(read(moved)), len(read(path))) == (2, 1)


async def test_a_reader_that_stands_still_holds_up_nobody(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Lines are dropped and counted; the process ends all the same."""
    monkeypatch.setattr(access_log, "WAITING_MAX", 1000)
    monkeypatch.setattr(access_log, "CLOSE_S", 0.05)
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)
    reader = os.open(pipe, os.O_RDONLY | os.O_NONBLOCK)
    log = AccessLog(str(pipe))
    while not log.dropped:
        log.add(CALL)
        await asyncio.sleep(0)
    await log.close()
    os.close(reader)


async def test_a_file_that_cannot_be_written_is_no_failure_of_calls(tmp_path: Path) -> None:
    """The lines count as dropped."""
    log = AccessLog(str(tmp_path / "none" / "access.log"))
    log.add(CALL)
    await log.close()
    assert log.dropped == 1


async def test_the_configuration_says_whether_and_where(tmp_path: Path) -> None:
    """Unless the process was told so by a flag."""
    path = tmp_path / "access.log"
    told = msgspec.structs.replace(config("api"), access_log=True, access_log_to=str(path))
    observer = CallObserver(Random(1))
    assert not observer.looks
    observer.apply(told)
    assert observer.looks
    observer.ended(CALL)
    await observer.close()
    assert len(read(path)) == 1
    observer.apply(config("api"))
    assert not observer.looks
    forced = CallObserver(Random(1), log_to=str(tmp_path / "own.log"))
    forced.apply(config("api"))
    assert forced.looks
