"""Detection of connections whose other host has vanished.

A program's own keepalive probes end at its sidecar, so the sidecars must probe each other. The
system sends no probes while it retransmits data, and retransmits for 15 minutes. `TCP_USER_TIMEOUT`
would limit that, but it also ends the connection to a live peer that pauses reading. So retransmits
get a short interval where the system can do that, and `is_dead` covers the other systems.
"""

import socket
import struct
import sys
from contextlib import suppress
from functools import cache
from typing import Any, Final, Protocol

#: A peer that answers nothing for this time is dead.
SILENCE_S: Final = 40
#: The same for an instance that has also left discovery.
WITHDRAWN_SILENCE_S: Final = 2
_FIRST_PROBE_S: Final = 10
_PROBE_S: Final = 5
_IDLE: Final = "TCP_KEEPALIVE" if sys.platform == "darwin" else "TCP_KEEPIDLE"
#: `TCP_RTO_MAX_MS` of Linux 6.15. The system's 15 retransmits then take about `SILENCE_S`.
_RETRANSMIT_MS: Final = (socket.IPPROTO_TCP, 44, 3000)
#: Of Linux's `tcp_info`: unanswered retransmits and probes, and ms since the last data and ACK.
_INFO: Final = struct.Struct("2xBB48xII")


class Connected(Protocol):
    """A transport, or a WebSocket of aiohttp."""

    def get_extra_info(self, name: str) -> Any:
        """See `asyncio.BaseTransport`."""
        ...


@cache
def probe_options() -> list[tuple[int, int, int]]:
    """Return level, name and value of the socket options that this system supports."""
    found: list[tuple[int, int, int]] = [(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)]
    for name, value in (
        (_IDLE, _FIRST_PROBE_S),
        ("TCP_KEEPINTVL", _PROBE_S),
        ("TCP_KEEPCNT", (SILENCE_S - _FIRST_PROBE_S) // _PROBE_S),
    ):
        found.append((socket.IPPROTO_TCP, getattr(socket, name), value))
    if sys.platform == "linux":
        with suppress(OSError), socket.socket() as trial:
            trial.setsockopt(*_RETRANSMIT_MS)
            found.append(_RETRANSMIT_MS)
    return found


def probing(sock: socket.socket) -> socket.socket:
    """Make a socket probe its peer, and return it. A listener's connections inherit this."""
    with suppress(OSError, ValueError):  # closed already
        for option in probe_options():
            sock.setsockopt(*option)
    return sock


def is_dead(connection: Connected) -> bool:
    """Return whether a peer has answered nothing for `SILENCE_S`; False if that is unknown."""
    return _is_silent(connection, SILENCE_S)


def has_vanished(connection: Connected) -> bool:
    """Return whether the host of a withdrawn instance is dead; from now on, probe it each second.

    An instance that was deregistered in order to stop still answers, and may finish its calls.
    """
    if (sock := connection.get_extra_info("socket")) is not None:
        with suppress(OSError, ValueError):  # closed already
            for name in (_IDLE, "TCP_KEEPINTVL"):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), 1)
    return _is_silent(connection, WITHDRAWN_SILENCE_S)


def _is_silent(connection: Connected, span_s: int) -> bool:
    sock = connection.get_extra_info("socket")
    if sock is not None and sys.platform == "linux":
        with suppress(OSError, ValueError, struct.error):
            info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _INFO.size)
            retransmits, probes, *silent_ms = _INFO.unpack(info)
            # The answer to a single one may be on its way.
            return bool(max(retransmits, probes) > 1 and min(silent_ms) >= span_s * 1000)
    return False
