"""What is published: the wheel and the sdist, built as a release would, without a network."""

import os
import shutil
import subprocess
import tarfile
import tomllib
import zipfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
#: What may lie at the top of the sdist.
SDIST_TOP = {
    *("raftreg", "agent", "cli", "bench", "deploy", "docs", "jepsen_like", "requirements"),
    *("tests", "typings"),
    *("ARCHITECTURE.md", "CHANGELOG.md", "CONTRIBUTING.md", "LICENSE", "Makefile", "README.md"),
    *("SECURITY.md", "PKG-INFO", "pyproject.toml", ".gitignore", ".python-version"),
}


@pytest.fixture(scope="module")
def distributions(built: Path) -> Path:
    """A directory with the sdist, and with the wheel that was built from the sdist."""
    return built.parent


def only(directory: Path, pattern: str) -> Path:
    """The one file that matches."""
    (found,) = directory.glob(pattern)
    return found


def test_the_wheel_has_exactly_three_packages(distributions: Path) -> None:
    """site-packages gets raftreg, raftreg_agent and raftreg_cli. The other files are the message
    for another Python, and the manual page, which `man` finds beside the command.
    """
    with zipfile.ZipFile(only(distributions, "*.whl")) as wheel:
        names = wheel.namelist()
    top = {name.split("/")[0] for name in names}
    info, data = (f"raftreg-{PROJECT['version']}.{kind}" for kind in ("dist-info", "data"))
    assert top == {"raftreg", "raftreg_agent", "raftreg_cli", info, data}
    others = {name.removeprefix(f"{data}/data/") for name in names if name.startswith(data)}
    assert others == {"bin/raftreg_cli/main.py", "share/man/man1/raftreg.1"}
    assert "raftreg/py.typed" in names
    assert f"{info}/licenses/LICENSE" in names
    assert not [name for name in names if name.endswith((".pyc", "~"))]


def test_the_sdist_is_what_it_says(distributions: Path) -> None:
    """The sdist holds sources, tests, documents, deploy files, and no stray file."""
    with tarfile.open(only(distributions, "*.tar.gz")) as sdist:
        names = [name.partition("/")[2] for name in sdist.getnames()]
    top = {name.split("/")[0] for name in names} - {""}
    assert top <= SDIST_TOP
    assert {"raftreg", "agent", "cli", "jepsen_like", "tests", "deploy"} <= top
    assert {"LICENSE", "SECURITY.md"} <= top


def test_the_installed_wheel_runs(installed: Path, tmp_path: Path) -> None:
    """The command works from the files of the wheel alone, away from the checkout."""
    packages = "raftreg, raftreg_agent, raftreg_cli"
    sources = f"import {packages}; print(*(each.__file__ for each in ({packages})))"
    found = subprocess.check_output([installed / "python", "-c", sources], cwd=tmp_path, text=True)
    assert all(Path(file).is_relative_to(installed.parent) for file in found.split())
    version = subprocess.check_output([installed / "raftreg", "version"], cwd=tmp_path, text=True)
    assert PROJECT["version"] in version


def test_one_command_is_installed() -> None:
    """There is one console script, `raftreg`."""
    assert PROJECT["scripts"] == {"raftreg": "raftreg_cli.main:main"}


def test_another_python_gets_a_message_with_the_remedy(installed: Path, tmp_path: Path) -> None:
    prefix = shutil.copytree(
        installed.parent, tmp_path / "venv", symlinks=True, copy_function=os.link
    )
    only(prefix, "lib/python*").rename(prefix / "lib/python3.1")
    command = [prefix / "bin/python", prefix / "bin/raftreg", "status"]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ran.returncode == 1
    assert ran.stderr.startswith(f"Error: raftreg in {prefix} was installed for python3.1, but ")
    assert "Install raftreg again" in ran.stderr
