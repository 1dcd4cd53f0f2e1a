"""Clients and servers that end their connections in each way, and make no cycle themselves."""

import asyncio
import contextlib
import gc
import socket
import ssl
import struct

import uvloop

from raftreg.tls.transport import TlsChannel

HOST = "127.0.0.1"
ENDS = ("close", "half_close", "reset", "silence", "garbage")
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"
HALF = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n"
UPGRADE = "Connection: Upgrade\r\nUpgrade: websocket\r\n"
SWITCHED = f"HTTP/1.1 101 Switching Protocols\r\n{UPGRADE}\r\n".encode()
#: Longer than the time limits that the tests set.
SILENCE_S = 3.0
_PAUSE_S = 0.2


class Peer(asyncio.Protocol):
    """Sends its messages with pauses, and then ends the connection in one of the `ENDS`."""

    def __init__(self, messages: list[bytes], end: str, tls: TlsChannel | None = None) -> None:
        self.received = b""
        self._messages, self._end, self._tls = messages, end, tls

    def connection_made(self, transport):
        """Start the script."""
        self._transport = transport
        self.data_received(b"")
        self.done = asyncio.get_running_loop().create_task(self._play())

    def data_received(self, data):
        """Note the bytes, or continue the handshake."""
        with contextlib.suppress(ssl.SSLError):
            self.received += self._tls.receive(data) if self._tls else data
        self._send(b"")

    def _send(self, data: bytes) -> None:
        if self._tls and data:
            with contextlib.suppress(ssl.SSLError):
                self._tls.send(data)
        with contextlib.suppress(RuntimeError):  # closed
            self._transport.write(self._tls.outgoing() if self._tls else data)

    async def _play(self) -> None:
        try:
            for message in self._messages:
                await asyncio.sleep(_PAUSE_S)
                self._send(message)
            await asyncio.sleep(_PAUSE_S)
            if self._tls and self._end.endswith("close"):
                self._tls.end()
                self._send(b"")
            end(self._transport, self._end)
            await asyncio.sleep(SILENCE_S if self._end == "silence" else _PAUSE_S)
        finally:
            self._transport.abort()
            del self._transport


def end(transport: asyncio.Transport, how: str) -> None:
    """End a connection in one of the `ENDS`."""
    if transport.is_closing():
        return
    if how == "reset":
        linger = struct.pack("ii", 1, 0)
        transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, linger)
    {
        "close": transport.close,
        "half_close": transport.write_eof,
        "reset": transport.abort,
        "silence": transport.pause_reading,
        "garbage": lambda: transport.write(b"\xff" * 64 + b"\r\n\r\n"),
    }[how]()


def end_all(ports: set[int], how: str) -> None:
    """End all connections that this process has accepted at some ports."""
    for each in gc.get_objects():
        is_open = type(each) is uvloop.loop.TCPTransport and not each.is_closing()
        if is_open and ports.intersection(each.get_extra_info("sockname") or ()):
            end(each, how)


async def talk(port: int, messages: list[bytes], how: str, tls: ssl.SSLContext | None) -> bytes:
    """Be a `Peer` of a port; return the received bytes."""
    peer = Peer(messages, how, tls and TlsChannel(tls, server=False, name=HOST))
    await asyncio.get_running_loop().create_connection(lambda: peer, HOST, port)
    await peer.done
    return peer.received


async def listen(port: int, answer: bytes, how: str, tls: ssl.SSLContext | None) -> asyncio.Server:
    """Be a `Peer` of each client of a port."""
    return await asyncio.get_running_loop().create_server(
        lambda: Peer([answer], how, tls and TlsChannel(tls, server=True)), HOST, port
    )
