"""Message bodies: length, decoding and chunked encoding (RFC 9112, sections 6 and 7). Pure.

A decoder takes bytes as they arrive and returns the content alone. The proxy frames the content
anew: the sender's chunk sizes, chunk extensions and white space never reach the next server, so
that the two can't disagree on where the body ends.
"""

import re
from collections.abc import Mapping
from typing import Final

from raftreg.dataplane.http.errors import HeadTooLarge, ProtocolError, UnknownCoding
from raftreg.dataplane.http.fields import encoded, read_field, shown, whole_number
from raftreg.dataplane.http.names import END_TO_END, NOT_COPIED

#: Values of a body length that is not a number of bytes.
CHUNKED: Final = -1
UNTIL_CLOSE: Final = -2

#: Limits on a chunk size line with its extensions, on all trailers together, and on their number.
_SIZE_LINE_BYTES_MAX: Final = 1024
_TRAILER_BYTES_MAX: Final = 8192
_TRAILERS_MAX: Final = 64

#: Some old servers pad the size with spaces.
_SIZE: Final = re.compile(rb"([0-9A-Fa-f]{1,15})[\t ]*+(?:;[\t -~\x80-\xff]*)?")

#: Fields that are not allowed as trailers (RFC 9110, section 6.5.1): framing, routing, identity.
_NOT_IN_TRAILERS: Final = (
    NOT_COPIED
    | END_TO_END
    | {"content-encoding", "content-range", "content-type", "expect", "set-cookie"}
)


class FixedLengthDecoder:
    """Decoder of a body with a known length.

    Args:
        length_bytes: Length of the body.

    Attributes:
        done: The body is complete.
        excess: Bytes that followed the body.
        trailers: Encoded trailer lines; always empty here.
    """

    __slots__ = ("_left", "done", "excess", "trailers")

    def __init__(self, length_bytes: int) -> None:
        self._left = length_bytes
        self.done = length_bytes == 0
        self.excess = self.trailers = b""

    def decode(self, data: bytes) -> bytes:
        """Take received bytes and return their content."""
        left = self._left - len(data)
        if left > 0:
            self._left = left
            return data
        self.done = True
        if left < 0:
            self.excess = data[self._left :]
            data = data[: self._left]
        self._left = 0
        return data

    def end(self) -> bool:
        """Handle the end of the connection; return whether the body is complete."""
        return self.done


class UntilCloseDecoder:
    """Decoder of a body that ends with its connection; see `FixedLengthDecoder`."""

    __slots__ = ("done", "excess", "trailers")

    def __init__(self) -> None:
        self.done = False
        self.excess = self.trailers = b""

    def decode(self, data: bytes) -> bytes:
        """Return the bytes: all of them are content."""
        return data

    def end(self) -> bool:
        """Handle the end of the connection, which completes the body."""
        self.done = True
        return True


