"""The HTTP listener of a process: the fast path in front of an aiohttp application."""

import asyncio
import errno
import logging
import socket
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import structlog
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError
from aiohttp.web_protocol import RequestHandler

from raftreg.config import HttpLimits, join_host_port
from raftreg.config.binding import listen_on_all, listening_sockets
from raftreg.config.descriptors import descriptor_limit
from raftreg.config.kept_sockets import KEPT
from raftreg.config.processes import ProcessSettings
from raftreg.errors import ConfigurationError
from raftreg.http.connection_kind import ConnectionKind, connection_kind
from raftreg.http.edge import Edge, edge_of
from raftreg.http.fastpath.connection import Connection
from raftreg.http.fastpath.eviction import Eviction
from raftreg.http.fastpath.handshakes import HandshakeQueue
from raftreg.http.fastpath.https import HttpsConnection
from raftreg.http.fastpath.limits import ConnectionLimits, RefusedConnection, last_response
from raftreg.http.fastpath.links import AcceptedLinks, LinkTurns
from raftreg.http.fastpath.router import FastRouter, HeaderCache
from raftreg.http.fastpath.unix_socket import open_unix_socket, remove_unix_socket
from raftreg.http.middleware import RequestMeter
from raftreg.http.overload.admission import Admission
from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening import AppRunner
from raftreg.listening.acceptor import Acceptor
from raftreg.tls.reloading import certificate_files

REQUEST_LINE_BYTES_MAX: Final = 64 * 1024  #: a key of 8 KiB with every byte escaped, and a query
FIELD_BYTES_MAX: Final = 32 * 1024  #: tokens and browsers' cookies can be long
LISTEN_BACKLOG: Final = 4096
SHUTDOWN_S: Final = 2.0
#: Time for the last accepted connections to send their request, if later ones wait for a restart.
LAST_REQUESTS_S: Final = 0.1
#: Refused connections that may still read their response; further ones are closed at once.
REFUSED_MAX: Final = 16
#: Shortest time between two log lines about refused connections, or about failed handshakes.
REFUSED_LOGGED_S: Final = 10.0
#: Keep-alive time for aiohttp: the listener closes idle connections, as aiohttp does not see all
#: requests.
_NEVER_S: Final = 10.0 * 365 * 24 * 3600
_SWEEPS_PER_KEEPALIVE: Final = 8
_SWEEP_MAX_S: Final = 5.0

_log = structlog.get_logger(__name__)


def _lower_level(record: logging.LogRecord) -> bool:
    """Log malformed requests at debug level. Otherwise any client could fill the error log."""
    error = record.exc_info[1] if record.exc_info else None
    if isinstance(error, HttpProcessingError | web.RequestPayloadError):
        record.levelno, record.levelname = logging.DEBUG, "DEBUG"
    return True


_framework_log = logging.getLogger("raftreg.http.framework")
_framework_log.addFilter(_lower_level)


def http_listener(
    settings: ProcessSettings,
    app: web.Application,
    router: FastRouter,
    meter: RequestMeter,
    now: Callable[[], float],
    admission: Admission | None = None,
) -> HttpListener:
    """Make the listener of a process.

    Args:
        settings: Names, limits, ports and certificates.
        app: Answers all requests that the fast path does not.
        router: Router of the fast path; not used if `http.fast_path` is off.
        meter: Counts responses that no route gives.
        now: Returns monotonic seconds.
        admission: See `HttpListener`.

    Raises:
        ConfigurationError: A certificate file can't be used.
    """
    http = settings.http
    secure = settings.https_port >= 0
    return HttpListener(
        app,
        router if http.fast_path else None,
        now,
        http.keepalive_s,
        settings=http,
        edge=edge_of(settings, meter, now),
        addresses=settings,
        tls=certificate_files(settings).incoming if secure else None,
        admission=admission,
    )


