"""Runs a program that the kernel ends when its parent process dies.

`python die_with_parent.py PPID SIGNAL CMD…` asks the kernel for a signal at the death of its parent
(PR_SET_PDEATHSIG, prctl(2)), then becomes CMD by exec. A call between fork and exec of the parent
would run Python code in a forked child of a process with threads, which is not safe. Without prctl
(macOS) CMD runs unguarded. `--files=N` before PPID sets its soft limit of open files.
"""

from __future__ import annotations

import ctypes
import os
import resource
import signal
import sys
from collections.abc import Sequence

_PR_SET_PDEATHSIG = 1
_FILES = "--files="
_NOT_FOUND = 127
_NOT_EXECUTABLE = 126


def command(
    arguments: Sequence[str], death_signal: int = signal.SIGTERM, *, files_max: int | None = None
) -> list[str]:
    """Return the command line that runs a program, which ends when this process dies."""
    # The file, not the module: the environment of CMD may lead to another version of this package.
    isolated = [sys.executable, "-I", __file__]
    if files_max is not None:
        isolated.append(f"{_FILES}{files_max}")
    return [*isolated, str(os.getpid()), str(int(death_signal)), *arguments]


def not_found(program: Sequence[str]) -> str:
    """Return the error for a missing program; for a line of shell code, with the way to run it."""
    text = f"{program[0]}: command not found"
    if len(program) > 1 or set(program[0]).isdisjoint(" ;|&<>$"):
        return text
    import shlex  # noqa: PLC0415  # only after a failure: this script starts every program

    return f"{text}. No shell is used; for one, write: -- sh -c {shlex.quote(program[0])}"


def main() -> None:
    """Ask for the signal, then become the program; exit with a shell's codes when that fails."""
    if sys.argv[1].startswith(_FILES):
        soft = int(sys.argv.pop(1).removeprefix(_FILES))
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    parent, death_signal, program = int(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]
    _follow(parent, death_signal)
    try:
        os.execvp(program[0], program)  # no shell
    except FileNotFoundError:
        _fail(not_found(program), _NOT_FOUND)
    except OSError as problem:
        _fail(f"{program[0]}: {problem.strerror}", _NOT_EXECUTABLE)


def _follow(parent: int, death_signal: int) -> None:
    """Ask the kernel for a signal at the death of the parent, which must still be alive."""
    prctl = getattr(ctypes.CDLL(None, use_errno=True), "prctl", None)
    if prctl is None:
        return
    prctl(_PR_SET_PDEATHSIG, death_signal, 0, 0, 0)
    # The parent may have died before this call; then no signal would ever come.
    if os.getppid() != parent:
        sys.exit(128 + death_signal)


def _fail(message: str, code: int) -> None:
    sys.stderr.write(f"raftreg: {message}\n")
    sys.exit(code)


if __name__ == "__main__":
    main()
