"""The wheel of the checkout, built and installed without a network. A plugin of pytest."""

import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


def python(*arguments: str | Path, cwd: Path = ROOT) -> str:
    """Run Python with these arguments, assert that it succeeds, and return what it printed."""
    done = subprocess.run(
        [sys.executable, *arguments], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture(scope="session")
def built(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The wheel. Its directory also has the sdist from which it was built."""
    directory = tmp_path_factory.mktemp("dist")
    python("-m", "build", "--no-isolation", "--outdir", directory, ROOT)
    (wheel,) = directory.glob("*.whl")
    return wheel


@pytest.fixture(scope="session")
def installed(built: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The directory of the programs of a new environment with the wheel.

    The environment takes the dependencies from that of the tests, but does not see the checkout.
    """
    directory = tmp_path_factory.mktemp("installed")
    python("-m", "venv", "--without-pip", directory)
    programs = directory / "bin"
    options = ("--quiet", "--no-index", "--no-deps")
    python("-m", "pip", "--python", programs / "python", "install", *options, built)
    (packages,) = directory.glob("lib/python*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    return programs
