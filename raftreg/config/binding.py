"""Opens the listening sockets for a list of addresses in the settings."""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Sequence
from contextlib import ExitStack, closing
from typing import Final

import structlog

from raftreg.config.addresses import covers, is_address, is_loopback, join_host_port, why_not_bound
from raftreg.config.kept_sockets import KEPT, Endpoint
from raftreg.config.processes import AgentSettings
from raftreg.errors import ConfigurationError

#: The socket of the other IP family that belongs to a wildcard; see `covers`.
_OTHER_FAMILY: Final = {"0.0.0.0": "::1", "::": "0.0.0.0"}

_log = structlog.get_logger(__name__)


def _socket_hosts(hosts: Sequence[str]) -> list[str]:
    """Return the addresses to bind for a listener on `hosts`. No two of them overlap."""
    kept = [
        host
        for host in dict.fromkeys(hosts)
        if not any(other != host and covers(other, host) for other in hosts)
    ]
    return [*kept, *(_OTHER_FAMILY[host] for host in kept if host in _OTHER_FAMILY)]


def lasting_endpoints(settings: AgentSettings) -> list[Endpoint]:
    """Return the sockets of HTTP, HTTPS and DNS at which callers should wait during a restart.

    A server has only those on loopback: other hosts should be refused, and go to another server. An
    agent that replaces Consul's has none, since it waits until its ports are free.
    """
    listeners = (
        (socket.SOCK_STREAM, settings.http_hosts, settings.http_port),
        (socket.SOCK_STREAM, settings.https_hosts, settings.https_port),
        (socket.SOCK_STREAM, settings.dns_hosts, settings.dns_port),
        (socket.SOCK_DGRAM, settings.dns_hosts, settings.dns_port),
    )
    return [
        (kind, host, port)
        for kind, hosts, port in (() if settings.replace_consul else listeners)
        for host in _socket_hosts(hosts)
        if is_address(host) and (is_loopback(host) or not settings.server)
    ]


async def listen_on_all(
    protocol: str, hosts: Sequence[str], port: int, listen: Callable[[str, int], Awaitable[int]]
) -> int:
    """Listen on several addresses with one port, and return that port.

    A wildcard also works on a host without IPv6, and if another program has the port in the other
    IP family.

    Args:
        protocol: Name of the protocol, for messages.
        hosts: The addresses of the settings.
        port: The port; 0 takes one that is free on the first address.
        listen: Opens a port on one address and returns its number. Raises `OSError`.

    Raises:
        ConfigurationError: An address can't be used. The caller closes the others.
    """
    needed = set(hosts)
    for host in _socket_hosts(hosts):
        try:
            port = await listen(host, port)
        except OSError as error:
            text = f"can't listen on {join_host_port(host, port)} for {protocol}"
            is_taken = error.errno == errno.EADDRINUSE
            if host == "::" and not is_taken:
                needed.add(_OTHER_FAMILY[host])
            elif host in needed:
                raise ConfigurationError(f"{text}: {why_not_bound(error)}") from error
            elif is_taken:
                _log.warning("address_left_out", reason=f"{text}: {why_not_bound(error)}")
    return port


async def _bind_tcp(host: str, port: int) -> asyncio.Server:
    """Bind a port, or take the socket that was kept over a restart."""
    loop = asyncio.get_running_loop()
    if kept := KEPT.take((socket.SOCK_STREAM, host, port)):
        return await loop.create_server(asyncio.Protocol, sock=kept, start_serving=False)
    listener = await loop.create_server(
        asyncio.Protocol, host, port, reuse_address=True, start_serving=False
    )
    if not listener.sockets:  # the loop skips an IP family that the kernel does not have
        listener.close()
        raise OSError(errno.EAFNOSUPPORT, "no socket")
    return listener


async def listening_sockets(host: str, port: int, backlog: int) -> list[socket.socket]:
    """Open a TCP port on one address or name, with non-blocking sockets. Raises `OSError`."""
    bound = await _bind_tcp(host, port)
    with closing(bound), ExitStack() as on_failure:
        sockets = [on_failure.enter_context(each.dup()) for each in bound.sockets]
        for sock in sockets:
            sock.setblocking(False)
            sock.listen(backlog)
        on_failure.pop_all()
    KEPT.store((socket.SOCK_STREAM, host, port), sockets[0])
    return sockets