class HttpListener:
    """Accepts connections, and limits their number and their idle time.

    Args:
        app: Answers all requests that the fast path does not.
        router: Router of the fast path. None leaves all requests to aiohttp.
        now: Returns monotonic seconds.
        keepalive_s: Time without progress after which a connection is closed.
        settings: Limits of connections, and the Unix socket.
        edge: Checks requests before they are routed. None accepts all of them.
        addresses: Addresses and ports to listen on. A port of 0 takes any free one.
        tls: Returns the TLS context for a new connection. None: no HTTPS.
        admission: Decides when requests start; None starts all at once. Only a server accepts
            links, and only an agent closes idle connections for new ones.

    Attributes:
        router: Router of the fast path.
        admission: See the argument.
        fast_path: False if all requests are left to aiohttp.
        port, https_port: Ports of the listener once it listens; -1 without one.
        links: The links of agents.
        server: aiohttp's low-level server; available after `setup`.
    """

    def __init__(  # noqa: PLR0913 - the parts of a process, by name
        self,
        app: web.Application,
        router: FastRouter | None,
        now: Callable[[], float],
        keepalive_s: float,
        *,
        settings: HttpLimits | None = None,
        edge: Edge | None = None,
        addresses: ProcessSettings | None = None,
        tls: Callable[[], ssl.SSLContext] | None = None,
        admission: Admission | None = None,
    ) -> None:
        self.router = router or FastRouter(())
        self.now = now
        self.fast_path = router is not None
        self._keepalive_s = keepalive_s
        self._settings = settings or HttpLimits()
        self._edge = edge
        self.port = -1
        self.https_port = -1
        self._addresses = addresses or ProcessSettings()
        self._tls = tls
        self.admission = admission
        self._role = "" if admission is None else admission.role
        limits = partial(
            ConnectionLimits, self._settings, descriptor_limit(), server=self._role == "server"
        )
        self.limits, self._stream_limits = limits(), limits(streams=True)
        self._overload = OverloadSigns(now) if admission is None else admission.signs
        self._handshake_queue = HandshakeQueue(now, self._overload)
        turns = LinkTurns(now, self._overload)
        self.links = AcceptedLinks(self._new_stream, self.limits.release, turns)
        #: One cache for each kind of connection, since the accepted hosts differ.
        self._heads = {
            kind: HeaderCache(partial(self._accepts_host, kind=kind), is_local=kind.is_local)
            for kind in ConnectionKind
        }
        self._connections: set[Connection] = set()
        self._eviction = Eviction(self._connections, self.limits, now)
        self._handshakes: set[HttpsConnection] = set()
        self._refused: set[RefusedConnection] = set()
        self._refused_total = 0
        self._refused_logged_s = float("-inf")
        self._handshake_logged_s = float("-inf")
        self._is_listening = False
        self._acceptors: list[Acceptor] = []
        self._unix_socket = ""  # path; set after the socket was created
        self._sweeper: asyncio.TimerHandle | None = None
        self._drained: asyncio.Event = asyncio.Event()
        if edge is not None and self._settings.allowed_origins:
            app.on_response_prepare.append(edge.share)
        self._runner = AppRunner(
            app,
            access_log=None,
            # Cancel the blocking query of a client that disconnects.
            handler_cancellation=True,
            keepalive_timeout=_NEVER_S,
            max_line_size=REQUEST_LINE_BYTES_MAX,
            max_field_size=FIELD_BYTES_MAX,
            # Values are stored as sent, even with a Content-Encoding.
            auto_decompress=False,
            logger=_framework_log,
            shutdown_timeout=SHUTDOWN_S,
        )

    @property
    def server(self) -> web.Server:
        """The low-level server of aiohttp. Available after `setup`."""
        server = self._runner.server
        assert server is not None
        return server

    async def setup(self) -> None:
        """Prepare the application. `server` is available afterwards."""
        await self._runner.setup()

    async def listen(self, host: str | None = None, port: int | None = None) -> None:
        """Start to listen for HTTP, for HTTPS and on the Unix socket, as the settings say.

        Args:
            host: The address, instead of those of the settings.
            port: Port for plain HTTP, instead of that of the settings. 0 takes any free port, -1
                none.

        Raises:
            ConfigurationError: An address can't be used. The listener is stopped then.
        """
        if self._edge is not None:
            # Outside the application, whose middleware does not see all requests.
            self.server.request_handler = self._edge.before(self.server.request_handler)
        if self.admission is not None:
            self.server.request_handler = self.admission.paced(self.server.request_handler)
        self._is_listening = True
        at = self._addresses
        port = at.http_port if port is None else port
        try:
            if port >= 0:
                self.port = await self._listen_on("http", [host] if host else at.http_hosts, port)
            if self._tls is not None:
                hosts = [host] if host else at.https_hosts
                self.https_port = await self._listen_on("https", hosts, at.https_port)
            if self._settings.unix_socket:
                self._listen_on_unix_socket(self._settings.unix_socket)
        except ConfigurationError:
            await self.stop()
            raise
        self._sweep_on()

    async def connect(self) -> socket.socket:
        """Open a connection from within this process, which needs no port and no TLS.

        Returns:
            The client's end, non-blocking.

        Raises:
            ConnectionRefusedError: The listener does not listen.
        """
        if not self._is_listening:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "the listener is closed")
        accepted, connected = socket.socketpair()
        for sock in (accepted, connected):
            sock.setblocking(False)
        try:
            await asyncio.get_running_loop().connect_accepted_socket(self.protocol, accepted)
        except BaseException:
            connected.close()
            raise
        return connected

    async def _listen_on(self, scheme: str, hosts: Sequence[str], port: int) -> int:
        """Open a port on several addresses and return its number; see `listen_on_all`."""
        protocol = self.protocol if scheme == "http" else self.secured_protocol

        async def listen(host: str, port: int) -> int:
            sockets = await listening_sockets(host, port, LISTEN_BACKLOG)
            for sock in sockets:
                self._accept_on(sock, protocol)
            return int(sockets[0].getsockname()[1])

        port = await listen_on_all(scheme.upper(), hosts, port, listen)
        for host in hosts:
            if scheme == "http":
                _log.info("http_listening", address=host, port=port)
            else:
                _log.info("http_listening", address=f"https://{join_host_port(host, port)}")
        return port

    def _listen_on_unix_socket(self, path: str) -> None:
        """Start to listen on the Unix socket as well."""
        sock = open_unix_socket(path, int(self._settings.unix_socket_mode, 8))
        self._unix_socket = path
        sock.setblocking(False)
        sock.listen(LISTEN_BACKLOG)
        self._accept_on(sock, self.protocol)
        _log.info("http_listening", address=f"unix://{path}")

    def _accept_on(self, sock: socket.socket, protocol: Callable[[], asyncio.Protocol]) -> None:
        self._acceptors.append(Acceptor(sock, protocol, self._overload.report, descriptor_limit()))

    async def stop(self) -> None:
        """Finish the requests in progress, and close all connections."""
        await self._stop_listening()
        if KEPT.is_used:
            await asyncio.sleep(LAST_REQUESTS_S)
        for connection in list(self._connections):
            connection.finish()
        if self.admission is not None:
            self.admission.refuse_all()
        with suppress(TimeoutError):
            async with asyncio.timeout(SHUTDOWN_S):
                await self._all_answered()
        await self._runner.cleanup()
        for connection in list(self._connections):
            connection.abort()
        self.links.close()
        for handshake in list(self._handshakes):
            handshake.abort()
        for refused in list(self._refused):
            refused.abort()
        await asyncio.sleep(0)  # asyncio closes sockets in the next turn of the loop
        if self._sweeper is not None:
            self._sweeper.cancel()
            self._sweeper = None

    async def _stop_listening(self) -> None:
        while self._acceptors:
            await self._acceptors.pop().close()
        self._is_listening = False
        if self._unix_socket:
            remove_unix_socket(self._unix_socket)
            self._unix_socket = ""

    async def _all_answered(self) -> None:
        """Wait until the fast path has no request in progress.

        New ones are not started meanwhile.
        """
        while any(connection.busy for connection in self._connections):
            self._drained.clear()
            await self._drained.wait()

    def protocol(self) -> asyncio.Protocol:
        """Return the protocol of a new connection."""
        return Connection(self)

    def secured_protocol(self) -> asyncio.Protocol:
        """Return the protocol of a new connection to the HTTPS port."""
        assert self._tls is not None
        return HttpsConnection(self, self._tls(), self._handshake_queue)

    # -- methods of `ConnectionOwner` ----------------------------------------------------------

    def new_aiohttp_protocol(self) -> RequestHandler:
        """Return a new protocol of aiohttp."""
        return self.server()

    def opened(self, connection: Connection, transport: asyncio.Transport) -> HeaderCache | None:
        """Register a connection, or refuse it above the limits; see `ConnectionOwner.opened`."""
        if not connection.is_stream:
            connection.client = _client_of(transport)
            if self._role == "agent" and self.limits.refusal(connection.client, spare=True):
                connection.make_spare()
            if reason := self._admit(connection.client):
                self._log_refusal(reason)
                # `not_proposed` makes our clients try another server. Consul uses this status.
                self.dismiss(transport, last_response(429, reason, "not_proposed"))
                return None
        self._connections.add(connection)
        return self._heads[connection_kind(transport)]

    def closed(self, connection: Connection) -> None:
        """Remove a connection that was closed."""
        self._connections.discard(connection)
        (self._stream_limits if connection.is_stream else self.limits).release(connection.client)
        self._drained.set()

    def refusal_of_waits(self, connection: Connection, head: bytes) -> bytes:
        """See `ConnectionOwner.refusal_of_waits`."""
        reason = self.limits.refusal(connection.client, spare=True)
        if not reason or self._eviction.make_room(connection.client, reason, head):
            return b""
        self._log_refusal(reason)
        return last_response(429, reason, "not_proposed")

    def upgrade(self, connection: Connection, transport: asyncio.Transport) -> bool:
        """Turn a connection into a link, which counts as one; see `ConnectionOwner.upgrade`."""
        if self._role != "server" or connection.is_stream:
            return False
        self._connections.discard(connection)
        self.links.add(transport, connection.client, self.now())
        return True

    def _new_stream(self, client: str) -> Connection | None:
        """Return the connection for a link's new stream; None above the limits, or at the end."""
        if not self._is_listening:
            return None
        if reason := self._stream_limits.admit(client):
            self._log_refusal(reason)
            return None
        connection = Connection(self)
        connection.client, connection.is_stream = client, True
        return connection

    # -- methods of `HandshakeOwner` -----------------------------------------------------------

    def handshake_began(self, connection: HttpsConnection, transport: asyncio.Transport) -> bool:
        """See `HandshakeOwner.handshake_began`."""
        client = _client_of(transport)
        reason = self._admit(client)
        if reason:
            self._log_refusal(reason)
            transport.abort()
            return False
        connection.client = client
        self._handshakes.add(connection)
        return True

    def handshake_ended(self, connection: HttpsConnection) -> None:
        """See `HandshakeOwner.handshake_ended`."""
        self._handshakes.discard(connection)
        self.limits.release(connection.client)

    def handshake_failed(self, connection: HttpsConnection, reason: str) -> None:
        """See `HandshakeOwner.handshake_failed`. Log at most every `REFUSED_LOGGED_S` seconds."""
        now_s = self.now()
        if now_s - self._handshake_logged_s >= REFUSED_LOGGED_S:
            self._handshake_logged_s = now_s
            _log.warning("tls_handshake_failed", client=connection.client, reason=reason)

    def dismiss(self, transport: asyncio.Transport, answer: bytes) -> None:
        """See `HandshakeOwner.dismiss`. More than `REFUSED_MAX` at a time get no answer."""
        refused = RefusedConnection(transport, answer, self._refused.discard)
        if len(self._refused) >= REFUSED_MAX:
            refused.abort()
        else:
            self._refused.add(refused)

    # -- internal ------------------------------------------------------------------------------

    def sweep(self) -> None:
        """Close connections without progress, and look for new certificates."""
        if self._tls is not None:
            self._tls()
        now_s = self.now()
        for connection in list(self._connections):
            connection.sweep(now_s, self._keepalive_s)
        self.links.sweep(now_s, self._keepalive_s)

    def _admit(self, client: str) -> str:
        """Count a new connection, perhaps in place of an idle one; see `ConnectionLimits.admit`."""
        reason = self.limits.admit(client)
        if reason and self._role == "agent" and self._eviction.make_room(client, reason):
            self.limits.count(client)
            return ""
        return reason

    def _accepts_host(self, host: str, kind: ConnectionKind) -> bool:
        return self._edge is None or self._edge.accepts_host(host, kind)

    def _log_refusal(self, reason: str) -> None:
        """Log a refused connection over the limit, at most every `REFUSED_LOGGED_S` seconds."""
        self._refused_total += 1
        now_s = self.now()
        if now_s - self._refused_logged_s >= REFUSED_LOGGED_S:
            self._refused_logged_s = now_s
            _log.warning("connection_refused", reason=reason, refused_total=self._refused_total)

    def _sweep_on(self) -> None:
        """Call `sweep` now and regularly, until `stop`."""
        self.sweep()
        every_s = min(self._keepalive_s / _SWEEPS_PER_KEEPALIVE, _SWEEP_MAX_S)
        self._sweeper = asyncio.get_running_loop().call_later(every_s, self._sweep_on)


def _client_of(transport: Any) -> str:
    """Return the IP address of a client; "" on a Unix socket and for a closed connection."""
    peer = transport.get_extra_info("peername")
    return str(peer[0]) if isinstance(peer, tuple) else ""
