"""Finds the program of a peer, and asks for its version."""

import os
import shutil
import subprocess
from pathlib import Path

from bench.failure import BenchFailure

VERSION_S_MAX = 20.0


def find(wanted: Path | None, name: str, version_argument: str) -> tuple[Path, str]:
    """Return the path of a program, and the first line of its version.

    Args:
        wanted: Path of the binary; None: `name` in lower case, on the search path.
        name: The word with which its version begins.
        version_argument: Makes it print its version.

    Raises:
        BenchFailure: There is none, it does not run, or it is another program.
    """
    if wanted is None:
        found = shutil.which(name.lower())
        if found is None:
            raise BenchFailure(f"{name} is not installed")
        wanted = Path(found)
    if not wanted.is_file() or not os.access(wanted, os.X_OK):
        raise BenchFailure(f"{wanted} is not an executable file")
    binary = wanted.resolve()
    try:
        printed = subprocess.run(
            [binary, version_argument],
            capture_output=True,
            timeout=VERSION_S_MAX,
            check=True,
            text=True,
        )
    except (OSError, subprocess.SubprocessError) as error:
        raise BenchFailure(f"{wanted} {version_argument}: {error}") from error
    first = printed.stdout.strip().partition("\n")[0]
    if not first.startswith(name):
        raise BenchFailure(f"{wanted} is not {name}: its version is {first[:80]!r}")
    return binary, first
