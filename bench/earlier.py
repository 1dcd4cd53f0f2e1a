"""An earlier commit of raftreg as a system under test, taken from the git history."""

import compileall
import contextlib
import io
import os
import subprocess
import sys
import tempfile
import zipfile
from collections.abc import Iterator
from pathlib import Path

from bench.failure import BenchFailure
from bench.systems import Raftreg

_PROJECT = Path(__file__).parents[1]


class Earlier(Raftreg):
    """raftreg from other sources, with the interpreter and the libraries of this process.

    Args:
        commit: Name of the commit, for the report.
        sources: Directory into which `unpack` has written it.
    """

    def __init__(self, commit: str, sources: Path) -> None:
        self.name = f"commit {commit}"
        packages = os.pathsep.join(str(sources / each) for each in ("", "agent", "cli"))
        # Without -P, Python would import `raftreg` from the working directory.
        self.python = ("/usr/bin/env", f"PYTHONPATH={packages}", sys.executable, "-P")


@contextlib.contextmanager
def checked_out(commit: str) -> Iterator[Earlier]:
    """Keep the sources of a commit in a temporary directory while a block runs.

    Raises:
        BenchFailure: See `unpack`.
    """
    with tempfile.TemporaryDirectory(prefix="raftreg-earlier-") as directory:
        unpack(commit, Path(directory))
        compileall.compile_dir(directory, quiet=2)  # else its first start would be slower
        yield Earlier(commit, Path(directory))


def unpack(commit: str, directory: Path) -> None:
    """Write the product's sources of a commit into a directory.

    Raises:
        BenchFailure: git is missing, or the history does not have the commit.
    """
    command = ["git", "-C", str(_PROJECT), "archive", "--format=zip", "--end-of-options", commit]
    try:
        archive = subprocess.run(
            [*command, "raftreg", "agent", "cli"], capture_output=True, check=True
        )
    except OSError as error:
        raise BenchFailure(f"can't run git: {error.strerror}") from error
    except subprocess.CalledProcessError as error:
        reason = error.stderr.decode(errors="replace").strip()
        raise BenchFailure(f"can't read {commit} from the git history: {reason}") from error
    with zipfile.ZipFile(io.BytesIO(archive.stdout)) as files:
        files.extractall(directory)
