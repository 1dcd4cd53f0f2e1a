"""Connections of `MeshClient`: one pool per target, so that a slow target can't block another.

The bulkheads of the mesh limit the number of requests that use a pool at the same time.
"""

import asyncio
import socket
import ssl
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import aiohttp
from aiohttp.client_proto import ResponseHandler
from aiohttp.connector import Connection

from raftreg.client.transport.aiohttp_connector import tcp_connector
from raftreg.client.transport.dead_peers import has_vanished, probing
from raftreg.dataplane.certificates import NoCertificate, ServiceCertificates
from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.unread import unread_bytes
from raftreg.dataplane.outside_tls import outside_context, tls_failure
from raftreg.errors import ConnectionLost, RaftregError
from raftreg.mesh.outside import CONNECTION_AGE_S, OutsideTls
from raftreg.mesh.proxy_config import Endpoint
from raftreg.mesh.resilience.retry_on import IDEMPOTENT
from raftreg.mesh.route import Target
from raftreg.mesh.steps import Send
from raftreg.mesh.types import Failure

#: Idle connections are closed before common servers (uvicorn, Node.js) do so after 5 s: a request
#: that is sent while the server closes is lost, and a POST can't be repeated.
KEEPALIVE_S: Final = 4.0
#: A connection to an outside service ends after a response at this age, as its name may have a
#: new address. So it begins no request after `CONNECTION_AGE_S`.
OUTSIDE_AGE_S: Final = CONNECTION_AGE_S - KEEPALIVE_S
#: Part of an attempt's time that connecting may take; see `connect_timeout_s`.
_CONNECT_SHARE: Final = 0.9
#: Length of a status line or header line; the sidecar has the same limit.
HEAD_BYTES_MAX: Final = Limits().head_bytes_max


class ConnectionBroken(aiohttp.ClientError):
    """The connection failed before the response arrived."""


class TargetPool:
    """Connections to the instances of one target.

    Args:
        target: The target.
        identity: Certificates for mutual TLS; None without an agent.
        tls: Verifies hosts outside the mesh; aiohttp's argument `ssl`.

    Attributes:
        session: aiohttp's session, which holds the connections.
        uses: Number of calls that use the pool.
    """

    __slots__ = ("_identity", "_outside_tls", "_target", "_waiting", "session", "uses")

    def __init__(
        self,
        target: Target,
        identity: ServiceCertificates | None,
        tls: ssl.SSLContext | bool = True,
    ) -> None:
        self._outside_tls = target.outside.tls if target.outside else None
        identity = None if self._outside_tls else identity
        self._identity, self._target = identity, target
        connector = tcp_connector(
            limit=0,
            socket_factory=lambda row: probing(socket.socket(*row[:3])),
            keepalive_timeout=KEEPALIVE_S,
            ssl=tls if identity is None else _IdentityCheck(identity, target),
        )
        protocol: Any = partial(
            _Aging if target.outside else _EarlyResponses, asyncio.get_running_loop()
        )
        connector._factory = protocol  # noqa: SLF001  # aiohttp has no argument for it
        self._waiting: set[aiohttp.ClientResponse] = set()
        self.session = aiohttp.ClientSession(
            connector=connector,
            response_class=_listed_in(self._waiting),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=target.connect_timeout_s),
            middlewares=(_without_retry, *([_without_redirect] if target.outside else ())),
            max_line_size=HEAD_BYTES_MAX,
            max_field_size=HEAD_BYTES_MAX,
        )
        self.uses = 0

    def sweep(self, endpoints: Mapping[str, Sequence[Endpoint]]) -> None:
        """Fail the attempts that can be repeated if the host of their withdrawn instance is dead.

        Args:
            endpoints: Instances in discovery, by the id of their target.
        """
        if not self._waiting or self._target.outside or self._target.id not in endpoints:
            return
        places = {(each.address, each.port) for each in endpoints[self._target.id]}
        for each in self._waiting:
            transport = each.connection and each.connection.transport
            is_withdrawn = (each.url.host, each.url.port) not in places
            if transport and is_withdrawn and each.method in IDEMPOTENT and has_vanished(transport):
                transport.abort()

    async def tls(self, step: Send) -> ssl.SSLContext | bool:
        """Return aiohttp's `ssl` argument for an attempt.

        Waits for the first certificate, at most as long as connecting may take.

        Raises:
            NoCertificate: The instance needs mutual TLS, and there is no certificate.
            ConfigurationError: A file for the TLS of an outside service can't be used.
        """
        if self._outside_tls is not None:
            return outside_context(self._outside_tls)
        if not step.instance.secure:
            return True  # the setting of the pool
        identity = self._identity
        if identity is None:
            raise NoCertificate("without an agent there is no certificate for this instance")
        await identity.wait_for_first(connect_timeout_s(step))
        return identity.outgoing(step.target.peer)

    def tls_failure(self, error: BaseException) -> str:
        """Explain a failure of TLS, such as a wrong clock; "" if the error has another cause."""
        cause: BaseException | None = getattr(error, "os_error", error)
        while cause is not None and (
            not isinstance(cause, ssl.SSLError) or isinstance(cause, aiohttp.ClientError)
        ):
            cause = cause.__cause__
        is_file = isinstance(error, RaftregError)  # its own text names the file
        if isinstance(cause, ssl.SSLError) and self._outside_tls is not None and not is_file:
            return tls_failure(self._outside_tls, cause)
        identity = self._identity
        return "" if cause is None or identity is None else identity.explain(cause, self._target)


