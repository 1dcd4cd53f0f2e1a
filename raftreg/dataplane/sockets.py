"""Listening sockets, ports reserved for other programs, and connection resets."""

import asyncio
import contextlib
import errno
import os
import socket
import struct
from typing import Final

from raftreg.client.transport.dead_peers import probing
from raftreg.config.addresses import is_address

BACKLOG: Final = 4096
PORTS_TRIED_MAX: Final = 1000
#: SO_LINGER with a time of 0: closing drops unsent bytes and resets the connection (socket(7)).
_RESET: Final = struct.pack("ii", 1, 0)


def bound(address: str, port: int, *, shared: bool = False) -> socket.socket:
    """Create a listening socket.

    Args:
        address: IP address.
        port: TCP port; 0 for any free port.
        shared: Join a socket of the same user that allows it (SO_REUSEPORT).

    Raises:
        OSError: The address or port is not available.
    """
    if not is_address(address):  # a name look-up would block the event loop
        raise OSError(errno.EADDRNOTAVAIL, "not an IP address")
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    listening = socket.create_server(
        (address, port), family=family, backlog=BACKLOG, reuse_port=shared
    )
    listening.setblocking(False)
    # Connections inherit this. Unlike uvloop, asyncio does not set it for such a socket.
    listening.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return probing(listening)


def bound_from(address: str, first_port: int) -> socket.socket:
    """Create a listening socket on the lowest free port from `first_port` on.

    Ports that are reserved (`reserve`) are skipped.

    Raises:
        OSError: No port is free, or the address is not one of this host.
    """
    for port in range(first_port, first_port + PORTS_TRIED_MAX):
        try:
            found = bound(address, port)
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            continue
        if not is_reserved(address, port):
            return found
        found.close()
    raise OSError(errno.EADDRINUSE, f"no free port from {first_port} on")


def reserve(address: str, port: int) -> socket.socket:
    """Reserve a TCP port for another program until the returned socket is closed.

    Between finding a free port and its use by that program, another sidecar could take it, as all
    sidecars of a host start at once. The UDP port with the same number, which nobody needs, serves
    as a lock.

    Raises:
        OSError: The port is already reserved.
    """
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    lock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        lock.bind((address, port))
    except OSError:
        lock.close()
        raise
    return lock


def is_reserved(address: str, port: int) -> bool:
    """Tell whether a port is reserved for another program."""
    try:
        reserve(address, port).close()
    except OSError as error:
        return error.errno == errno.EADDRINUSE
    return False


def system_error(error: OSError) -> str:
    """Return the system's text for an error, without the additions of asyncio and `socket`."""
    number = error.errno or 0  # negative for errors of name look-ups
    return os.strerror(number) if number > 0 else error.strerror or str(error)


def reset(transport: asyncio.Transport) -> None:
    """Reset a connection, so that its peer can't take the end for the end of a message."""
    raw = transport.get_extra_info("socket")
    if raw is not None:
        with contextlib.suppress(OSError):
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    transport.abort()
