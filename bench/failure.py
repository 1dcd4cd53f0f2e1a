"""Error type of the benchmarks."""

from raftreg.errors import RaftregError
from raftreg_cli.demo.cluster import Process


class BenchFailure(RaftregError):
    """A measurement failed; the text has the reason."""

    code = "bench"


async def check_running(process: Process) -> None:
    """Raise an error if a process has ended, so that no caller waits for it in vain.

    Raises:
        BenchFailure: It has ended; the text has its exit code and the last line of its log.
    """
    if not process.running:
        code = await process.wait()
        said = process.log_tail().rstrip().rpartition("\n")[2]
        raise BenchFailure(f"{process.name} ended with exit code {code}: {said or 'no message'}")
