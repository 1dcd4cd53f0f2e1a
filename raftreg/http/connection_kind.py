"""Kinds of connections to an HTTP listener."""

from enum import Enum, auto
from typing import Any, Final

_LOOPBACK: Final = ("127.", "::1", "::ffff:127.")


class ConnectionKind(Enum):
    """Kind of a connection, which decides about unknown names in `Host`, and the default token."""

    LOOPBACK = auto()
    NETWORK = auto()
    UNIX_SOCKET = auto()  #: web pages can't open one
    #: A browser shows no page under a name that the certificate does not have.
    HTTPS = auto()

    @property
    def is_local(self) -> bool:
        """True if only programs of this host can open such a connection."""
        return self in (ConnectionKind.LOOPBACK, ConnectionKind.UNIX_SOCKET)


def connection_kind(transport: Any) -> ConnectionKind:
    """Return the kind of a connection. One that is closed counts as one from the network."""
    if transport is not None and transport.get_extra_info("sslcontext") is not None:
        return ConnectionKind.HTTPS
    address = None if transport is None else transport.get_extra_info("sockname")
    if isinstance(address, tuple):
        return (
            ConnectionKind.LOOPBACK
            if str(address[0]).startswith(_LOOPBACK)
            else ConnectionKind.NETWORK
        )
    return ConnectionKind.NETWORK if address is None else ConnectionKind.UNIX_SOCKET


def is_from_this_host(transport: Any) -> bool:
    """Return whether the client of a connection, also of HTTPS, is on this host."""
    if transport is None:
        return False
    own, peer = (transport.get_extra_info(name) for name in ("sockname", "peername"))
    if not isinstance(own, tuple):
        return own is not None  # a Unix socket
    return bool(peer) and (peer[0] == own[0] or str(peer[0]).startswith(_LOOPBACK))
