"""Starts, stops and signals the raftreg process of a host."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Final

from jepsen_like.environment.api import ClockControl, DiskControl

HTTP_PORT: Final = 8500
DNS_PORT: Final = 8600
STOP_S_MAX: Final = 20.0
KILL_S_MAX: Final = 30.0
#: Line that is added to the log of a process that had to be killed; it is an anomaly.
NO_END: Final = f"jepsen_like: the process did not end within {STOP_S_MAX:g} s of SIGTERM"
#: Prefixes of environment variables that configure other processes.
_FOREIGN: Final = ("RAFTREG_", "CONSUL_", "COV_", "PYTEST_")


class Busy(Exception):
    """The process still runs, but must have ended for this step; the text names the host."""


class ProcessHost:
    """A process on this machine that stands for a host (`api.Host`).

    Args:
        name: Node name.
        address: IP address.
        command: Returns the complete command line of the process for its present address.
        port: HTTP port of the process.
        data_dir: Data directory, as the process sees it.
        log: File to which the output of the process is appended.
        environment: Additional environment variables.
        disk, clock: Controls of its disk and clock, if any.
    """

    def __init__(  # noqa: PLR0913 - values, by name
        self,
        name: str,
        address: str,
        command: Callable[[str], Sequence[str]],
        *,
        port: int = HTTP_PORT,
        data_dir: Path,
        log: Path,
        environment: Mapping[str, str] | None = None,
        disk: DiskControl | None = None,
        clock: ClockControl | None = None,
    ) -> None:
        self.name = name
        self.address = address
        self.port = port
        self.data_dir = data_dir
        self.log = log
        self.disk = disk
        self.clock = clock
        self._command = command
        self._environment = {**clean_environment(), **(environment or {})}
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def pid(self) -> int | None:
        """Id of its process; None while none runs."""
        if self._process is None or self._process.poll() is not None:
            return None
        return self._process.pid

    def state(self) -> str:
        """Return the state letter as in proc_pid_stat(5); "-" for no process."""
        pid = self.pid
        if pid is None:
            return "-"
        try:
            text = Path(f"/proc/{pid}/stat").read_text("ascii", "replace")
        except OSError:
            return "-"
        # The program's name, in parentheses, may itself contain spaces and parentheses.
        letter = text.rpartition(")")[2].split()[0]
        return "-" if letter in {"Z", "X"} else letter

    async def start(
        self, flags: Sequence[str] = (), variables: Mapping[str, str] | None = None
    ) -> None:
        """Start the process, unless it runs; see `api.Host.start`.

        Raises:
            OSError: The program can't be run.
        """
        if self.pid is None:
            self._process = self._spawn(flags, variables or {})

    def _spawn(self, flags: Sequence[str], variables: Mapping[str, str]) -> subprocess.Popen[bytes]:
        """Start the process in a session of its own, with its output in the log."""
        with self.log.open("ab") as log:
            return subprocess.Popen(
                [*self._command(self.address), *flags],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
                env={**self._environment, **variables},
            )

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the process, if it runs."""
        if self._process is not None and self._process.poll() is None:
            with contextlib.suppress(ProcessLookupError):
                self._process.send_signal(number)

    async def kill(self) -> None:
        """Send SIGKILL and wait until the process has ended.

        Raises:
            Busy: It still runs after `KILL_S_MAX`, because a system call blocks (a frozen disk).
        """
        self.send(signal.SIGKILL)
        await self._killed()

    async def stop(self) -> int:
        """Send SIGTERM; return the exit code, -N for signal N.

        After `STOP_S_MAX` the process gets SIGKILL, and its log the line `NO_END`.
        """
        self.send(signal.SIGTERM)
        # A paused process would not see the signal.
        self.send(signal.SIGCONT)
        try:
            return await self._gone(STOP_S_MAX)
        except subprocess.TimeoutExpired:
            self.send(signal.SIGKILL)
            with self.log.open("a", encoding="ascii") as log:
                log.write(f"\n{NO_END}\n")
            return await self._killed()

    async def wipe(self) -> None:
        """Empty the data directory.

        Raises:
            Busy: The process runs.
            OSError: A file can't be removed.
        """
        if self.pid is not None:
            raise Busy(f"{self.name} runs: its data directory can't be emptied")
        await asyncio.to_thread(_empty, self.data_dir)

    async def _killed(self) -> int:
        try:
            return await self._gone(KILL_S_MAX)
        except subprocess.TimeoutExpired as error:
            raise Busy(f"{self.name} is not gone {KILL_S_MAX:g} s after SIGKILL") from error

    async def _gone(self, timeout_s: float) -> int:
        process = self._process
        return 0 if process is None else await asyncio.to_thread(process.wait, timeout_s)


def _empty(folder: Path) -> None:
    """Remove the content of a folder; the folder itself may be a mount point."""
    if not folder.exists():
        return
    for entry in folder.iterdir():
        if entry.is_dir() and not entry.is_symlink():
            shutil.rmtree(entry)
        else:
            entry.unlink()


def clean_environment() -> dict[str, str]:
    """Return the environment variables of this process, without the settings of others."""
    return {name: value for name, value in os.environ.items() if not name.startswith(_FOREIGN)}
