"""Checks that an HTTP server listens at the given address before a command sends its request.

Without this check, a wrong `--http-addr` would be reported only after the whole `--timeout`.
"""

import asyncio
import os
import socket
from collections.abc import Mapping, Sequence
from typing import Final
from urllib.parse import urlsplit

from raftreg.client.retry import base_url, socket_path
from raftreg.client.tls import ClientTls, client_tls, tls_failure
from raftreg.config.addresses import DNS_PORT_DEFAULT, HTTPS_PORT_DEFAULT, RAFT_PORT_DEFAULT
from raftreg.errors import NotHttp, TlsFailed, Unreachable
from raftreg.runtime import resolver

#: Default ports that users confuse with the HTTP port.
_OTHER_PORTS: Final[Mapping[int, str]] = {
    RAFT_PORT_DEFAULT: "Raft port",
    8301: "port of Consul's gossip",
    8302: "port of Consul's gossip",
    8502: "port of Consul's gRPC",
    DNS_PORT_DEFAULT: "DNS port",
    HTTPS_PORT_DEFAULT: "HTTPS port",
}
_HEAD_REQUEST: Final = b"HEAD / HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"
_BAD_REQUEST: Final = b"400"
_STATUS_BYTES: Final = len(b"HTTP/1.1 200")


async def check_listener(
    addresses: Sequence[str], limit_s: float, tls: ClientTls | None = None
) -> str:
    """Connect to each address until one accepts the connection, and return that address.

    A HEAD request is sent by HTTPS, since a server may refuse the client's certificate only then,
    and to the default ports of other protocols.

    Args:
        addresses: Addresses as for `RegistryClient`.
        limit_s: Time limit for each address, in seconds.
        tls: TLS of the client; None: as the environment says.

    Raises:
        Unreachable: No address accepts connections.
        NotHttp: Only servers of other protocols listen there.
        TlsFailed: There is no TLS connection to any of them.
        ConfigurationError: An address is malformed.
    """
    tls = client_tls(tls)
    problems = []
    for address in addresses:
        problem = await _problem(base_url(address, tls=tls.enabled), limit_s, tls)
        if problem is None:
            return address
        problems.append(problem)
    if problems:
        kinds = {type(problem) for problem in problems}
        kind = next((each for each in (TlsFailed, NotHttp) if each in kinds), Unreachable)
        raise kind("; ".join(problem.message for problem in problems))
    return ""


async def _problem(base: str, limit_s: float, tls: ClientTls) -> Unreachable | None:
    """Return the reason why no request can be sent to an address; None if it can."""
    url = urlsplit(base)
    where = socket_path(base) or f"{url.hostname}:{url.port}"
    try:
        async with asyncio.timeout(limit_s):
            reader, writer = await _connected(base, tls)
    except TimeoutError:
        return Unreachable(f"{where} does not answer")
    except OSError as error:
        why = Unreachable(f"can't connect to {where}: {_why(error)}")
        return tls_failure(error, base, tls) or why
    try:
        if url.scheme != "https" and url.port not in _OTHER_PORTS:
            return None
        status = await _status(reader, writer, limit_s)
    finally:
        writer.transport.abort()  # `close` would wait for the other side to end TLS
    if isinstance(status, OSError):
        return tls_failure(status, base, tls, connected=True)
    if url.scheme == "https":
        return None
    if url.port == HTTPS_PORT_DEFAULT and status == _BAD_REQUEST:
        return TlsFailed(f"{where} takes HTTPS only; write https:// instead of http://")
    usual = _OTHER_PORTS[url.port or 0]
    return (
        None
        if status
        else NotHttp(f"{where} does not speak HTTP: {url.port} is usually the {usual}")
    )


async def _connected(
    base: str, tls: ClientTls
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect to a URL."""
    if (path := socket_path(base)) is not None:
        return await asyncio.open_unix_connection(path)
    url = urlsplit(base)
    if url.scheme == "http":
        return await resolver.open_streams(url.hostname or "", url.port or 0)
    name = tls.server_name or url.hostname
    return await resolver.open_streams(
        url.hostname or "", url.port or 0, ssl=tls.context(), server_hostname=name
    )


async def _status(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, limit_s: float
) -> bytes | OSError:
    """Send an HTTP request. Return the status, b"" if there is none, or the connection's error."""
    try:
        async with asyncio.timeout(limit_s):
            writer.write(_HEAD_REQUEST)
            line = await reader.readexactly(_STATUS_BYTES)
    except TimeoutError, asyncio.IncompleteReadError:
        return b""
    except OSError as error:
        return error
    return line[-3:] if line.startswith(b"HTTP/") else b""


def _why(error: OSError) -> str:
    """Return the reason without the address, which asyncio's texts repeat."""
    if error.errno is None or isinstance(error, socket.gaierror):
        return error.strerror or str(error)
    return os.strerror(error.errno)
