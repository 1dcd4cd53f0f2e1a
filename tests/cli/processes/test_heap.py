"""A process gives the memory of a burst back."""

import platform
import subprocess
import sys

from tests.support.tools import unable

_PROGRAM = """
import asyncio, gc, psutil
from raftreg_cli.processes import heap, process

async def main():
    gc.disable()  # as in an idle process
    burst = [b"x" * size for size in [1000] * 100_000]
    burst.append(burst)
    survivors = burst[::1000][:-1]
    del burst
    peak = psutil.Process().memory_info().rss
    await asyncio.sleep(3 * heap.TRIM_EVERY_S)
    print(peak - psutil.Process().memory_info().rss)

heap.TRIM_EVERY_S = 0.01
process.run(main())
"""


def test_the_cycles_and_free_pages_of_a_burst_are_returned() -> None:
    if platform.libc_ver()[0] != "glibc":
        unable("it has no glibc")
    assert int(subprocess.check_output([sys.executable, "-c", _PROGRAM])) > 80e6
