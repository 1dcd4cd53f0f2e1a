"""Probes of one port from this host: the TCP connection, TLS, and a request if it is asked for.

A probe has no client certificate. A sidecar shows its own certificate, and then drops the
connection before it counts a call or connects to its program.
"""

import asyncio
import os
import re
import ssl
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, Literal, NamedTuple

import msgspec

from raftreg.config import join_host_port
from raftreg.config.addresses import is_loopback
from raftreg.core.changes import fold
from raftreg.core.mesh.spiffe import parse_service
from raftreg.runtime import resolver

#: Time limit of each hop.
ANSWER_S: Final = 2.0


class Hop(msgspec.Struct, frozen=True, rename="pascal"):
    """One step on the way of a call.

    Attributes:
        hop: "caller", "route", "call", "sidecar", "port", "tls", "program" or "request".
        works: None if the hop could not be observed.
        by: The observer, if it is not a probe from this host.
    """

    hop: str
    works: bool | None
    seen: str
    by: str = ""


class Tls(NamedTuple):
    """The TLS that callers expect: with the `name` of a host, or of a service of the mesh."""

    context: ssl.SSLContext
    name: str
    kind: Literal["mesh", "host", "mutual"] = "mesh"


async def dial(
    address: str, port: int, tls: Tls | None = None, path: str = "", hop: str = "port"
) -> tuple[list[Hop], bool]:
    """Return the hops up to the first failure, and whether the port is on this machine."""
    place = join_host_port(address, port)
    with suppress(ValueError):  # anybody who may register chooses the address
        if (ip := ip_address(address)).is_link_local or ip.is_multicast:
            return [Hop(hop, None, f"{place} is not tried: it is link-local or multicast")], False
    try:
        async with asyncio.timeout(ANSWER_S):
            reader, writer = await resolver.open_streams(address, port)
    except (OSError, ValueError) as error:
        return [Hop(hop, False, f"{place}: {_text(error)}")], False
    try:
        own, peer = (writer.get_extra_info(end) or ("",) for end in ("sockname", "peername"))
        hops = [Hop(hop, True, f"{place} accepts connections")]
        if tls is not None:
            hops.append(await _shake_hands(writer, tls))
        if path and hops[-1].works:
            hops.append(await _request(reader, writer, tls.name if tls else place, path))
        return hops, own[0] == peer[0] or is_loopback(peer[0])
    finally:
        writer.transport.abort()


async def _shake_hands(writer: asyncio.StreamWriter, tls: Tls) -> Hop:
    try:
        async with asyncio.timeout(ANSWER_S):
            await writer.start_tls(
                tls.context, server_hostname=None if tls.kind == "mesh" else tls.name
            )
    except (OSError, ValueError) as error:
        if tls.kind == "mutual" and not isinstance(error, ssl.SSLCertVerificationError):
            return Hop("tls", None, f"TLS without the callers' certificate: {_text(error)}")
        return Hop("tls", False, f"TLS: {_text(error)}")
    name = tls.name
    if tls.kind == "mesh":
        name, certificate = "no service", writer.get_extra_info("peercert") or {}
        with suppress(ValueError):
            [uri] = (each for kind, each in certificate.get("subjectAltName", ()) if kind == "URI")
            name = parse_service(uri).service
    if fold(name) != fold(tls.name):
        return Hop("tls", False, f"TLS: the certificate is of {name}, not of {tls.name}")
    return Hop("tls", True, f"TLS with a valid certificate of {name}")


async def _request(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, host: str, path: str
) -> Hop:
    """Send a GET request. Only the status of the response is read."""
    try:
        async with asyncio.timeout(ANSWER_S):
            head = f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n"
            writer.write(head.encode())
            start = await reader.readexactly(len("HTTP/1.1 200"))
    except (OSError, EOFError) as error:
        return Hop("request", False, f"GET {path}: {_text(error)}")
    if not re.fullmatch(rb"HTTP/1\.\d \d{3}", start):
        return Hop("request", False, f"GET {path}: the response is not HTTP")
    status = int(start[-3:])
    return Hop("request", status < 500, f"GET {path}: status {status}")


def _text(error: Exception) -> str:
    match error:
        case TimeoutError():
            return f"no answer in {ANSWER_S:g}s"
        case ConnectionRefusedError():
            return "the TCP port is closed"
        case ssl.SSLCertVerificationError():
            return f"the certificate is refused: {error.verify_message}"
        case ssl.SSLError():
            return f"the handshake fails: {error.reason}"
        case EOFError() | ConnectionError():
            return "the connection was closed"
        case OSError(errno=int(number)) if number > 0:
            return os.strerror(number)
        case _:
            return getattr(error, "strerror", None) or str(error)
