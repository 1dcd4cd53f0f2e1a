"""DNS over UDP.

Sockets are read and written here, without asyncio's datagram transport: each wake-up handles many
datagrams, and none of them costs an iteration of the event loop (docs/performance.md, "DNS").
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections.abc import Iterable
from functools import partial
from typing import Any

from raftreg.dns.answer import Transport
from raftreg.dns.responder import ClientQuery, Responder
from raftreg.dns.stream import QUERY_BYTES_MAX

BURST_MAX = 64  #: datagrams handled before other tasks run
BUFFER_BYTES = 1 << 20  #: socket buffers, so that a burst of queries is not dropped

Address = tuple[Any, ...]


def listen(
    responder: Responder, port: int, tcp_sockets: Iterable[socket.socket]
) -> list[UdpListener]:
    """Listen for UDP on the addresses of the TCP sockets.

    Args:
        responder: Answers the queries.
        port: Port.
        tcp_sockets: Listening sockets of TCP; a host name may have several addresses.

    Raises:
        OSError: An address can't be listened on. None stays open.
    """
    loop = asyncio.get_running_loop()
    opened: list[UdpListener] = []
    try:
        for tcp in tcp_sockets:
            address = tcp.getsockname()
            sock = _bound(tcp.family, (address[0], port, *address[2:]))
            opened.append(UdpListener(responder, sock, loop))
    except BaseException:
        for one in opened:
            one.close()
        raise
    return opened


def _bound(family: int, address: Address) -> socket.socket:
    """Open a UDP socket with large buffers. Raises `OSError` if the address can't be used."""
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # as with TCP
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    return sock


class UdpListener:
    """Answers the datagrams of one socket.

    Args:
        responder: Answers the queries.
        sock: A bound socket; `close` closes it.
        loop: Watches the socket.
    """

    def __init__(
        self, responder: Responder, sock: socket.socket, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._responder = responder
        self._respond = responder.for_transport(Transport.UDP).respond
        self._socket: socket.socket | None = sock
        self._loop = loop
        loop.add_reader(sock.fileno(), self._readable)

    def close(self) -> None:
        """Stop listening and close the socket."""
        sock, self._socket = self._socket, None
        if sock is not None:
            self._loop.remove_reader(sock.fileno())
            sock.close()

    def _readable(self) -> None:
        """Answer up to `BURST_MAX` datagrams, then let other tasks run."""
        sock, respond = self._socket, self._respond
        if sock is None:
            return
        receive, send = sock.recvfrom, sock.sendto
        for _ in range(BURST_MAX):
            try:
                query, address = receive(QUERY_BYTES_MAX)
            except BlockingIOError:
                return
            except OSError:
                continue  # an earlier reply could not be delivered: its client is gone
            found = respond(query)
            if isinstance(found, bytes):
                try:
                    send(found, address)
                except OSError:  # the client will ask again
                    continue
            elif found is not None:
                request = ClientQuery(
                    query, Transport.UDP, address[0], partial(self._send, address)
                )
                self._responder.answer_later(request, found)

    def _send(self, address: Address, reply: bytes) -> None:
        """Send a reply. It is dropped if the socket is closed or the client is gone."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.sendto(reply, address)
