"""Programs that are run to their end."""

import asyncio
import os
import sys
from pathlib import Path

import pytest

from raftreg_cli.supervise.invoke import OUTPUT_BYTES_MAX, Ended, invoke
from tests.support.processes import runs
from tests.support.waiting import until


@pytest.mark.parametrize("size_bytes", [0, 10, 3_000_000])
async def test_a_program_need_not_read_its_input(size_bytes: int) -> None:
    """A program that does not read its input neither hangs nor changes its exit code."""
    counts = [sys.executable, "-c", "import sys; print(len(sys.stdin.buffer.read()))"]
    given = b"x" * size_bytes
    assert (await invoke(counts, stdin=given, capture=True)).output == f"{size_bytes}\n"
    for _ in range(10):
        assert await invoke(["sh", "-c", "exit 3"], stdin=given) == Ended(3)


async def test_output_is_bounded_and_arguments_stay_as_they_are() -> None:
    """The end of a long output is kept; no shell looks at the arguments."""
    long = await invoke([sys.executable, "-c", "print('a' * 10**6 + 'end')"], capture=True)
    assert len(long.output) == OUTPUT_BYTES_MAX
    assert long.output.endswith("end\n")
    assert (await invoke(["echo", "$HOME; *"], capture=True)).output == "$HOME; *\n"


async def test_exit_codes_are_those_of_shells() -> None:
    """127 for an unknown program, 126 for a file that can't be executed, 128 + N for signal N."""
    assert (await invoke(["/no/such/program"])).code == 127
    assert (await invoke(["/etc/passwd"])).code == 126
    assert (await invoke(["sh", "-c", "kill -9 $$"])).code == 137


async def test_the_time_limit_ends_all_processes(tmp_path: Path) -> None:
    """Processes that the program has started end, too.

    One that keeps the output open delays nothing.
    """
    pid = tmp_path / "pid"
    ended = await invoke(["sh", "-c", f"sleep 600 & echo $! > {pid}; wait"], timeout_s=1.0)
    assert ended.timed_out

    async def gone() -> bool:
        return not runs(int(pid.read_text()))

    await until("the child is gone", gone)
    started = await invoke(["sh", "-c", f"sleep 600 & echo $! > {pid}"], capture=True)
    assert started == Ended(0)
    assert runs(int(pid.read_text())), "what it left behind on purpose is not ours to end"
    os.kill(int(pid.read_text()), 9)


async def test_a_call_that_is_cancelled_ends_its_program(tmp_path: Path) -> None:
    """No process is left after the cancellation."""
    pid = tmp_path / "pid"

    async def started() -> bool:
        return bool(pid.read_text().strip())

    async with asyncio.TaskGroup() as group:
        call = group.create_task(invoke(["sh", "-c", f"echo $$ > {pid}; exec sleep 600"]))
        await until("the program runs", started)
        call.cancel()
    assert not runs(int(pid.read_text()))
