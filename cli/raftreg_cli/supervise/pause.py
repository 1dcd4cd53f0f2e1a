"""Pauses a program for a chaos experiment, by a process of `pause_guard`."""

import asyncio
import sys

import structlog

from raftreg_cli.supervise import pause_guard

_log = structlog.get_logger(__name__)


class Pause:
    """A paused program, with the guard that lets it go on.

    Args:
        guard: The process of `pause_guard`.
        tasks: Runs the task that watches it.
    """

    def __init__(self, guard: asyncio.subprocess.Process, tasks: asyncio.TaskGroup) -> None:
        self._guard = guard
        self._stopped: list[bytes] = []
        self._watch = tasks.create_task(self._watch_guard(), name="guard of a pause")

    @classmethod
    async def begin(cls, pid: int, until_s: float, tasks: asyncio.TaskGroup) -> Pause:
        """Pause a program until a monotonic time, at most ten seconds from now."""
        # A session of its own: signals from a terminal are not for the guard.
        guard = await asyncio.create_subprocess_exec(
            *(sys.executable, "-I", pause_guard.__file__, str(pid), str(until_s)),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            start_new_session=True,
        )
        return cls(guard, tasks)

    @property
    def lasts(self) -> bool:
        """True until the program goes on."""
        return not self._watch.done()

    def prolong(self, until_s: float) -> None:
        """Set a new end, from a new order."""
        if self._guard.stdin is not None and not self._guard.stdin.is_closing():
            self._guard.stdin.write(f"{until_s}\n".encode())

    async def end(self) -> None:
        """Let the program go on, and return when it does."""
        if self._guard.stdin is not None:
            self._guard.stdin.close()
        await asyncio.shield(self._watch)

    async def _watch_guard(self) -> None:
        """Read which processes the guard stops. If it is killed, let them go on."""
        assert self._guard.stdout is not None
        async for line in self._guard.stdout:
            self._stopped.append(line)
        if await self._guard.wait() != 0:
            _log.warning("guard_ended", consequence="the program goes on")
            pause_guard.resume(pause_guard.processes(self._stopped))
