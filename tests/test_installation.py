"""Changes of an installation under a running process."""

import os
import shutil

import pytest

from raftreg.problems.installation import DELETED, OTHER_PYTHON, REPLACED, Installation

MODULE = "old/lib/python3.14/site-packages/raftreg_cli"


def link(path, target):
    path.unlink(missing_ok=True)
    path.symlink_to(target)


def use_python(root, name="python3.15"):
    (root / name).touch()
    link(root / "python3", name)


def install(root, name="new"):
    prefix, python = root / name, (root / "python3").resolve().name
    for folder in ("bin", f"lib/{python}/site-packages/raftreg_cli"):
        (prefix / folder).mkdir(parents=True, exist_ok=True)
    for file in ("pyvenv.cfg", "bin/raftreg"):
        (prefix / file).touch()
    link(prefix / "bin/python", root / "python3")
    link(root / "raftreg", prefix / "bin/raftreg")


def delete(root):
    shutil.rmtree(root / "old")


@pytest.mark.parametrize(
    ("steps", "change"),
    [
        ([lambda root: use_python(root, "python3.14")], ""),
        ([lambda root: os.utime(root / MODULE, (1, 1))], REPLACED),
        ([install], REPLACED),
        ([install, lambda root: link(root / "raftreg", "old/bin/raftreg")], ""),
        ([install, delete], REPLACED),
        ([delete], DELETED),
        ([use_python], OTHER_PYTHON),
        ([lambda root: (root / "python3.14").unlink()], OTHER_PYTHON),
        ([install, use_python], OTHER_PYTHON),
        ([use_python, lambda root: install(root, "old")], REPLACED),
        ([use_python, lambda root: link(root / "old/bin/python", root / "python3.14")], ""),
    ],
)
def test_the_change_says_whether_a_restart_would_work(tmp_path, steps, change):
    use_python(tmp_path, "python3.14")
    install(tmp_path, "old")
    os.utime(tmp_path / "raftreg", (0, 0))
    installation = Installation(tmp_path / "raftreg", tmp_path / MODULE)
    for step in steps:
        step(tmp_path)
    assert installation.change() == change
