"""Creates connections of asyncio protocols, with the mutual TLS of the mesh where it is needed."""

import asyncio
import errno
import os
import socket
import ssl
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from raftreg.client.transport.dead_peers import probing
from raftreg.dataplane.certificates import NoCertificate, ServiceCertificates, WrongPeer
from raftreg.dataplane.outside_tls import outside_context, tls_failure
from raftreg.dataplane.own_ports import connect_elsewhere, listeners_to_avoid
from raftreg.errors import ConfigurationError, RaftregError
from raftreg.mesh.outside import OutsideTls
from raftreg.mesh.route import Target
from raftreg.mesh.types import Cause, Instance
from raftreg.problems.work import RETRIED, note
from raftreg.runtime import resolver
from raftreg.runtime.tracebacks import without_frames
from raftreg.tls.transport import TlsChannel, TlsTransport

HANDSHAKE_S: Final = 10.0
#: Limits on a DNS name and on its labels (RFC 1035, section 2.3.4).
_NAME_CHARS_MAX: Final = 253
_LABEL_CHARS_MAX: Final = 63
_FULL: Final = frozenset({errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM})
#: Some connections succeed meanwhile, so only a pause ends the series.
_WITHOUT_ROOM: Final = RETRIED._replace(quiet_s=30.0)
_OF_ERRNO: Final[Mapping[int | None, Cause]] = {
    errno.ECONNREFUSED: Cause.REFUSED,
    errno.EHOSTUNREACH: Cause.UNREACHABLE,
    errno.ENETUNREACH: Cause.UNREACHABLE,
}

#: Creates the connection of an accepted socket, with TLS if there is a context.
SocketHandler = Callable[[socket.socket, ssl.SSLContext | None], Awaitable[None]]


class HandshakeStalled(TimeoutError):
    """An instance has accepted the connection, but not finished the TLS handshake in time."""


class NotVerified(RaftregError):
    """An outside service has not proved its name, or the files to verify it can't be used."""


def protocol_handler(factory: Callable[[], asyncio.Protocol]) -> SocketHandler:
    """Return a handler that connects each accepted socket to a protocol.

    Args:
        factory: Creates the protocol; with TLS, after the handshake.
    """

    async def handle(accepted: socket.socket, context: ssl.SSLContext | None) -> None:
        loop = asyncio.get_running_loop()
        if context is None:
            await loop.connect_accepted_socket(factory, accepted)
            return
        secured = TlsTransport(TlsChannel(context, server=True), factory)
        await loop.connect_accepted_socket(lambda: secured, accepted)
        try:
            async with asyncio.timeout(HANDSHAKE_S):
                await secured.ready
        except BaseException as error:
            secured.abort()
            without_frames(error)
            raise

    return handle


async def connect(
    protocol: asyncio.Protocol,
    instance: Instance,
    target: Target,
    identity: ServiceCertificates | None,
    timeout_s: float,
    *,
    http2: bool = False,
) -> None:
    """Connect a protocol to an instance, and check the instance's identity.

    Args:
        protocol: The protocol; with TLS, it is connected after the handshake.
        instance: The instance.
        target: The target that the instance belongs to.
        identity: Certificates for mutual TLS; None without them.
        timeout_s: Limit for the proxy's first certificate, connection and handshake together.
        http2: The connection carries HTTP/2, which the TLS of an outside service must announce.

    Raises:
        OSError: The connection or the TLS handshake failed, or took too long. Or the address
            leads to a port of this proxy.
        RaftregError: There is no certificate, or the instance belongs to another service.
        ValueError: The address is not a valid host name.
    """
    if target.outside is not None and target.outside.tls is not None:
        await _connect_outside(protocol, instance, target.outside.tls, timeout_s, http2=http2)
        return
    if not instance.secure:
        async with asyncio.timeout(timeout_s):
            await _connect(protocol, instance)
        return
    if identity is None:
        raise NoCertificate("the instance needs mutual TLS, and this proxy has no certificate")
    timeout_s = await identity.wait_for_first(timeout_s)
    channel = TlsChannel(identity.outgoing(target.peer), server=False, name=_server_name(target))
    secured = TlsTransport(channel, lambda: protocol, lambda why: identity.explain(why, target))
    await _shake_hands(
        secured,
        instance,
        timeout_s,
        lambda: identity.check(channel.certificate, target.service, target.peer),
    )


