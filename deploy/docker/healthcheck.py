"""HEALTHCHECK of the image. It needs no token, and finds the API by RAFTREG_HTTP_ADDR.

A server is healthy if it answers, also without a leader: restarting a container that waits for its
peers would help nobody. An agent is healthy if it is ready. Other commands, such as sidecars, have
no such API, and are healthy while they run.
"""

from __future__ import annotations

import asyncio
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

_COMMAND = re.compile(rb"(?:^|[/\0])raftreg\0(?:--debug\0)?(server|dev|agent)\0")


def command_lines() -> Iterable[bytes]:
    """Yield the command lines of the container. Its first process may be an init or a shell."""
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            yield path.read_bytes()


async def why_unhealthy(lines: Iterable[bytes]) -> str:
    """Return why a container with these command lines is unhealthy; "" if it is healthy."""
    found = next(filter(None, map(_COMMAND.search, lines)), None)
    if found is None:
        return ""
    from raftreg.client import RegistryClient  # noqa: PLC0415 - only where it is needed
    from raftreg.errors import RaftregError  # noqa: PLC0415

    try:
        async with RegistryClient(token="", timeout_s=3) as client:
            response = await client.request(
                "GET", "/v1/status/ready", repeat_s=0, accept=(200, 503)
            )
    except RaftregError as error:
        return error.message
    return response.body.decode() if response.status == 503 and found[1] == b"agent" else ""


if __name__ == "__main__":
    sys.exit(asyncio.run(why_unhealthy(command_lines())) or None)
