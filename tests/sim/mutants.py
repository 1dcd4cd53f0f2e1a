"""`python -m tests.sim.mutants [NAME…]`: how many bugs of `mutants.toml` the seeds of CI find.

Each bug is written into a copy of the sources. A bug that is missed takes a whole run of the seeds.
"""

import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.sim.__main__ import CI_SEEDS
from tests.support.wheel import ROOT


def verdict(tree: Path, file: str, old: str, new: str) -> str:
    """Run the seeds with one text of a file replaced; return what they say."""
    text = (ROOT / file).read_text()
    if text.count(old) != 1:
        return "OUTDATED: the code has changed"
    (tree / file).write_text(text.replace(old, new))
    command = [sys.executable, "-m", "tests.sim", "--seeds", str(CI_SEEDS)]
    env = os.environ | {"PYTHONPATH": str(tree / "agent")}
    ran = subprocess.run(command, cwd=tree, env=env, stdout=subprocess.PIPE, text=True, check=False)
    (tree / file).write_text(text)
    _, found, report = ran.stdout.partition("VIOLATION\n")
    return f"found by {report.splitlines()[0][:100]}" if found else "MISSED"


if __name__ == "__main__":
    mutants = tomllib.loads(Path(__file__).with_suffix(".toml").read_text())
    with TemporaryDirectory() as directory:
        for part in ("raftreg", "agent", "tests"):
            shutil.copytree(ROOT / part, Path(directory, part))
        for name in sys.argv[1:] or mutants:
            sys.stdout.write(f"{name}: {verdict(Path(directory), **mutants[name])}\n")
