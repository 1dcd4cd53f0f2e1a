"""Runs a program as a child process: no shell, signals are forwarded, its exit code is returned."""

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from types import TracebackType
from typing import NamedTuple

from raftreg.problems.thresholds import LASTING_S, RUNS_WELL
from raftreg.problems.work import note
from raftreg_cli.supervise import die_with_parent
from raftreg_cli.supervise.environment import program_environment
from raftreg_cli.supervise.invoke import Ended

_WORK = "Its program"
#: Signals that users and service supervisors send, which are meant for the program.
_FORWARDED = (
    signal.SIGTERM,
    signal.SIGINT,
    signal.SIGHUP,
    signal.SIGQUIT,
    signal.SIGUSR1,
    signal.SIGUSR2,
)
#: Signals that ask a program to end.
ENDING = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
#: A terminal sends these to the whole foreground process group: the program gets them itself.
_FROM_TERMINAL = (signal.SIGINT, signal.SIGQUIT)


class _NotStarted(NamedTuple):
    """A program that could not be started, as a process that has ended."""

    returncode: int
    pid: int = 0

    async def wait(self) -> int:
        return self.returncode

    def send_signal(self, number: int) -> None:
        raise ProcessLookupError(number)


class Child:
    """A running program.

    Args:
        process: Its process.

    Attributes:
        ending: A signal has asked the program to end.
        before_end: Is called instead of forwarding the first such signal, and gets the function
            that forwards it. None: it is forwarded at once.
    """

    def __init__(self, process: asyncio.subprocess.Process | _NotStarted) -> None:
        self._process = process
        self.ending = False
        self.before_end: Callable[[Callable[[], None]], object] | None = None

    @property
    def pid(self) -> int:
        """Process id; 0 if the program could not be started."""
        return self._process.pid

    @property
    def running(self) -> bool:
        """True until the program ends."""
        return self._process.returncode is None

    async def wait(self) -> int:
        """Wait for the end; return the exit code, as in shells 128 + N when signal N ended it."""
        code = await self._process.wait()
        return 128 - code if code < 0 else code

    async def note_end(self, name: str) -> None:
        """Note the exit code as a success or failure, unless the program was asked to end."""
        if not self.ending:
            note(_WORK, Ended(await self.wait()).failure(name))

    def send(self, number: signal.Signals) -> None:
        """Send a signal. Does nothing when the program has ended."""
        if self.running:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def stop(self, grace_s: float) -> int:
        """Send SIGTERM, and SIGKILL after `grace_s` seconds; return the exit code."""
        self.send(signal.SIGTERM)
        try:
            async with asyncio.timeout(grace_s):
                return await self.wait()
        except TimeoutError:
            self.send(signal.SIGKILL)
            return await self.wait()


@contextlib.asynccontextmanager
async def started(
    arguments: Sequence[str],
    *,
    extra_env: Mapping[str, str] | None = None,
    grace_s: float = 10.0,
    forwards: bool = True,
    files_max: int | None = None,
) -> AsyncIterator[Child]:
    """Start a program, and stop it at the end of the block. It also ends when this process dies.

    Args:
        arguments: Program and its arguments.
        extra_env: Variables to add to the environment of this process.
        grace_s: Seconds between SIGTERM and SIGKILL when the block ends before the program.
        forwards: Forward signals to the program. False: the caller handles them.
        files_max: Its soft limit of open files; None: that of this process.
    """
    try:
        process = await asyncio.create_subprocess_exec(
            *arguments,
            env=program_environment(extra_env),
            preexec_fn=die_with_parent.before_exec(files_max),
        )
        child = Child(process)
    except OSError as error:
        child = Child(_NotStarted(die_with_parent.report_failure(arguments, error)))
    timer = asyncio.get_running_loop().call_later(LASTING_S, note, _WORK, RUNS_WELL)
    with _Forwarding(child) if forwards else contextlib.nullcontext():
        try:
            yield child
        finally:
            timer.cancel()
            await asyncio.shield(child.stop(grace_s))


class _Forwarding:
    """Forwards the signals of `_FORWARDED` to the program while entered."""

    def __init__(self, child: Child) -> None:
        self._child = child
        self._loop = asyncio.get_running_loop()

    def __enter__(self) -> None:
        for number in _FORWARDED:
            self._loop.add_signal_handler(number, self._forward, number)

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        for number in _FORWARDED:
            self._loop.remove_signal_handler(number)

    def _forward(self, number: signal.Signals) -> None:
        is_first = number in ENDING and not self._child.ending
        self._child.ending |= is_first
        if is_first and self._child.before_end is not None:
            self._child.before_end(lambda: self._send(number))
        else:
            self._send(number)

    def _send(self, number: signal.Signals) -> None:
        """Send a signal to the program, unless the terminal has sent it there already."""
        if number in _FROM_TERMINAL and _in_foreground():
            return
        self._child.send(number)


def _in_foreground() -> bool:
    """Return whether this process is in the terminal's foreground group.

    False without a terminal.
    """
    try:
        return os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError, ValueError:
        return False
