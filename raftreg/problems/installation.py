"""Notices that the installation of this process has changed since its start (ADR 57)."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import ClassVar, Final

from raftreg.problems import Problem

#: Header in which `raftreg run` sends `own_change` to its agent.
HEADER: Final = "X-Raftreg-Installation"
REPLACED: Final = "replaced"
DELETED: Final = "deleted"
OTHER_PYTHON: Final = "python"

#: Code, fact and remedy of each change.
_PROBLEMS: Final = {
    REPLACED: (
        "process_outdated",
        "still runs the former installation of raftreg.",
        "Restart it; see docs/operations/upgrades.md#what-to-restart.",
    ),
    DELETED: (
        "installation_unusable",
        "runs from an installation that was deleted. Its next start would fail.",
        "Install raftreg again, then restart it; see docs/operations/upgrades.md#what-to-restart.",
    ),
    OTHER_PYTHON: (
        "installation_unusable",
        "would fail at its next start: the Python of its installation was replaced or removed.",
        "Install raftreg again before a restart; see docs/operations/upgrades.md#a-new-python.",
    ),
}


class Installation:
    """The files from which a process has started.

    Args:
        program: The command. It may be a link, which an upgrade points elsewhere.
        module: A file that each installer writes anew.

    Attributes:
        own: That of this process; None in a program that uses raftreg as a library.
    """

    own: ClassVar[Installation | None] = None

    def __init__(self, program: Path, module: Path = Path(__file__)) -> None:
        self._program, self._module = program.absolute(), module
        self._stamps = _stamp(self._program), _stamp(module)
        self._python = _python_beside(self._program)[1]

    def change(self) -> str:
        """Return `DELETED`, `OTHER_PYTHON`, `REPLACED`, or "" if nothing has changed."""
        stamps = _stamp(self._program), _stamp(self._module)
        if self._stamps[0] and not stamps[0]:
            return DELETED
        if self._lacks_python():
            return OTHER_PYTHON
        return "" if stamps == self._stamps else REPLACED

    def _lacks_python(self) -> bool:
        """Return whether the program's virtual environment has no Python that finds raftreg."""
        prefix, python = _python_beside(self._program)
        if not _stamp(prefix / "pyvenv.cfg"):
            return False
        if not _stamp(python):
            return True
        if python.name == self._python.name or not re.fullmatch(r"python3\.\d+", python.name):
            return False
        return not _stamp(prefix / "lib" / python.name / "site-packages/raftreg_cli")


def own_change() -> str:
    """Return `Installation.change` for this process."""
    return Installation.own.change() if Installation.own else ""


def installation_problems(process: str, change: str, part: str = "") -> Iterator[Problem]:
    """Yield the warning for a change, unless it is unknown. `process` begins its sentence."""
    if change in _PROBLEMS:
        code, fact, remedy = _PROBLEMS[change]
        yield Problem(code, f"{process} {fact}", remedy, warning=True, part=part)


def _python_beside(program: Path) -> tuple[Path, Path]:
    """Return the environment of a program and its interpreter, without links."""
    programs = Path(os.path.realpath(program)).parent
    return programs.parent, Path(os.path.realpath(programs / "python"))


def _stamp(path: Path) -> tuple[str, int] | None:
    """Return the real path of a file and the time of its last change; None if it is missing."""
    try:
        return os.path.realpath(path), path.stat().st_mtime_ns
    except OSError:
        return None
