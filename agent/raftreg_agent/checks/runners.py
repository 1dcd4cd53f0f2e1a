"""Interface of the runners, and what they share: timeouts, limits of output, error texts."""

import asyncio
import os
import re
import socket
import ssl
from typing import Protocol

from raftreg.model import Status
from raftreg.runtime.tracebacks import without_frames
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult

TIMEOUT_DEFAULT_S = 10.0
OUTPUT_BYTES_MAX = 4096
CLOSE_WAIT_S = 1.0
_SOURCE_LINE = re.compile(r" \(_ssl\.c:[0-9]+\)\Z")


class Runner(Protocol):
    """Probes one kind of check."""

    async def run(self, check: CheckDefinition) -> CheckResult:
        """Probe once within the check's timeout. A failed probe is a result, not an error."""
        ...


def timeout_s(check: CheckDefinition) -> float:
    """Return the time limit of a probe in seconds."""
    return check.timeout_s if check.timeout_s > 0 else TIMEOUT_DEFAULT_S


def output_bytes_max(check: CheckDefinition) -> int:
    """Return the size limit of the output: that of the definition, at most 4 KiB."""
    if 0 < check.output_max_bytes < OUTPUT_BYTES_MAX:
        return check.output_max_bytes
    return OUTPUT_BYTES_MAX


def clipped(text: str, check: CheckDefinition) -> str:
    """Cut a text at the check's size limit in UTF-8, between two characters."""
    data = text.encode("utf-8", "replace")
    if len(data) <= output_bytes_max(check):
        return text
    return data[: output_bytes_max(check)].decode("utf-8", "ignore")


def critical(text: str, check: CheckDefinition) -> CheckResult:
    """Return the result of a probe that failed."""
    return CheckResult(Status.CRITICAL, clipped(text, check))


async def hang_up(writer: asyncio.StreamWriter) -> None:
    """Close a connection. Abort it if the peer does not complete the end of TLS in time."""
    if not writer.is_closing():  # after a second `close`, asyncio can't abort a TLS connection
        writer.close()
    try:
        async with asyncio.timeout(CLOSE_WAIT_S):
            await writer.wait_closed()
    except OSError as error:  # also the timeout; the probe has its result
        without_frames(error)
        writer.transport.abort()


def reason(error: BaseException) -> str:
    """Return the text of a probe's exception, and drop its traceback.

    The same failure has the same text at each probe. Errors of the system have the system's text,
    without the wrappers of asyncio and aiohttp, which contain addresses of objects.
    """
    without_frames(error)
    root = error.__cause__ if isinstance(error.__cause__, OSError) else error
    if not isinstance(root, OSError):
        return str(root) or type(root).__name__
    if isinstance(root, ssl.SSLError | socket.gaierror):  # their numbers are no errno
        return _SOURCE_LINE.sub("", root.strerror or str(root))
    return os.strerror(root.errno).lower() if root.errno else str(root) or type(root).__name__
