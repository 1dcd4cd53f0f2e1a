"""Complete HTTP responses as bytes, kept and sent again while they are unchanged.

Two responses to the same query differ at most in the index, in the headers that describe the
source, and in `Date`. The bytes are built again only when one of these has changed. The index also
depends on the caller's token.
"""

from functools import cache
from typing import Final

from aiohttp.helpers import rfc822_formatted_time

from raftreg.errors import RaftregError
from raftreg.http.error_responses import INTERNAL_ERROR_TEXT, text_for_client
from raftreg.http.overload.signs import RETRY_AFTER_S, Overloaded
from raftreg.http.reads.discovery import INDEX_LINE
from raftreg.http.reply import TEXT, head_bytes
from raftreg.runtime.tracebacks import without_frames

#: Smaller bodies are copied behind the head: that costs less than a second buffer to write.
LARGE_BYTES_MIN: Final = 32 * 1024


class PreparedResponse:
    """A response that is complete except for `Date` and `X-Consul-Index`.

    `len` returns its approximate memory use in bytes.

    Args:
        body: Body.
        status: HTTP status.
        kind: Content-Type; b"" for none.
        head: Further header lines, each ended by CRLF.

    Attributes:
        tail: The body if it is large, else b"". The caller sends it after `at`, without a copy.
    """

    __slots__ = ("_after", "_before", "_date", "_index", "_whole", "status", "tail")

    def __init__(self, body: bytes, status: int, kind: bytes, head: bytes) -> None:
        self._before = head_bytes(status, kind, head)
        self.tail = body if len(body) >= LARGE_BYTES_MIN else b""
        self._after = b"Content-Length: %d\r\n\r\n%b" % (len(body), b"" if self.tail else body)
        self._date = self._whole = b""
        self._index: int | None = None
        self.status = status

    def __len__(self) -> int:
        return 2 * len(self._after) + len(self.tail)

    def at(self, date: bytes, index: int | None = None) -> bytes:
        """Return the bytes to send before `tail`.

        Args:
            date: The result of `DateLine.at`.
            index: Value of `X-Consul-Index`; None leaves the field out.
        """
        if self._date is not date or self._index != index:
            self._date, self._index = date, index
            line = b"" if index is None else INDEX_LINE % (index or 1)
            self._whole = b"".join((self._before, line, date, self._after))
        return self._whole


def prepared_error(error: RaftregError, head: bytes = b"") -> PreparedResponse:
    """Return the response for an error, with the same text as `error_responses.response_for`.

    Args:
        error: The error.
        head: Further header lines, each ended by CRLF.
    """
    without_frames(error)
    if isinstance(error, Overloaded):
        head += b"Retry-After: %d\r\n" % RETRY_AFTER_S
    head += b"X-Raftreg-Error: %b\r\n" % error.code.encode("ascii")
    return PreparedResponse(text_for_client(error).encode(), error.http_status, TEXT, head)


def refusal(reason: str, role: str, *, is_last: bool, has_body: bool) -> bytes:
    """Return the response to a request that an overloaded process does not admit.

    Args:
        reason: The sign of overload.
        role: "server" or "agent".
        is_last: The connection is closed afterwards.
        has_body: False for a HEAD request.
    """
    date = b"Date: %b\r\n" % rfc822_formatted_time().encode("ascii")
    whole = _refusal(reason, role, b"Connection: close\r\n" if is_last else b"").at(date)
    return whole if has_body else whole[: whole.index(b"\r\n\r\n") + 4]


@cache
def _refusal(reason: str, role: str, head: bytes) -> PreparedResponse:
    return prepared_error(Overloaded(reason, role), head)


#: Response to an unexpected exception, which the route logs.
INTERNAL_ERROR: Final = PreparedResponse(INTERNAL_ERROR_TEXT.encode(), 500, TEXT, b"")
