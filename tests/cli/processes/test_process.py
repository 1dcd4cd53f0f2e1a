import asyncio
import subprocess
import sys

from raftreg_cli.processes import process

_PROGRAM = """
import gc
from raftreg_cli.processes import process
async def main():
    return gc.get_freeze_count(), gc.get_threshold()[0]
frozen, threshold = process.run(main(), stays=True)
assert frozen > 1000, frozen
assert threshold >= 10_000, threshold
"""


def test_processes_run_on_uvloop() -> None:
    """It comes with raftreg, and the published speeds are measured with it."""

    async def loop() -> str:
        return type(asyncio.get_running_loop()).__module__

    assert process.run(loop()) == "uvloop"


def test_the_collector_ignores_loaded_modules() -> None:
    """A collection over all modules would take as long as some heartbeats."""
    ran = subprocess.run([sys.executable, "-c", _PROGRAM], capture_output=True, check=False)
    assert ran.returncode == 0, ran.stderr
