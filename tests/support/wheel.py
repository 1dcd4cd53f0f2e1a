"""Builds the distributions of the checkout and installs the wheel, without a network."""

from __future__ import annotations

import subprocess
import sys
import sysconfig
from pathlib import Path

ROOT = Path(__file__).parents[2]


def python(*arguments: str | Path, cwd: Path = ROOT) -> str:
    """Run Python with these arguments, assert that it succeeds, and return what it printed."""
    done = subprocess.run(
        [sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def build(directory: Path) -> Path:
    """Build the sdist, and the wheel from the sdist, in a directory; return the wheel."""
    python("-m", "build", "--no-isolation", "--outdir", directory, ROOT)
    (wheel,) = directory.glob("*.whl")
    return wheel


def install(wheel: Path, directory: Path) -> Path:
    """Install a wheel into a new environment; return the directory of its programs.

    The environment takes the dependencies from that of the tests, but does not see the checkout.
    """
    python("-m", "venv", "--without-pip", directory)
    programs = directory / "bin"
    options = ("--quiet", "--no-index", "--no-deps")
    python("-m", "pip", "--python", programs / "python", "install", *options, wheel)
    (packages,) = directory.glob("lib/python*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    return programs
