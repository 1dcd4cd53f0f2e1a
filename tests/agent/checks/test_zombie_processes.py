"""Script checks in an agent that is process 1, as in a container without an init."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.checks.script import ScriptRunner
from raftreg_cli.processes.process import run
from tests.support.tools import find, unable
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

#: Scripts with their timeouts and results. All but the last leave processes behind.
SCRIPTS = (
    ("sleep 60 | cat", 0.2, Status.CRITICAL),
    ("true & exit 0", 30.0, Status.PASSING),
    ("exit 1", 30.0, Status.WARNING),
)


async def run_as_process_one() -> None:
    async def repeat(script: str, timeout_s: float, status: Status) -> None:
        args = ("sh", "-c", script)
        check = CheckDefinition(
            check_id="c", name="c", kind=CheckKind.SCRIPT, args=args, timeout_s=timeout_s
        )
        for _ in range(3 if status is Status.CRITICAL else 50):
            assert (await ScriptRunner().run(check)).status is status

    await asyncio.gather(*(repeat(*each) for each in SCRIPTS))
    await eventually(lambda: [path.name for path in Path("/proc").glob("[0-9]*")] == ["1"])


def test_no_zombie_stays_and_no_exit_status_is_lost() -> None:
    unshare = [find("unshare"), "--map-root-user", "--pid", "--fork", "--mount-proc"]
    if subprocess.run([*unshare, "true"], check=False).returncode:
        unable("namespaces are not permitted")
    root = Path(__file__).parents[3]
    subprocess.run([*unshare, sys.executable, "-m", __name__], cwd=root, check=True)


if __name__ == "__main__":
    run(run_as_process_one())
