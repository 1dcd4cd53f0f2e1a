"""Responses that arrive just before their connection breaks.

A server that refuses an upload may close without reading it, which resets the connection (RFC 9112,
section 9.6). The client's next write fails. Event loops then drop the connection, although the
response waits in its socket.
"""

import asyncio
import os
import sys
from contextlib import suppress
from typing import Final

_READ_BYTES: Final = 256 * 1024


def unread_bytes(transport: asyncio.BaseTransport) -> bytes:
    """Empty the socket of a broken connection. It stays open until `connection_lost` returns."""
    raw, parts = transport.get_extra_info("socket"), []
    with suppress(OSError):
        while raw is not None and (part := os.read(raw.fileno(), _READ_BYTES)):
            parts.append(part)
    return b"".join(parts)


def had_ended(error: Exception | None) -> bool:
    """Return whether the error of a connection shows that all bytes of the peer have arrived.

    Linux reports a reset after the peer's FIN as EPIPE, and any other as ECONNRESET (`tcp_reset`).
    """
    return sys.platform == "linux" and isinstance(error, BrokenPipeError)