#: Id of a target, whether it is an outside service, and the TLS of that.
_Key = tuple[str, bool, OutsideTls | None]


def _key(target: Target) -> _Key:
    outside = target.outside
    return (target.id, False, None) if outside is None else (target.id, True, outside.tls)


class ConnectionPools:
    """The pools of all targets.

    Args:
        identity, tls: See `TargetPool`.
    """

    def __init__(
        self, identity: ServiceCertificates | None, tls: ssl.SSLContext | bool = True
    ) -> None:
        self._tls = tls
        self._identity = identity
        self._pools: dict[_Key, TargetPool] = {}
        self._closed = False

    @property
    def uses(self) -> int:
        """Number of calls that use one of the pools."""
        return sum(pool.uses for pool in self._pools.values())

    def of(self, target: Target) -> TargetPool:
        """Return the pool of a target; create it if needed.

        Raises:
            ConnectionLost: The client is closed.
        """
        if self._closed:
            raise ConnectionLost(f"{target.service}: the client was closed during the call")
        key = _key(target)
        pool = self._pools.get(key)
        if pool is None:
            pool = self._pools[key] = TargetPool(target, self._identity, self._tls)
        return pool

    def sweep(self, endpoints: Mapping[str, Sequence[Endpoint]]) -> None:
        """See `TargetPool.sweep`."""
        for pool in self._pools.values():
            pool.sweep(endpoints)

    async def retain(self, targets: Iterable[Target]) -> None:
        """Close the pools of all other targets, except those in use."""
        kept = set(map(_key, targets))
        gone = [key for key, pool in self._pools.items() if key not in kept and not pool.uses]
        for pool in [self._pools.pop(key) for key in gone]:
            await pool.session.close()

    async def close(self) -> None:
        """Close all connections, and refuse further calls."""
        self._closed = True
        while self._pools:
            await self._pools.popitem()[1].session.close()


def _listed_in(waiting: set[aiohttp.ClientResponse]) -> type[aiohttp.ClientResponse]:
    """Return a class of responses that are in a set while they wait for their head."""

    class Listed(aiohttp.ClientResponse):
        async def start(self, connection: Connection) -> aiohttp.ClientResponse:
            waiting.add(self)
            try:
                return await super().start(connection)
            finally:
                waiting.remove(self)

    return Listed