async def _connect_outside(
    protocol: asyncio.Protocol,
    instance: Instance,
    tls: OutsideTls,
    timeout_s: float,
    *,
    http2: bool,
) -> None:
    try:
        channel = TlsChannel(outside_context(tls, http2=http2), server=False, name=tls.name)
        await _shake_hands(TlsTransport(channel, lambda: protocol), instance, timeout_s)
    except (ssl.SSLError, ConfigurationError) as error:
        raise NotVerified(tls_failure(tls, error)) from error


async def _shake_hands(
    secured: TlsTransport,
    instance: Instance,
    timeout_s: float,
    check: Callable[[], object] = lambda: None,
) -> None:
    """Connect with TLS, and call `check`. The connection is aborted if any of it fails."""
    async with asyncio.timeout(timeout_s) as limit:
        await _connect(secured, instance)
    try:
        async with asyncio.timeout_at(limit.when()):
            await secured.ready
        check()
    except BaseException as error:
        secured.abort()
        without_frames(error)
        if isinstance(error, TimeoutError):
            raise HandshakeStalled from error
        raise


def cause_of(error: BaseException | None) -> Cause | None:
    """Return the cause of an error of TLS, a certificate or its file; None for other errors."""
    if isinstance(error, HandshakeStalled):
        return Cause.STALLED
    while error is not None:
        if isinstance(
            error, ssl.SSLError | NoCertificate | WrongPeer | NotVerified | ConfigurationError
        ):
            return Cause.TLS
        error = error.__cause__
    return None


def connect_cause(error: BaseException, share: float = 1.0) -> Cause | None:
    """Return the cause of a failure to connect; None if the error does not show it.

    Args:
        error: The error.
        share: The part of the connect timeout that the time limit of the call has left. The end of
            a small part says nothing about the network, so it is a timeout of the call.
    """
    if isinstance(error, TimeoutError):
        return Cause.TIMEOUT if share < 1 / 2 else cause_of(error) or Cause.UNANSWERED
    if isinstance(error.__cause__ or error, socket.gaierror):
        return Cause.UNRESOLVED
    return cause_of(error) or _OF_ERRNO.get(getattr(error, "errno", None))


def lacks_room(error: OSError) -> bool:
    """Return whether process or system has no resources for a connection, and note that."""
    if error.errno in _FULL:
        note("Opening connections", os.strerror(error.errno), _WITHOUT_ROOM)
    return error.errno in _FULL


async def _connect(protocol: asyncio.Protocol, instance: Instance) -> None:
    try:
        if listeners := listeners_to_avoid(instance):
            opened, loop = await connect_elsewhere(instance, listeners), asyncio.get_running_loop()
            transport, _ = await loop.create_connection(lambda: protocol, sock=opened)
        else:
            transport = await resolver.connect_protocol(protocol, instance.address, instance.port)
    except OSError as error:
        lacks_room(error)
        raise
    if (sock := transport.get_extra_info("socket")) is not None:
        probing(sock)


def _server_name(target: Target) -> str | None:
    """Return the server name for TLS (SNI); None if the name is not valid in DNS.

    A service name may be longer than DNS allows. The check of the certificate does not need SNI.
    """
    name = target.sni or target.service
    fits = all(0 < len(label) <= _LABEL_CHARS_MAX for label in name.split("."))
    return name if fits and name.isascii() and len(name) <= _NAME_CHARS_MAX else None
