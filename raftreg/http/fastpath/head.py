"""Strict parser for the request heads that the fast path accepts. Pure.

A head is parsed in two parts, the request line and the header fields. Clients send the same fields
with every request, so both parts are cached by their bytes (`raftreg.http.fastpath.router`).

The accepted syntax is a subset of HTTP/1.1 (RFC 9112) that all parsers read alike: lines end with
CRLF, no line is folded, all octets are printable ASCII, and at most one Content-Length of plain
digits gives the length of the body. For anything else the functions return None: the end of the
request is unknown here, and aiohttp reads the rest of the connection. Two parsers that disagree
about the end of a request allow request smuggling (RFC 9112, section 11.2).
"""

import re
from collections.abc import Callable
from typing import Final

import msgspec

from raftreg.http.access.authorizer import token_in
from raftreg.http.fastpath.access import SentToken
from raftreg.http.reply import takes_gzip
from raftreg.http.request_origin import first_address

#: Longer heads are left to aiohttp, which has its own limits.
HEAD_BYTES_MAX: Final = 8000
FIELDS_MAX: Final = 64
_LENGTH_DIGITS_MAX: Final = 10

_LINE = re.compile(rb"(GET|PUT|HEAD|DELETE|POST|OPTIONS|PATCH) (/[!-~]*) HTTP/1\.1")
_BEYOND_ASCII = re.compile(rb"[\x80-\xff]")
_PART_OF_LINE = re.compile(rb"[A-Z]{1,7}(?: (?:/[!-~]*(?: [A-Z0-9./]*\r?)?)?)?")
_PART_OF_FIELD = re.compile(rb"(?:[!#$%&'*+\-.^_`|~0-9A-Za-z]+(?::[\t -~]*)?)?\r?")
#: The value of a request id, as clients of raftreg send it. It differs in each request.
REQUEST_ID = re.compile(rb"\r\nX-Raftreg-Request-Id: ([!-~]+)\r\n")
_CONTENT_TYPE = re.compile(rb"\r\n(?i:content-type):[^\r]*")
_FIELD = re.compile(rb"([!#$%&'*+\-.^_`|~0-9A-Za-z]+):[\t ]*([\t -~]*)")

#: Fields that change the meaning of a request, or where it ends.
_LEFT_TO_AIOHTTP: Final = frozenset(
    {b"transfer-encoding", b"expect", b"upgrade", b"te", b"trailer", b"http2-settings"}
)
#: Fields that do not change the response. Requests with any other field are left to aiohttp, so
#: that a field which gets a meaning later (a condition) is not ignored here. `Origin` and
#: `Sec-Fetch-Site` are missing on purpose: `raftreg.http.guard` checks them.
_WITHOUT_EFFECT: Final = frozenset(
    {
        b"accept-charset",
        b"accept-language",
        b"dnt",
        b"forwarded",
        b"keep-alive",
        b"priority",
        b"referer",
        b"traceparent",
        b"tracestate",
        b"user-agent",
        b"via",
        b"x-forwarded-host",
        b"x-forwarded-proto",
        b"x-real-ip",
        b"x-request-id",
    }
)


class RequestLine(msgspec.Struct, frozen=True, gc=False):
    """Method and target of a request, as sent."""

    method: bytes
    path: bytes
    query: bytes


class HeaderFields(msgspec.Struct, frozen=True, gc=False):
    """The header fields of a request, as far as the fast path needs them.

    Attributes:
        length_bytes: Length of the body.
        gzip: The client accepts gzip.
        fast: No field prevents a response by the fast path.
        token: The token.
        has_request_id: A write must take effect only once, even if it is repeated.
        is_of_agent: An agent sends the request, or forwards it.
        is_msgpack: The body may be msgpack.
        forwarded_for: See `raftreg.http.request_origin.forwarded_of`.
    """

    length_bytes: int
    gzip: bool
    fast: bool
    token: SentToken
    has_request_id: bool = False
    is_of_agent: bool = False
    is_msgpack: bool = False
    forwarded_for: str = ""


def read_line(line: bytes) -> RequestLine | None:
    """Parse a request line without its CRLF. Return None if its syntax is not accepted here."""
    found = _LINE.fullmatch(line)
    if found is None:
        return None
    path, _, query = found[2].partition(b"?")
    return RequestLine(found[1], path, query)


