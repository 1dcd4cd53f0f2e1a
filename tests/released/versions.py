"""The released versions, with their sources from the git history."""

import contextlib
import tempfile
from dataclasses import dataclass
from pathlib import Path

from bench.earlier import unpack
from bench.failure import BenchFailure
from tests.support.tools import missing

_PROJECT = Path(__file__).parents[2]
#: All tests share these trees, since Python needs seconds to compile a new one.
_CACHE = _PROJECT / ".pytest_cache" / "released"


@dataclass(frozen=True)
class Release:
    """A released version, with the highest feature level that it knows."""

    version: str
    commit: str
    level: int

    def __str__(self) -> str:
        return self.version

    def sources(self) -> Path:
        """Return the source tree, which tests must not change.

        Skips the test without the git history: a source archive has none, and a shallow clone lacks
        the commit.
        """
        tree = _CACHE / self.commit
        if tree.exists():
            return tree
        _CACHE.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=_CACHE) as directory:
            unpacked = Path(directory, "tree")
            try:
                unpack(self.commit, unpacked)
            except BenchFailure as error:
                missing(f"the git history with version {self} ({error.message})")
            with contextlib.suppress(OSError):  # another test process was faster
                unpacked.rename(tree)
        return tree


#: Writes data that the archives lack.
V0_2 = Release("0.2.0", "3cd60fb5643ecd7c5284bd5b442309acd4b2096e", level=1)
#: Its servers are refused.
V0_4 = Release("0.4.0", "4e4355075431c5d572c80b8f3024baf28f2e37e2", level=3)
V0_5 = Release("0.5.0", "5849e6519e9416f8858cb077b8f2d80cc54a444f", level=4)
#: The upgrade tests start from this version.
LATEST = V0_5
