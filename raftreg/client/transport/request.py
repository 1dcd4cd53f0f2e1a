"""A request to any server, and the errors of sending it."""

import os
import socket
import string
from collections.abc import AsyncIterable, Mapping
from ssl import SSLError
from typing import Any
from urllib.parse import quote

import h11
import msgspec

from raftreg.client.failures import repeatable
from raftreg.client.retry import first_url, socket_path
from raftreg.client.tls import ClientTls, tls_failure
from raftreg.client.transport.connection import MalformedHead
from raftreg.client.transport.progress import Progress
from raftreg.errors import BadAnswer, ConnectionLost, InvalidRequest, RaftregError, Unreachable
from raftreg.runtime.tracebacks import without_frames

SAFE_METHODS = frozenset({"GET", "HEAD"})
Body = bytes | AsyncIterable[bytes] | None


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """A request, to be sent to any server.

    Attributes:
        method: HTTP method.
        path: Percent-encoded path; starts with a slash.
        query: Encoded query; "" for none.
        headers: Headers.
        body: A `Body`.
        idempotent: May be sent again after an attempt that may have taken effect.
        body_bytes_max: Size limit of the response's body.
        progress: Learns of each transferred part of a long body.
    """

    method: str
    path: str
    query: str = ""
    headers: Mapping[str, str] = {}
    body: Any = None  # Body; msgspec knows no AsyncIterable
    idempotent: bool = False
    body_bytes_max: int = 64 * 1024 * 1024
    progress: Progress = msgspec.field(default_factory=Progress)

    def may_repeat(self, error: RaftregError) -> bool:
        """Return whether the request may be sent again after this failure."""
        if isinstance(self.body, AsyncIterable) and not isinstance(error, Unreachable):
            return False  # part of the body was consumed
        return repeatable(error, idempotent=self.idempotent)

    @property
    def target(self) -> str:
        """Path and query, as in the request line."""
        target = f"{self.path}?{self.query}" if self.query else self.path
        if target.isascii():
            return target
        return quote(target, safe=string.punctuation, errors="surrogateescape")

    def head(self, base: str) -> h11.Request:
        """Return request line and headers for a server.

        Raises:
            InvalidRequest: They are not valid in HTTP.
        """
        host = "localhost" if socket_path(base) else first_url(base).partition("://")[2]
        usual = {"Host": host, "Accept": "*/*", "Accept-Encoding": "gzip", "User-Agent": "raftreg"}
        if not self.idempotent:
            usual["Connection"] = "close"
        if self.body is not None or self.method not in SAFE_METHODS:
            usual["Content-Type"] = "application/octet-stream"
        given = {name.title() for name in self.headers}
        if not isinstance(self.body, AsyncIterable):
            if self.body or self.method not in SAFE_METHODS:
                usual["Content-Length"] = str(len(self.body or b""))
        elif "Content-Length" not in given:
            usual["Transfer-Encoding"] = "chunked"
        headers = [pair for pair in usual.items() if pair[0] not in given]
        try:
            fields = [
                (name.encode(), value.strip(" \t").encode(errors="surrogateescape"))
                for name, value in (*headers, *self.headers.items())
            ]
            return h11.Request(method=self.method.upper(), target=self.target, headers=fields)
        except h11.LocalProtocolError, UnicodeError:  # their texts may quote the token
            fault = "its path or a header has a forbidden character, such as a line break"
            raise InvalidRequest(f"this request can't be sent: {fault}") from None


def failure_of(
    error: Exception, base: str, tls: ClientTls | None = None, *, connected: bool = True
) -> RaftregError:
    """Convert the error of a connection. The class of the result says whether anything was sent.

    Args:
        error: The error.
        base: URL of the server.
        tls: TLS of the client, for errors of connections that it has opened.
        connected: There was a connection, so the request may have been sent.
    """
    without_frames(error)  # its connection keeps it
    if tls is not None and base.startswith("https:"):
        failed = tls_failure(error, base, tls, connected=connected)
        if failed is not None:
            return failed
    if not connected:
        return Unreachable(f"{base}: {_reason(error)}")
    if isinstance(error, ValueError) and not isinstance(error, OSError):
        return InvalidRequest(f"this request can't be sent: {error}")
    if isinstance(error, MalformedHead):
        return BadAnswer(f"{base}: this is not an HTTP server: {error}")
    return ConnectionLost(f"{base}: the connection broke: {_reason(error)}")


def _reason(error: Exception) -> str:
    """Return the reason of a failed request as text for people, without asyncio's addresses."""
    if isinstance(error, TimeoutError):
        return "no response in time"
    if isinstance(error, socket.gaierror):
        return (error.strerror or "unknown name").lower()
    if isinstance(error, OSError) and error.errno and not isinstance(error, SSLError):
        return os.strerror(error.errno).lower()
    return str(error) or type(error).__name__
