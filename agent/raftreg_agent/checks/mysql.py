"""Ends a probe's connection so that MySQL and MariaDB do not count it against this host.

They block a host after `max_connect_errors` broken handshakes. A refused login is not one of them.
See "Connection Phase" in the documentation of MySQL's client/server protocol.
"""

import asyncio
import socket
import struct
from typing import Final

from raftreg.runtime.tracebacks import without_frames

#: Time limit for the whole exchange. A server that does not speak first takes all of it.
LIMIT_S: Final = 1.0
_PACKET_BYTES_MAX: Final = 4096
_GREETING: Final = b"\0\0\0\x0a"  #: after the low byte of the length: number 0, protocol 10
_AUTH_SWITCH: Final = b"\xfe"
_CAPABILITIES: Final = 0x88201  #: PLUGIN_AUTH, SECURE_CONNECTION, PROTOCOL_41, LONG_PASSWORD
#: HandshakeResponse41 without a password. No account has this user, so none can get locked.
_LOGIN: Final = struct.pack("<IIB23x", _CAPABILITIES, _PACKET_BYTES_MAX, 33) + (
    b"raftreg-tcp-check\0\0mysql_native_password\0"
)


async def finish_handshake(sock: socket.socket) -> None:
    """Answer a server that greets as MySQL. Send nothing to another one, and raise no error."""
    loop = asyncio.get_running_loop()

    async def send(number: int, payload: bytes) -> bytes:
        await loop.sock_sendall(sock, struct.pack("<HxB", len(payload), number) + payload)
        return await loop.sock_recv(sock, _PACKET_BYTES_MAX)

    try:
        async with asyncio.timeout(LIMIT_S):
            greeting = await loop.sock_recv(sock, _PACKET_BYTES_MAX)
            if greeting[1:5] == _GREETING and (await send(1, _LOGIN))[4:5] == _AUTH_SWITCH:
                await send(3, b"")
    except OSError as error:  # also the timeout; the probe has its result
        without_frames(error)
