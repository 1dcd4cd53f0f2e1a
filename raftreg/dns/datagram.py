"""DNS over UDP.

Sockets are read and written here, without asyncio's datagram transport: each wake-up handles many
datagrams, and none of them costs an iteration of the event loop (docs/internals/performance.md).
What does not fit into a window of time waits in a `Backlog`.
"""

import asyncio
import contextlib
import socket
from collections.abc import Iterable
from functools import partial
from time import perf_counter

from raftreg.caches import KIB, memo
from raftreg.config.addresses import is_wildcard, reachable
from raftreg.config.kept_sockets import KEPT
from raftreg.dns.answer import Transport
from raftreg.dns.backlog import Address, Backlog, Control, Datagram
from raftreg.dns.responder import ClientQuery, Responder
from raftreg.dns.stream import QUERY_BYTES_MAX
from raftreg.listening.turns import WINDOW_S

BURST_MAX = 16  #: datagrams that are answered between two looks at the clock
DRAINED_MAX = 2048  #: datagrams that are moved to the backlog at once
BUFFER_BYTES = 1 << 20  #: socket buffers, so that a burst of queries is not dropped

_PKTINFO_BYTES = socket.CMSG_SPACE(20)  #: `in6_pktinfo`, which is larger than `in_pktinfo`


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
            wildcard = is_wildcard(address[0])
            sock = _bound(tcp.family, (address[0], port, *address[2:]), wildcard=wildcard)
            opened.append((WildcardListener if wildcard else UdpListener)(responder, sock, loop))
    except BaseException:
        for one in opened:
            one.close()
        raise
    return opened


def _bound(family: int, address: Address, *, wildcard: bool) -> socket.socket:
    """Open a UDP socket with large buffers. Raises `OSError` if the address can't be used.

    With `wildcard`, the socket reports the destination of each datagram.
    """
    endpoint = (socket.SOCK_DGRAM, address[0], address[1])
    if kept := KEPT.take(endpoint):
        return kept
    sock = socket.socket(family, socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)  # as with TCP
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, wildcard)
        elif wildcard:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        for option in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
        sock.bind(address)
    except BaseException:
        sock.close()
        raise
    KEPT.store(endpoint, sock)
    return sock


class UdpListener:
    """Answers the datagrams of one socket.

    Args:
        responder: Answers the queries.
        sock: A bound socket; `close` closes it.
        loop: Watches the socket.

    Attributes:
        backlog: The queries that wait.
    """

    def __init__(
        self, responder: Responder, sock: socket.socket, loop: asyncio.AbstractEventLoop
    ) -> None:
        self._responder = responder
        self._respond = responder.for_transport(Transport.UDP).respond
        self._socket: socket.socket | None = sock
        self._loop, self._is_reached = loop, True
        self.backlog = Backlog()
        self._is_behind = False  # `_catch_up` is scheduled
        loop.add_reader(sock.fileno(), self._readable)

    def probe(self) -> bool:
        """Send this socket an empty datagram; return whether any arrived since the last call."""
        was_reached, self._is_reached = self._is_reached, False
        if self._socket is not None:
            host, *rest = self._socket.getsockname()
            self._send((reachable(host), *rest), b"")
        return was_reached

    def close(self) -> None:
        """Stop listening and close the socket."""
        sock, self._socket = self._socket, None
        if sock is not None:
            self._loop.remove_reader(sock.fileno())
            sock.close()

    def _readable(self) -> None:
        """Answer datagrams for a window of time, then let other tasks run."""
        sock = self._socket
        if sock is None or self._is_behind:
            return
        self._is_reached, until_s = True, perf_counter() + WINDOW_S
        while self._answer_burst(sock):
            if perf_counter() >= until_s:
                self._is_behind = True
                self._loop.call_soon(self._catch_up)
                return

    def _catch_up(self) -> None:
        """Answer the backlog for a window of time, and keep the kernel's queue empty."""
        sock, self._is_behind = self._socket, False
        if sock is None:
            return
        self._is_reached, until_s = True, perf_counter() + WINDOW_S
        self._drain(sock)
        while datagram := self.backlog.pop():
            self._answer(datagram)
            if perf_counter() >= until_s:
                self._drain(sock)
                self._is_behind = True
                self._loop.call_soon(self._catch_up)
                return

    def _drain(self, sock: socket.socket) -> None:
        receive, add = sock.recvmsg, self.backlog.add
        with contextlib.suppress(OSError):
            for _ in range(DRAINED_MAX):
                query, controls, _, address = receive(QUERY_BYTES_MAX, _PKTINFO_BYTES)
                add(query, address, controls)

    def _answer(self, datagram: Datagram) -> None:
        query, address = datagram.query, datagram.address
        reply = partial(self._send_from, _source(*datagram.controls), address)
        found = self._respond(query)
        if isinstance(found, bytes):
            reply(found)
        elif found is not None:
            request = ClientQuery(query, Transport.UDP, address[0], reply)
            self._responder.answer_later(request, found)

    def _answer_burst(self, sock: socket.socket) -> bool:
        """Answer up to `BURST_MAX` datagrams of the socket; return whether it may have more."""
        respond = self._respond
        receive, send = sock.recvfrom, sock.sendto
        for _ in range(BURST_MAX):
            try:
                query, address = receive(QUERY_BYTES_MAX)
            except BlockingIOError:
                return False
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
        return True

    def _send(self, address: Address, reply: bytes) -> None:
        """Send a reply. It is dropped if the socket is closed or the client is gone."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.sendto(reply, address)

    def _send_from(self, source: tuple[Control, ...], address: Address, reply: bytes) -> None:
        """Send a reply from an address of this host; see `_send`."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                self._socket.sendmsg((reply,), source, 0, address)


class WildcardListener(UdpListener):
    """Answers on all addresses of an IP family, each query from the address that was asked.

    Resolvers drop a reply from another address (RFC 2181, section 4.1). The calls that carry the
    address cost more, so a socket with one address does without them.
    """

    def _answer_burst(self, sock: socket.socket) -> bool:
        respond = self._respond
        receive, send = sock.recvmsg, sock.sendmsg
        for _ in range(BURST_MAX):
            try:
                query, controls, _, address = receive(QUERY_BYTES_MAX, _PKTINFO_BYTES)
            except BlockingIOError:
                return False
            except OSError:
                continue
            found = respond(query)
            if isinstance(found, bytes):
                try:
                    send((found,), _source(*controls), 0, address)
                except OSError:
                    continue
            elif found is not None:
                reply = partial(self._send_from, _source(*controls), address)
                request = ClientQuery(query, Transport.UDP, address[0], reply)
                self._responder.answer_later(request, found)
        return True


@memo("dns_sources", 32 * KIB)
def _source(*received: Control) -> tuple[Control, ...]:
    """Return the control messages for a reply from the destination of a query.

    The index of the interface is cleared, since the route back may use another interface.
    """
    return tuple(
        (level, kind, bytes(4) + data[4:] if level == socket.IPPROTO_IP else data[:16] + bytes(4))
        for level, kind, data in received
    )