class ChunkedDecoder:
    """Decoder of a chunked body; see `FixedLengthDecoder`."""

    __slots__ = ("_in_trailers", "_left", "_partial", "done", "excess", "trailers")

    def __init__(self) -> None:
        self._left = 0  # of the current chunk and the CRLF after it
        self._in_trailers = False
        self._partial = b""  # an incomplete line
        self.done = False
        self.excess = self.trailers = b""

    def decode(self, data: bytes) -> bytes:
        """Take received bytes and return their content.

        Raises:
            ProtocolError: The chunked encoding is invalid.
        """
        if self._partial:
            data, self._partial = self._partial + data, b""
        pieces: list[bytes] = []
        at, size = 0, len(data)
        while at < size and not self.done:
            if self._left:
                at = self._read_content(data, at, pieces)
            elif self._in_trailers:
                at = self._read_trailers(data, at)
            else:
                at = self._read_size(data, at)
        if self.done:
            self.excess = data[at:]
        return pieces[0] if len(pieces) == 1 else b"".join(pieces)

    def end(self) -> bool:
        """Handle the end of the connection; return whether the body is complete."""
        return self.done

    # These read from `data` at index `at`, and return the index after what they have read.

    def _read_content(self, data: bytes, at: int, pieces: list[bytes]) -> int:
        end = at + self._left - 2
        if end > len(data):
            pieces.append(data[at:])
            self._left -= len(data) - at
            return len(data)
        if end > at:
            pieces.append(data[at:end])
        found = data[end : end + 2]
        if found != b"\r\n"[: len(found)]:
            raise ProtocolError("a chunk is longer than its size")
        self._left = 2 - len(found)
        if self._left:  # the CRLF is incomplete: its first byte is read again with the next data
            self._partial, self._left = found, 2
        return end + len(found)

    def _read_size(self, data: bytes, at: int) -> int:
        end = data.find(b"\r\n", at, at + _SIZE_LINE_BYTES_MAX)
        if end < 0:
            return self._keep_partial(data, at, _SIZE_LINE_BYTES_MAX)
        found = _SIZE.fullmatch(data, at, end)
        if found is None:
            raise ProtocolError(f"invalid chunk size: {shown(data[at:end])}")
        size = int(found[1], 16)
        if size:
            self._left = size + 2
        else:
            self._in_trailers = True
        return end + 2

    def _read_trailers(self, data: bytes, at: int) -> int:
        if data.startswith(b"\r\n", at):
            self.done = True
            return at + 2
        end = data.find(b"\r\n\r\n", at, at + _TRAILER_BYTES_MAX)
        if end < 0:
            return self._keep_partial(data, at, _TRAILER_BYTES_MAX)
        self.trailers = _forwarded_trailers(data[at:end].split(b"\r\n"))
        self.done = True
        return end + 4

    def _keep_partial(self, data: bytes, at: int, bytes_max: int) -> int:
        """Store an incomplete size line or trailer block until more data arrives."""
        self._partial = partial = data[at:]
        if len(partial) >= bytes_max:
            raise HeadTooLarge("a chunk size line or the trailers are too long")
        if partial.count(b"\n") != partial.count(b"\r\n"):
            raise ProtocolError("a line between chunks ends without CRLF")
        return len(data)


def _forwarded_trailers(lines: list[bytes]) -> bytes:
    """Return the trailers that may be forwarded, each with its CRLF."""
    if len(lines) > _TRAILERS_MAX:
        raise HeadTooLarge(f"more than {_TRAILERS_MAX} trailers")
    return encoded(
        field
        for field in map(read_field, lines)
        if (name := field.name.replace("_", "-")) not in _NOT_IN_TRAILERS
        and not name.startswith("x-raftreg-")
    )


BodyDecoder = FixedLengthDecoder | UntilCloseDecoder | ChunkedDecoder


def decoder(length: int) -> BodyDecoder:
    """Return the decoder of a body.

    Args:
        length: Length in bytes, or `CHUNKED`, or `UNTIL_CLOSE`.
    """
    if length == CHUNKED:
        return ChunkedDecoder()
    return UntilCloseDecoder() if length == UNTIL_CLOSE else FixedLengthDecoder(length)


def declared_length(headers: Mapping[str, str]) -> int | None:
    """Return the body length that headers declare (RFC 9112, section 6.3).

    Returns:
        Length in bytes, or `CHUNKED`; None when the headers declare neither.

    Raises:
        ProtocolError: The length is invalid or ambiguous, or the transfer coding is unsupported.
    """
    coding, length = headers.get("transfer-encoding"), headers.get("content-length")
    if coding is not None:
        if length is not None:
            raise ProtocolError("both Transfer-Encoding and Content-Length")
        if coding.lower() != "chunked":
            raise UnknownCoding("the only supported transfer coding is chunked")
        return CHUNKED
    if length is None:
        return None
    length_bytes = whole_number(length)
    if length_bytes is None:
        raise ProtocolError("the Content-Length is not a number")
    return length_bytes


def chunk(content: bytes) -> bytes:
    """Encode content as a chunk; b"" for empty content, as an empty chunk would end the body."""
    return b"%x\r\n%b\r\n" % (len(content), content) if content else b""


def last_chunk(trailers: bytes) -> bytes:
    """Encode the end of a chunked body.

    Args:
        trailers: Trailer lines, each with its CRLF.
    """
    return b"0\r\n%b\r\n" % trailers