class _EarlyResponses(ResponseHandler):
    """aiohttp's protocol, which also finds a response in the socket after a write has failed.

    That works only without TLS. With mutual TLS the peer is a sidecar, which reads the rest.
    """

    _plaintext: asyncio.BaseTransport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if transport.get_extra_info("sslcontext") is None:
            self._plaintext = transport

    def close(self) -> None:
        # The transport would keep the rest of an upload until the instance reads it, maybe never.
        transport = self.transport
        if transport and not self.upgraded and transport.get_write_buffer_size():
            transport.abort()
        super().close()

    def set_exception(self, exc: BaseException, *cause: Any, **named: Any) -> None:
        if isinstance(exc, OSError):  # the writer of the body may fail before `connection_lost`
            self._receive_unread()
        super().set_exception(exc, *cause, **named)

    def connection_lost(self, exc: BaseException | None) -> None:
        if isinstance(exc, ConnectionError):
            self._receive_unread()
        self._plaintext = None
        super().connection_lost(exc)

    def _receive_unread(self) -> None:
        transport = self._plaintext
        if transport is not None and transport.is_closing():
            self._plaintext = None
            if data := unread_bytes(transport):
                self.data_received(data)


class _Aging(_EarlyResponses):
    """Protocol of a connection that does not return to its pool after `OUTSIDE_AGE_S`."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(loop)
        self._began_s = loop.time()

    @property
    def should_close(self) -> bool:
        return super().should_close or self._loop.time() - self._began_s >= OUTSIDE_AGE_S


class _IdentityCheck(aiohttp.Fingerprint):
    """Checks the identity of an instance.

    aiohttp calls `check` for each new TLS connection before it sends anything.
    """

    def __init__(self, identity: ServiceCertificates, target: Target) -> None:
        super().__init__(bytes(32))  # an unused SHA-256 fingerprint
        self._identity = identity
        self._target = target

    def check(self, transport: asyncio.Transport) -> None:
        """Check that the instance's certificate names the service.

        Raises:
            WrongPeer: It names another one; the connection is closed.
        """
        certificate: dict[str, Any] | None = transport.get_extra_info("peercert")
        try:
            self._identity.check(certificate, self._target.service, self._target.peer)
        except RaftregError:
            transport.abort()
            raise


async def _without_retry(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Send a request without aiohttp's own retry, as the mesh decides on retries.

    aiohttp repeats an idempotent request once after `ClientOSError` or `ServerDisconnectedError`.
    So both are raised as `ConnectionBroken`.
    """
    try:
        return await send(request)
    except aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError:
        raise
    except (aiohttp.ClientOSError, aiohttp.ServerDisconnectedError) as error:
        text = getattr(error, "strerror", "") or str(error)
        raise ConnectionBroken(text or "the instance closed the connection") from error


async def _without_redirect(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Raise the redirect of a WebSocket as a refused handshake; aiohttp has no option for that.

    It could carry the secrets for an outside service to another peer.
    """
    response = await send(request)
    if 300 <= response.status < 400 and "sec-websocket-key" in request.headers:
        response.close()
        raise aiohttp.WSServerHandshakeError(
            response.request_info, (), status=response.status, headers=response.headers
        )
    return response


def connect_timeout_s(step: Send) -> float:
    """Return the time limit for connecting.

    It is shorter than the attempt's: so a timeout while connecting is known as such, and the
    request is known to be unsent.
    """
    return min(step.target.connect_timeout_s, step.timeout_s * _CONNECT_SHARE)


def failure_of(error: Exception) -> Failure:
    """Return the kind of failure that an exception stands for."""
    if isinstance(
        error, aiohttp.ClientConnectorError | aiohttp.ConnectionTimeoutError | RaftregError
    ):
        return Failure.CONNECT
    return Failure.TIMEOUT if isinstance(error, TimeoutError) else Failure.RESET