def request_id_in(block: bytes) -> str | None:
    """Return the request id in a block of fields; None if it is not written as `REQUEST_ID`."""
    found = REQUEST_ID.search(block)
    return None if found is None else found[1].decode("ascii")


def escape_target(data: bytes) -> bytes:
    """Percent-encode non-ASCII octets in the request line at the start of `data`.

    curl sends a path in UTF-8 as it was typed. The bytes after the line are not changed.
    """
    end = data.find(b"\r\n")
    line = data if end < 0 else data[:end]
    if line.isascii():
        return data  # the body may be large: it is not copied
    return _BEYOND_ASCII.sub(lambda found: b"%%%02X" % found[0][0], line) + data[len(line) :]


def with_one_content_type(head: bytes) -> bytes:
    """Keep only the first Content-Type in a head that `read_fields` has accepted, as Go does.

    Terraform's provider for Consul sends the field twice, which aiohttp refuses.
    """
    first = _CONTENT_TYPE.search(head)
    return head[: first.end()] + _CONTENT_TYPE.sub(b"", head[first.end() :]) if first else head


def may_become_request(data: bytes) -> bool:
    """Return whether the incomplete head in `data` can still become one that is accepted here.

    If it can't, aiohttp gets the data at once and can report the error early.
    """
    line, whole, rest = data.partition(b"\r\n")
    if not whole:
        return _PART_OF_LINE.fullmatch(line) is not None
    *fields, part = rest.split(b"\r\n")
    return (
        read_line(line) is not None
        and _PART_OF_FIELD.fullmatch(part) is not None
        and all(_FIELD.fullmatch(field) for field in fields)
    )


def _any_host(_: str) -> bool:
    return True


def read_fields(
    block: bytes, accepts_host: Callable[[str], bool] = _any_host
) -> HeaderFields | None:
    """Parse the header fields of a request. Return None if their syntax is not accepted here.

    A repeated field is accepted, but leaves the request to aiohttp (`fast` is False).

    Args:
        block: From the CRLF that ends the request line to the empty line, both included.
        accepts_host: Returns whether the fast path may answer requests with this `Host`.
    """
    fields: dict[bytes, bytes] = {}
    lines = block[2:-4].split(b"\r\n")
    if len(lines) > FIELDS_MAX:
        return None
    fast = True
    for line in lines:
        found = _FIELD.fullmatch(line)
        if found is None:
            return None
        name = found[1].lower()
        if name in fields:
            if name in {b"host", b"content-length", b"connection"}:
                return None
            fast = False
        fields[name] = found[2].strip(b"\t ")
    host = fields.pop(b"host", b"")
    if not host:
        return None
    return _interpreted(fields, fast=fast and accepts_host(host.decode("ascii")))


def _interpreted(fields: dict[bytes, bytes], *, fast: bool) -> HeaderFields | None:
    """Combine the fields other than `Host`. Return None if aiohttp has to read the request."""
    length = fields.pop(b"content-length", b"0")
    if not (length.isdigit() and len(length) <= _LENGTH_DIGITS_MAX):
        return None
    if not _LEFT_TO_AIOHTTP.isdisjoint(fields):
        return None
    if fields.pop(b"connection", b"keep-alive").lower() != b"keep-alive":
        return None
    coding = fields.pop(b"accept-encoding", None)
    sent = (b"x-consul-token", b"authorization", b"x-raftreg-token-from")
    token = token_in(*(fields.pop(name, b"").decode("ascii") for name in sent))
    if b"event-stream" in fields.pop(b"accept", b"").lower():
        fast = False
    is_of_agent = fields.pop(b"x-raftreg-agent", None) is not None
    forwarded = fields.pop(b"x-forwarded-for", b"").decode("ascii")
    return HeaderFields(
        length_bytes=int(length),
        gzip=coding is not None and takes_gzip(coding.decode("ascii")),
        token=SentToken(token),
        has_request_id=fields.pop(b"x-raftreg-request-id", None) is not None,
        is_of_agent=is_of_agent,
        is_msgpack=b"msgpack" in fields.pop(b"content-type", b"").lower(),
        forwarded_for=first_address(forwarded) if is_of_agent else "",
        fast=fast and _WITHOUT_EFFECT.issuperset(fields),
    )
