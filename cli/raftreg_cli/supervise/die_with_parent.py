"""Runs a program that the kernel ends when its parent process dies.

The new process asks the kernel for a signal at the death of its parent (PR_SET_PDEATHSIG,
prctl(2)). Without prctl (macOS) the program runs unguarded. There are two ways:

- `before_exec` does it between fork and exec, and so needs no file of the installation (ADR 57).
- `command` returns `python die_with_parent.py PPID SIGNAL CMD…`, which becomes CMD by exec.
"""

import ctypes
import os
import resource
import shlex
import signal
import sys
from collections.abc import Callable, Sequence

_PR_SET_PDEATHSIG = 1
_prctl = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)
_NOT_FOUND = 127
_NOT_EXECUTABLE = 126


def before_exec(files_max: int | None) -> Callable[[], None]:
    """Return a `preexec_fn` for a program, with its soft limit of open files if that is given."""
    parent, (_, hard) = os.getpid(), resource.getrlimit(resource.RLIMIT_NOFILE)

    def prepare() -> None:
        # Only system calls: an import or a log line could wait for the lock of a lost thread.
        if files_max is not None:
            resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, hard))
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        _follow(parent, signal.SIGTERM)

    return prepare


def command(arguments: Sequence[str], death_signal: int = signal.SIGTERM) -> list[str]:
    """Return the command line that runs a program, which ends when this process dies."""
    # The file, not the module: the environment of CMD may lead to another version of this package.
    isolated = [sys.executable, "-I", __file__]
    return [*isolated, str(os.getpid()), str(int(death_signal)), *arguments]


def not_found(program: Sequence[str]) -> str:
    """Return the error for a missing program; for a line of shell code, with the way to run it."""
    text = f"{program[0]}: command not found"
    if len(program) > 1 or set(program[0]).isdisjoint(" ;|&<>$"):
        return text
    return f"{text}. No shell is used; for one, write: -- sh -c {shlex.quote(program[0])}"


def report_failure(program: Sequence[str], error: OSError) -> int:
    """Print why a program could not be started, and return a shell's exit code for that."""
    is_missing = isinstance(error, FileNotFoundError)
    text = not_found(program) if is_missing else f"{program[0]}: {error.strerror}"
    sys.stderr.write(f"raftreg: {text}\n")
    return _NOT_FOUND if is_missing else _NOT_EXECUTABLE


def main() -> None:
    """Ask for the signal, then become the program; exit with a shell's codes when that fails."""
    parent, death_signal, program = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
    _follow(parent, death_signal)
    try:
        os.execvp(program[0], program)  # no shell
    except OSError as error:
        sys.exit(report_failure(program, error))


def _follow(parent: int, death_signal: int) -> None:
    """Ask the kernel for a signal at the death of the parent, which must still be alive."""
    if _prctl is None:
        return
    _prctl(_PR_SET_PDEATHSIG, death_signal, 0, 0, 0)
    # The parent may have died before this call; then no signal would ever come.
    if os.getppid() != parent:
        os._exit(128 + death_signal)


if __name__ == "__main__":
    main()
