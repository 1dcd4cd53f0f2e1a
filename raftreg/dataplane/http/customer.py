"""What an edge believes of a customer's request, and what it shows of a response. Pure."""

import re
from collections.abc import Callable
from ipaddress import IPv4Network, IPv6Network, ip_network
from socket import AF_INET, AF_INET6, inet_ntop, inet_pton
from typing import Final

from msgspec.structs import replace

from raftreg.dataplane.http.response_head import ResponseHead

_LOOPBACK: Final = (ip_network("127.0.0.0/8"), ip_network("::1"))
_MAPPED: Final = bytes(10) + b"\xff\xff"
#: Entries of `X-Forwarded-For` that are read, from its end.
_HOPS_MAX: Final = 16
_WITH_PORT: Final = re.compile(r"\[([^\]]*)\](?::[0-9]+)?|([0-9.]+):[0-9]+")

#: Fields of the mesh, and further claims of an address, which front proxies pass on unchecked.
#: Programs may read `_` and `.` in a name as `-`.
_UNBELIEVED: Final = (
    rb"x-(?:raftreg-[\w.\x2d]*+|envoy-[\w.\x2d]*+|forwarded-for|(?:real|client|cluster-client)-ip)"
    rb"|grpc-timeout|forwarded|(?:true-)?client-ip|(?!x\x2dforwarded\x2d)x-forwarded-[\w.\x2d]*+"
).replace(b"-", rb"[-_.]")
#: Matches only valid lines. Others stay, so that the parser refuses the request. The test of the
#: first letter saves time.
_CLAIMS: Final = re.compile(
    rb"\r\n(?=[CcFfGgTtXx])(?i:x-forwarded-for:(%b)|(?:%b):%b)(?=\r\n)"
    % (_VALUE := rb"[\t -~\x80-\xff]*+", _UNBELIEVED, _VALUE)
)
_OF_MESH: Final = re.compile(rb"\n(?i:x-raftreg-|x-envoy-|via: 1\.1 raftreg\r)[^\n]*+")
_KEPT_OF_ERROR: Final = re.compile(rb"(?im)^(?:HTTP/1\.1 |date:|retry-after:).*\n")


class Front:
    """The front proxies of an edge.

    Args:
        trusted: Their networks. Loopback is always trusted.
        not_ready: Returns the reason why the edge should get no requests; "" if it is ready.
    """

    def __init__(
        self, trusted: tuple[IPv4Network | IPv6Network, ...], not_ready: Callable[[], str]
    ) -> None:
        self.trusted = trusted
        self.not_ready = not_ready
        self._ranges = [
            (each.network_address.packed, each.broadcast_address.packed)
            for each in (*_LOOPBACK, *trusted)
        ]

    def trusts(self, address: str) -> bool:
        """Return whether an IP address belongs to a front proxy; False for any other text."""
        return self._contains(_parsed(address)[1])

    def customer(self, forwarded_for: str, peer: str) -> str:
        """Return the last address in `X-Forwarded-For` that is not trusted, in normal form.

        The search ends before an entry that is no address. If all addresses up to there are
        trusted, the result is the earliest one.

        Args:
            forwarded_for: Value of the header; "" without one.
            peer: Trusted address that sent the header.
        """
        found = peer
        for entry in reversed(forwarded_for.rsplit(",", _HOPS_MAX)):
            address, packed = _parsed(entry.strip("\t "))
            if not packed:
                break
            found = address
            if not self._contains(packed):
                break
        return found

    def _contains(self, packed: bytes) -> bool:
        for first, last in self._ranges:  # faster than `any`, and than `ipaddress`
            if first <= packed <= last and len(first) == len(packed):
                return True
        return False


def _parsed(text: str) -> tuple[str, bytes]:
    """Return an address without port, zone and IPv4 mapping, and its bytes; empty if invalid."""
    try:
        if ":" not in text:
            return text, inet_pton(AF_INET, text)
        if found := _WITH_PORT.fullmatch(text):
            text = found[1] or found[2] or ""
        family = AF_INET6 if ":" in text else AF_INET
        packed = inet_pton(family, text.partition("%")[0]).removeprefix(_MAPPED)
    except OSError, ValueError:
        return "", b""
    return inet_ntop(AF_INET if len(packed) == 4 else AF_INET6, packed), packed


def without_claims(block: bytes) -> tuple[bytes, str]:
    """Remove the fields that a customer may not set, before a parser interprets them.

    Args:
        block: Header lines, from the CRLF before the first one to the CRLF after the last one.

    Returns:
        The other lines, and the joined values of `X-Forwarded-For`.
    """
    parts = _CLAIMS.split(block)
    return b"".join(parts[::2]), b",".join(filter(None, parts[1::2])).decode("latin-1")


def without_mesh_lines(head: bytes) -> bytes:
    """Remove the fields of the mesh from an encoded response head."""
    return _OF_MESH.sub(b"", head)


def public_head(head: ResponseHead, *, with_fields: bool) -> ResponseHead:
    """Return a head that forwards no field of the mesh; `headers` keeps them for decisions.

    Args:
        head: Head of an instance's response.
        with_fields: `fields` is filtered, too. Only header changes of routes need that.
    """
    encoded = _OF_MESH.sub(b"", head.encoded)
    if not with_fields:
        return replace(head, encoded=encoded)
    fields = tuple(each for each in head.fields if not _OF_MESH.match(b"\n" + each.line))
    return replace(head, encoded=encoded, fields=fields)


def bare_error(head: bytes) -> bytes:
    """Reduce the encoded head of an error to its status, `Date` and `Retry-After`; no body."""
    return b"".join(_KEPT_OF_ERROR.findall(head)) + b"content-length: 0\r\n"
