"""Records the logs of the latest release: `python -m tests.released.logs.record`.

The sources of the release, from the git history, write the logs and compute their checksums.
"""

import shutil
import subprocess
import sys
import tarfile
from io import BytesIO
from pathlib import Path
from tempfile import TemporaryDirectory

from tests.released.logs.corpus import SUFFIX
from tests.released.versions import LATEST

_HERE = Path(__file__).parent
_PROJECT = _HERE.parents[2]


def main() -> None:
    """Run `write.py` in a copy of the release that has today's version of this folder."""
    export = ["git", "archive", LATEST.commit, "raftreg", "tests/core/generated.py"]
    archive = subprocess.check_output(export, cwd=_PROJECT)
    target = _HERE / (LATEST.version.removesuffix(".0") + SUFFIX)
    with TemporaryDirectory() as tree, tarfile.open(fileobj=BytesIO(archive)) as files:
        files.extractall(tree)
        shutil.copytree(_HERE, tree / _HERE.relative_to(_PROJECT))
        subprocess.check_call([sys.executable, "-m", f"{__package__}.write", target], cwd=tree)


if __name__ == "__main__":
    main()
