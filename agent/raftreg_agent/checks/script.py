"""Script checks: exit status 0 is passing, 1 a warning, everything else critical.

There is no shell: `Args` is the program with its arguments. The program runs in its own process
group. After the timeout the whole group is killed, even if only a child process is left.
"""

import asyncio
import contextlib
import os
import signal
from collections.abc import Sequence

from raftreg.model import Status
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import critical, output_bytes_max, reason, timeout_s

REAP_WAIT_S = 5.0
_READ_BYTES = 65_536
STATUS = {0: Status.PASSING, 1: Status.WARNING}


class ScriptRunner:
    """Runs a program on this host.

    `Registrations.admit` refuses such checks unless they are enabled.
    """

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        try:
            code, output = await run_program(check.args, check)
        except (OSError, ValueError) as error:
            return critical(f"{check.args[0]}: {reason(error)}", check)
        if code is None:
            return timed_out(check, output)
        return CheckResult(STATUS.get(code, Status.CRITICAL), output)


def timed_out(check: CheckDefinition, output: str) -> CheckResult:
    """Return the result of a program that took too long."""
    return critical(f"Timed out ({timeout_s(check):g}s) running check. {output}", check)


async def run_program(args: Sequence[str], check: CheckDefinition) -> tuple[int | None, str]:
    """Run a program within the check's timeout.

    Returns:
        Its exit status, or None after the timeout, and the end of its output.

    Raises:
        OSError, ValueError: It can't be started.
    """
    process = await asyncio.create_subprocess_exec(
        *args,
        stdin=asyncio.subprocess.DEVNULL,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.STDOUT,
        start_new_session=True,
    )
    tail = Tail(output_bytes_max(check))
    code = None
    try:
        async with asyncio.timeout(timeout_s(check)):
            await _drain(process, tail)
            code = await process.wait()
    except TimeoutError:
        return None, tail.text()
    finally:
        if code is None:
            await _end_group(process)
    return code, tail.text()


class Tail:
    """Keeps the last bytes of a stream."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        self._data = bytearray()

    def add(self, data: bytes) -> None:
        """Append bytes and drop the oldest beyond the limit."""
        self._data += data
        del self._data[: -self._size_max]

    def text(self) -> str:
        """Decode the kept bytes, without characters that were cut in two."""
        return self._data.decode("utf-8", "ignore")


async def _drain(process: asyncio.subprocess.Process, tail: Tail) -> None:
    """Add the output to `tail` until all processes have closed the pipe."""
    if process.stdout is not None:
        while data := await process.stdout.read(_READ_BYTES):
            tail.add(data)


async def _end_group(process: asyncio.subprocess.Process) -> None:
    """Kill the process group, and wait for its first process."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(process.pid, signal.SIGKILL)
    if process.returncode is None:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(REAP_WAIT_S):
                await process.wait()
