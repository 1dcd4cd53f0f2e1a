"""Finds the ports on which a server may serve the application of this process."""

import os
from collections.abc import Iterator
from contextlib import suppress
from typing import Final, NamedTuple

import psutil

from raftreg.client.threads.forks import uwsgi
from raftreg.config.addresses import is_loopback

#: Loopback addresses of a socket that listens on all addresses.
_ALL: Final = {"0.0.0.0": ("127.0.0.1",), "::": ("127.0.0.1", "::1")}
#: Options of uWSGI with which a worker's own sockets may speak HTTP.
_HTTP_OPTIONS: Final = {"http-socket", "http11-socket", "protocol", "socket-protocol"}


class Listener(NamedTuple):
    """A port on which the application may be served.

    Attributes:
        host: Address by which this process reaches it.
        port: The port.
        address: Address for the registration; "": that of the host.
    """

    host: str
    port: int
    address: str


def listeners(port: int, address: str, *, with_workers: bool) -> Iterator[Listener]:
    """Yield the listening sockets of the server, or else the given port. Loopback comes last.

    Args:
        port: The argument of `register`.
        address: Likewise.
        with_workers: Add the sockets of forked children, as of `gunicorn --reuse-port`.
    """
    process = psutil.Process()
    found = _sockets(process) | _uwsgi_routers()
    for child in process.children() if with_workers else ():
        with suppress(psutil.Error):
            if child.exe() == process.exe():
                found |= _sockets(child)
    own = sorted((is_loopback(ip), each, ip) for ip, each in found if port in {0, each})
    for _, each, ip in own:
        for host in _ALL.get(ip, (ip,)):
            yield Listener(host, each, address or ("" if ip in _ALL else ip))
    if port and not own:
        yield Listener(address or "127.0.0.1", port, address)


def has_other_socket() -> bool:
    """Tell whether the server has opened a socket that `listeners` may leave out."""
    return bool(uwsgi()) or any(each.laddr for each in psutil.Process().net_connections("unix"))


def _sockets(process: psutil.Process) -> set[tuple[str, int]]:
    """Return the TCP listeners, without those for the uwsgi protocol, which log each probe."""
    server = uwsgi()
    others = server.sockets if server and _HTTP_OPTIONS.isdisjoint(server.opt) else ()
    return {
        (each.laddr.ip, each.laddr.port)
        for each in process.net_connections("tcp")
        if each.status == psutil.CONN_LISTEN and each.fd not in others
    }


def _uwsgi_routers() -> set[tuple[str, int]]:
    """Return the addresses of `uwsgi --http`. Another process has these sockets."""
    given = uwsgi().opt.get("http", []) if uwsgi() else []
    texts = map(os.fsdecode, given if isinstance(given, list) else [given])
    return {
        (host.strip("[]*") or "0.0.0.0", int(port))
        for host, _, port in (text.rpartition(":") for text in texts)
        if port.isdecimal()
    }
