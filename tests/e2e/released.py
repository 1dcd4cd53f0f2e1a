"""Source tree of the released version, from the git history, for tests of mixed versions."""

from __future__ import annotations

from pathlib import Path

from bench.earlier import unpack
from bench.failure import BenchFailure
from tests.support.tools import missing

#: Version 0.1, the last one without feature levels.
RELEASED = "c154c9fe11fba9ed1d08c26c1dd997c0dc4d8c05"
#: Version 0.2, the last one without limits of rows.
WITHOUT_LIMITS = "3cd60fb5643ecd7c5284bd5b442309acd4b2096e"
_PROJECT = Path(__file__).parents[2]


def unpack_released(directory: Path, commit: str = RELEASED) -> Path:
    """Unpack a released version into a directory, and return the directory.

    Skips the test without the git history: a source archive has none, and a shallow clone lacks the
    commit. Continuous integration uses a full clone.
    """
    if not (_PROJECT / ".git").exists():
        missing("the git history, which holds the released version")
    try:
        unpack(commit, directory)
    except BenchFailure as error:
        missing(f"the released version ({error.message})")
    return directory
