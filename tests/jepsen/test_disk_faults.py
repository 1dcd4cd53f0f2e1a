"""Faults of disks, clocks and membership on a real cluster: each acts, is proved, and is healed."""

from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any, cast

import pytest
import pytest_asyncio

from jepsen_like.environment import clock, disk
from jepsen_like.environment.api import Environment, Host
from jepsen_like.environment.build import LocalEnvironment, Settings, build
from jepsen_like.environment.hosts import ProcessHost
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import Fault
from jepsen_like.nemeses.clock import ClockJump
from jepsen_like.nemeses.disk import (
    FlipLog,
    FsyncError,
    Outcome,
    PowerLossAll,
    TornWrite,
    _outcome,
)
from jepsen_like.nemeses.membership import TransferLeader, WipeOne
from tests.support.tools import unable
from tests.support.waiting import until

pytestmark = pytest.mark.asyncio(loop_scope="module")

KEYS = 30


@pytest_asyncio.fixture(loop_scope="module", scope="module")
async def environment(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[LocalEnvironment]:
    """Three servers on loopback with what faults need, where this machine has it."""
    settings = Settings(
        logs=tmp_path_factory.mktemp("logs"),
        servers=3,
        loopback=True,
        disk=disk.available() is None,
        clock=clock.available() is None,
    )
    async with build(settings) as built:
        yield built


async def write(environment: LocalEnvironment, prefix: str) -> None:
    """Writes keys; each is acknowledged, by whichever server is asked."""
    for number in range(KEYS):
        host = environment.servers[number % len(environment.servers)]

        async def acknowledged(number: int = number, host: Host = host) -> bool:
            return await environment.ask(host, f"/v1/kv/{prefix}/{number}", "PUT", number) is True

        await until("the write is acknowledged", acknowledged)


async def keys(environment: LocalEnvironment, prefix: str) -> int:
    """How many of them a linearizable read finds."""
    found = await environment.ask(environment.servers[0], f"/v1/kv/{prefix}/?keys&consistent")
    return len(found) if isinstance(found, list) else 0


@pytest.mark.parametrize(
    "kind", [PowerLossAll, TornWrite, FsyncError, FlipLog, ClockJump, WipeOne, TransferLeader]
)
async def test_a_fault_acts_and_loses_no_acknowledged_write(
    kind: type[Fault], environment: LocalEnvironment
) -> None:
    """It is proved to have acted, and all servers are members again."""
    control = (
        environment.servers[0].disk if "disk" in kind.__module__ else environment.servers[0].clock
    )
    if kind.needs and control is None:
        with pytest.raises(RuntimeError, match="without"):
            await kind().inject(cast("Environment", environment), Random(1))
        unable((disk if "disk" in kind.__module__ else clock).available())
    fault = kind()
    await write(environment, kind.name)
    done = await fault.inject(cast("Environment", environment), Random(1))
    if kind is FsyncError:  # it acts on the next writes, and the server stops
        stopped = environment.host(next(iter(done)))
        await environment.ask(stopped, "/v1/kv/more", "PUT", 1)
        assert await operators.ended(stopped, 30.0)
    evidence = await fault.heal(cast("Environment", environment))
    assert evidence.acted, evidence
    assert "violation" not in evidence.facts
    assert await operators.whole(cast("Environment", environment), environment.servers)
    assert await keys(environment, kind.name) == KEYS
    again = await fault.heal(cast("Environment", environment))
    assert not again.acted


@pytest.mark.parametrize(
    ("line", "runs", "wanted"),
    [
        ("Error: wal-1.seg: corrupt at byte 3: …", False, Outcome.REFUSED),
        ("event=log_tail_cut file=wal-1.seg", True, Outcome.CUT),
        ("event=snapshot_passed_over file=wal-1.seg", True, Outcome.PASSED_OVER),
        ("Traceback wal-1.seg", False, Outcome.NO_ANSWER),
        ("", True, Outcome.UNDETECTED),
        ("rewritten", True, Outcome.UNUSED),
    ],
)
async def test_reactions_to_a_flipped_byte_are_distinguished(
    line: str, runs: bool, wanted: Outcome, tmp_path: Path
) -> None:
    """Only a server that runs with the damaged byte is a violation."""
    (tmp_path / "raft").mkdir()
    (tmp_path / "raft" / "wal-1.seg").write_bytes(b"aXc" if line != "rewritten" else b"abc")

    class Stub:
        pid = 1 if runs else None
        data_dir = tmp_path

    flipped: dict[str, Any] = {"file": "raft/wal-1.seg", "offset": 1, "new": ord("X")}
    assert _outcome(cast("ProcessHost", Stub()), flipped, [line]) is wanted
