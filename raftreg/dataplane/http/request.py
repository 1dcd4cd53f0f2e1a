"""Strict parser of request lines (RFC 9112, section 3). Pure."""

import re
from collections.abc import Iterator, Mapping
from typing import Final
from urllib.parse import parse_qsl, quote, unquote

import msgspec

from raftreg.dataplane.http.errors import ProtocolError, UnknownVersion
from raftreg.dataplane.http.fields import CODEC, shown

PARAMETERS_MAX: Final = 1000
_LINE: Final = re.compile(rb"([A-Z][A-Z-]{0,31}) ([!-\"$-~\x80-\xff]+) HTTP/(\d)\.(\d)")
_ASCII: Final = bytes(range(128))
_BAD_ESCAPE: Final = re.compile(r"%(?![0-9A-Fa-f]{2})|%00")
_ABSOLUTE: Final = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*)://([^/?]*)(.*)", re.DOTALL)
_AUTHORITY: Final = re.compile(
    r"(?:\[[0-9A-Fa-f:.]+\]|(?:[A-Za-z0-9\-._~!$&'()*+,;=]|%[0-9A-Fa-f]{2})*)(?::[0-9]{0,5})?"
)
_NO_QUERY: Final[Mapping[str, str]] = {}


class RequestLine(msgspec.Struct, frozen=True, kw_only=True):
    """A request line.

    Attributes:
        method: HTTP method as it was sent; always upper case.
        target: Path and query as they were sent, but with bytes beyond ASCII percent-encoded; "*",
            or the authority of a CONNECT request.
        path: Decoded path without the query; "/" for "*" and CONNECT.
        query: First value of each query parameter.
        authority: Host and port of a target in absolute form or of CONNECT; "" for others.
        http10: The request is HTTP/1.0.
        encoded: The line as it is forwarded, with its CRLF.
    """

    method: str
    target: str
    path: str
    query: Mapping[str, str]
    authority: str
    http10: bool
    encoded: bytes


class Query(Mapping[str, str]):
    """First value of each query parameter; parsed on first use, as most requests never need it.

    Args:
        text: The query without its question mark. A query with more than `PARAMETERS_MAX`
            parameters counts as empty.
    """

    __slots__ = ("_parameters", "_text")

    def __init__(self, text: str) -> None:
        self._text = text
        self._parameters: dict[str, str] | None = None

    def _parsed(self) -> dict[str, str]:
        if self._parameters is None:
            encoding, errors = CODEC
            too_many = self._text.count("&") >= PARAMETERS_MAX
            pairs = parse_qsl(
                "" if too_many else self._text,
                keep_blank_values=True,
                encoding=encoding,
                errors=errors,
            )
            self._parameters = dict(reversed(pairs))  # keeps the first value of each name
        return self._parameters

    def __getitem__(self, name: str) -> str:
        return self._parsed()[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._parsed())

    def __len__(self) -> int:
        return len(self._parsed())


def read_line(line: bytes) -> RequestLine:
    """Parse a request line without its CRLF.

    Raises:
        ProtocolError: The line is invalid.
        UnknownVersion: The version is neither HTTP/1.0 nor HTTP/1.1.
    """
    found = _LINE.fullmatch(line)
    if found is None:
        raise ProtocolError(f"invalid request line: {shown(line)}")
    if found[3] != b"1" or found[4] not in (b"0", b"1"):
        raise UnknownVersion("only HTTP/1.1 and HTTP/1.0 are supported")
    method, target = found[1].decode("ascii"), found[2].decode("latin-1")
    authority = ""
    if method == "CONNECT":
        authority = _authority(target)
    elif not target.startswith("/") and target != "*":
        authority, target = _split_absolute(target)
    if target == "*" and method != "OPTIONS":
        raise ProtocolError("the target * is valid for OPTIONS only")
    if not target.isascii():  # curl sends UTF-8 as it was typed, which many servers refuse
        target = quote(target, _ASCII, "latin-1")
    path, mark, query = target.partition("?")
    return RequestLine(
        method=method,
        target=target,
        path=_decoded(path) if path.startswith("/") else "/",
        query=Query(query) if mark else _NO_QUERY,
        authority=authority,
        http10=found[4] == b"0",
        encoded=f"{method} {target} HTTP/1.1\r\n".encode("ascii"),
    )


def is_authority(text: str) -> bool:
    """Tell whether a text is a valid `Host` value: a host with or without a port, or empty."""
    return _AUTHORITY.fullmatch(text) is not None


def _split_absolute(target: str) -> tuple[str, str]:
    """Split a target in absolute form into its authority and its origin form."""
    found = _ABSOLUTE.fullmatch(target)
    if found is None:
        raise ProtocolError("the target must start with / or be a complete URL")
    if found[1].lower() != "http":
        raise ProtocolError("this proxy supports http:// URLs only")
    rest = found[3]
    return _authority(found[2]), rest if rest.startswith("/") else f"/{rest}"


def _authority(text: str) -> str:
    if not text or not is_authority(text):
        raise ProtocolError("the target has no valid host")
    return text


def _decoded(path: str) -> str:
    if "%" not in path:
        return path
    if _BAD_ESCAPE.search(path) is not None:
        raise ProtocolError("the path has an invalid percent escape")
    return unquote(path, *CODEC)
