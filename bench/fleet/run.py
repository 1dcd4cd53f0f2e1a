"""Runs a measurement in a child process, so that it has the clock of its servers and agents."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec

from bench.earlier import checked_out
from bench.failure import BenchFailure
from bench.fleet.events import measure_all
from bench.fleet.fleet import Shape
from bench.fleet.outcome import Outcome
from bench.fleet.slow_clock import slow_clock
from bench.fleet.worker import drop_logs
from raftreg.config.descriptors import raise_descriptor_limit
from raftreg.errors import RaftregError
from raftreg_cli.supervise import die_with_parent


class Job(msgspec.Struct, frozen=True):
    """A measurement.

    Attributes:
        agents, without_links: See `Shape`.
        events, scale: See `measure_all`.
        commit: Version of the servers; "" for this one.
        directory: Parent of the servers' directories; "" for the system's temporary one.
        core_speed: The core of a server is this many times as fast as one of this machine.
    """

    agents: int
    events: list[str]
    scale: float = 1.0
    without_links: int = 0
    commit: str = ""
    directory: str = ""
    core_speed: float = 1.0


async def outcomes(job: Job, say: Callable[[str], None]) -> AsyncIterator[Outcome]:
    """Yield the outcomes of a job as its events end, and pass lines about its progress to `say`.

    Raises:
        BenchFailure: The fleet can't be set up, or does not recover. The cause is on stderr.
    """
    with slow_clock() as clock:
        command = [sys.executable, "-m", "bench.fleet.run", msgspec.json.encode(job).decode()]
        child = await asyncio.create_subprocess_exec(
            *die_with_parent.command(command),
            stdout=asyncio.subprocess.PIPE,
            env=os.environ | clock.environment | {"BENCH_CORE_SPEED": str(job.core_speed)},
            start_new_session=True,
        )
        assert child.stdout is not None
        try:
            with clock.following(child.pid):
                async for line in child.stdout:
                    found = msgspec.json.decode(line, type=Outcome | str)
                    if isinstance(found, str):
                        say(found)
                    else:
                        yield found
        except BaseException:
            with contextlib.suppress(ProcessLookupError):
                child.terminate()
            raise
        finally:
            await child.wait()
    if child.returncode:
        raise BenchFailure(f"the measurement of {job.agents:,} agents has failed")


def _print(found: Outcome | str) -> None:
    print(msgspec.json.encode(found).decode(), flush=True)


async def _measure(job: Job) -> None:
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    with checked_out(job.commit) if job.commit else contextlib.nullcontext() as servers:
        shape = Shape(job.agents, job.without_links, servers)
        parent = Path(job.directory) if job.directory else None
        async for outcome in measure_all(shape, job.events, job.scale, parent, _print):
            outcome.leader_cores /= job.core_speed
            outcome.follower_cores /= job.core_speed
            _print(outcome)


if __name__ == "__main__":
    raise_descriptor_limit()
    drop_logs()
    try:
        asyncio.run(_measure(msgspec.json.decode(sys.argv[1], type=Job)))
    except RaftregError as error:
        sys.exit(error.message)
    except asyncio.CancelledError:
        sys.exit(1)
