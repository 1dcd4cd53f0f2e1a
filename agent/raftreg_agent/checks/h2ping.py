"""HTTP/2 checks: passing if the service answers a PING frame (RFC 9113, section 6.7)."""

import asyncio
import os

from raftreg.errors import ConfigurationError
from raftreg.model import Status
from raftreg.runtime import resolver
from raftreg.schema.catalog.checks import CheckDefinition
from raftreg_agent.checks.machine import CheckResult
from raftreg_agent.checks.runners import critical, hang_up, reason, timeout_s
from raftreg_agent.checks.tcp import target
from raftreg_agent.checks.tls import ProbeTls

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
SETTINGS, PING, GOAWAY = 0x4, 0x6, 0x7
ACK = 0x1
#: Largest payload that a peer may send by default (section 4.2).
FRAME_BYTES_MAX = 16_384


def frame(kind: int, flags: int = 0, payload: bytes = b"") -> bytes:
    """Encode a frame of stream 0 (section 4.1)."""
    return len(payload).to_bytes(3) + bytes((kind, flags)) + bytes(4) + payload


class H2PingRunner:
    """Runner of HTTP/2 checks. It uses TLS unless the definition forbids it."""

    def __init__(self) -> None:
        self._tls = ProbeTls("h2")

    async def run(self, check: CheckDefinition) -> CheckResult:
        """See `Runner`."""
        try:
            host, port = target(check.h2ping)
            async with asyncio.timeout(timeout_s(check)):
                await self._ping(host, port, check)
        except TimeoutError:
            why = f"no answer in {timeout_s(check):g}s"
            return critical(f"HTTP2 ping {check.h2ping}: {why}", check)
        except (OSError, EOFError, ValueError, ConfigurationError) as error:
            return critical(f"HTTP2 ping {check.h2ping}: {reason(error)}", check)
        return CheckResult(Status.PASSING, "HTTP2 ping was successful")

    async def _ping(self, host: str, port: int, check: CheckDefinition) -> None:
        """Send a PING over a new connection and wait for its acknowledgement.

        Raises:
            OSError: The connection or TLS failed.
            ValueError: The service gave no valid answer.
        """
        tls = self._tls.context(check) if check.h2ping_tls else None
        name = (check.tls_server_name or host) if tls else None
        reader, writer = await resolver.open_streams(host, port, ssl=tls, server_hostname=name)
        try:
            payload = os.urandom(8)
            writer.write(PREFACE + frame(SETTINGS) + frame(PING, 0, payload))
            await _answered(reader, writer, payload)
            writer.write(frame(GOAWAY, 0, bytes(8)))
        finally:
            await hang_up(writer)


async def _answered(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, payload: bytes
) -> None:
    """Read frames until the peer has acknowledged our PING.

    Raises:
        ValueError: The peer speaks something else, or ends the connection.
    """
    while True:
        try:
            head = await reader.readexactly(9)
            size, kind, flags = int.from_bytes(head[:3]), head[3], head[4]
            if size > FRAME_BYTES_MAX:
                raise ValueError("the service does not speak HTTP/2")
            content = await reader.readexactly(size)
        except asyncio.IncompleteReadError:
            raise ValueError("closed without an answer") from None
        if kind == PING and flags & ACK and content == payload:
            return
        if kind == GOAWAY:
            raise ValueError(f"refused with error code {int.from_bytes(content[4:8])}")
        if kind == SETTINGS and not flags & ACK:
            writer.write(frame(SETTINGS, ACK))
