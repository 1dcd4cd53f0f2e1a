"""Runs the programs that the examples configure, such as nginx or Prometheus."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Mapping, Sequence
from pathlib import Path

from raftreg_cli.supervise import die_with_parent
from tests.e2e.cluster import clean_environment
from tests.support.process_logs import tail
from tests.support.tools import find

EXAMPLES = Path(__file__).parents[2] / "deploy" / "examples"
_STOP_S_MAX = 10.0


class Program:
    """A running program with its child processes.

    Args:
        name: Name for the report of a failed test.
        process: The process, which leads its own process group.
        log: File with its output.
    """

    def __init__(self, name: str, process: subprocess.Popen[bytes], log: Path) -> None:
        self.name = name
        self.log = log
        self._process = process
        self._group_gone = False

    @property
    def pid(self) -> int:
        """Process id."""
        return self._process.pid

    @property
    def running(self) -> bool:
        """True until the program ends."""
        return self._process.poll() is None

    @property
    def code(self) -> int | None:
        """Exit code; None while the program runs."""
        return self._process.poll()

    def ended_within(self, wait_s: float) -> bool:
        """Wait for the end; return False when the program still runs after that time."""
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._process.wait(wait_s)
        return not self.running

    def send(self, number: signal.Signals) -> None:
        """Send a signal to the program, but not to its children."""
        self._process.send_signal(number)

    def kill(self) -> None:
        """Kill the program and its children with SIGKILL, and wait for its end."""
        if not self._group_gone:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        self._group_gone = True  # the process id may be reused from now on

    def stop(self) -> None:
        """Stop the program with SIGTERM, after 10 s with SIGKILL; then kill its children."""
        if self.running:
            self._process.terminate()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._process.wait(_STOP_S_MAX)
        self.kill()

    def text(self) -> str:
        """Return its output so far."""
        return self.log.read_text("utf-8", "replace")

    def tail(self) -> str:
        """Return the end of its output."""
        return tail(self.log)


class Programs:
    """Programs of a test.

    Args:
        directory: Directory for their logs.
    """

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.started: list[Program] = []

    def start(
        self,
        name: str,
        command: Sequence[str | Path],
        *,
        cwd: Path | None = None,
        env: Mapping[str, str] | None = None,
        as_user: str = "",
    ) -> Program:
        """Start a program. It is killed when the test process dies.

        Args:
            name: Name for messages and its log.
            command: Program and arguments.
            cwd: Its working directory.
            env: Further variables of its environment.
            as_user: Give up root for this user; nothing happens when we are not root.
        """
        arguments = [find(str(command[0])), *(str(part) for part in command[1:])]
        log = self._directory / f"{len(self.started)}-{name}.log"
        with log.open("ab") as out:
            process = subprocess.Popen(
                die_with_parent.command(demoted(arguments, as_user)),
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=out,
                cwd=cwd or self._directory,
                env={**clean_environment(), **(env or {})},
                start_new_session=True,
            )
        program = Program(name, process, log)
        self.started.append(program)
        return program

    def stop_all(self) -> None:
        """Stop all programs, in reverse order of their start."""
        for program in reversed(self.started):
            program.stop()


def demoted(command: Sequence[str], user: str) -> list[str]:
    """Return the command line that runs a program as another user; unchanged if we are not root."""
    if not user or os.geteuid() != 0:
        return list(command)
    # The kernel forgets the signal for the death of the parent when the user changes.
    return [
        *(find("setpriv"), "--reuid", user, "--regid", user, "--clear-groups"),
        *("--pdeathsig", "TERM", "--", *command),
    ]


def install(example: str, directory: Path, changes: Mapping[str, str]) -> Path:
    """Copy a file of deploy/examples with changes for the test; return the path of the copy.

    Args:
        example: Path under deploy/examples.
        directory: Directory for the copy.
        changes: Replacements, by the text of the example.

    Raises:
        AssertionError: A text to replace does not occur in the example.
    """
    source = EXAMPLES / example
    text = source.read_text()
    for old, new in changes.items():
        assert old in text, f"{example} has no {old!r} to replace"
        text = text.replace(old, new)
    target = directory / source.name
    target.write_text(text)
    return target
