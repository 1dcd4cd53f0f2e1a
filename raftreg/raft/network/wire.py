"""Encoding of frames and messages between servers, without I/O.

A frame is ``u32 length (big endian) | payload``; the length counts the payload only. During the
handshake the payload is a fixed binary record (`handshake.py`). Afterwards it is ``kind u8 | body |
mac``, where the MAC is empty without a shared key. The body of a message or hello is one msgpack
map.

All input is untrusted: a length is checked before any byte of its frame is kept, and a decoder
either returns plain values or raises `WireError`.
"""

import enum
import struct
from collections.abc import Iterator
from typing import Any, Final

import msgpack

from raftreg.errors import RaftregError

LENGTH: Final = struct.Struct(">I")

FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
"""Largest payload on an authenticated connection."""

HANDSHAKE_FRAME_BYTES_MAX: Final = 4 * 1024
"""Largest payload before the peer is authenticated."""

ARRAY_ITEMS_MAX: Final = 1 << 20
MAP_ITEMS_MAX: Final = 1 << 16

type Octets = bytes | bytearray | memoryview

type Message = dict[str, Any]
"""``{"type": str, ...}`` with values of None, bool, int, float, str, bytes, list and dict."""


class Kind(enum.IntEnum):
    """Kind of a payload: its first byte on an authenticated connection."""

    MESSAGE = 0
    HELLO = 1
    PING = 2
    PONG = 3


class WireError(RaftregError):
    """Data that the protocol does not allow, or a message that it can't carry."""

    code = "wire"
    http_status = 400

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class OversizeFrame(WireError):
    """A frame is longer than the current limit of the connection."""

    code = "oversize_frame"
    http_status = 413


def encode_message(message: Message) -> bytes:
    """Encode a message as msgpack.

    Args:
        message: A dict with a str under "type". Tuples arrive as lists. Keys must be str: the
            receiver refuses any other.

    Raises:
        WireError: There is no "type", a value is not plain, an integer is beyond 64 bits, the
            nesting is too deep, or the result has more than `FRAME_BYTES_MAX` bytes.
    """
    if type(message.get("type")) is not str:
        raise WireError('message has no "type" of type str')
    body = encode_map(message)
    if len(body) >= FRAME_BYTES_MAX:
        raise OversizeFrame(f"message of {len(body)} bytes is over {FRAME_BYTES_MAX - 1}")
    return body


def encode_map(values: Message) -> bytes:
    """Encode a dict of plain values as msgpack.

    Raises:
        WireError: A value is not plain.
    """
    try:
        body: bytes = msgpack.packb(values, use_bin_type=True)
    except (TypeError, ValueError, OverflowError, RecursionError) as error:
        raise WireError(f"message cannot be encoded: {error}") from error
    return body


def decode_message(body: Octets) -> Message:
    """Decode a message.

    Raises:
        WireError: The body is too long, is not one whole msgpack map of plain values with str keys,
            or has no "type".
    """
    message = decode_map(body)
    if type(message.get("type")) is not str:
        raise WireError('message has no "type" of type str')
    return message


def decode_map(body: Octets) -> Message:
    """Decode a msgpack map of plain values.

    Raises:
        WireError: See `decode_message`; "type" is not required.
    """
    size_bytes = memoryview(body).nbytes
    if size_bytes > FRAME_BYTES_MAX:
        raise OversizeFrame(f"body of {size_bytes} bytes is over {FRAME_BYTES_MAX}")
    try:
        values = msgpack.unpackb(
            body,
            raw=False,
            strict_map_key=True,
            object_hook=_require_str_keys,
            ext_hook=_refuse_extension,
            max_str_len=size_bytes,
            max_bin_len=size_bytes,
            max_array_len=min(size_bytes, ARRAY_ITEMS_MAX),
            max_map_len=min(size_bytes, MAP_ITEMS_MAX),
            # Zero also keeps out timestamps, which never reach ext_hook.
            max_ext_len=0,
        )
    except (ValueError, TypeError, OverflowError, RecursionError, msgpack.UnpackException) as error:
        raise WireError(f"not a valid message: {type(error).__name__}: {error}") from error
    if type(values) is not dict:
        raise WireError(f"message is a {type(values).__name__}, not a map")
    return values


def _require_str_keys(values: dict[Any, Any]) -> dict[Any, Any]:
    # `strict_map_key` has refused all other types.
    if bytes in map(type, values):
        raise WireError("map key is a bytes, not a str")
    return values


def _refuse_extension(code: int, _data: bytes) -> Any:
    raise WireError(f"extension type {code} is not allowed")


class FrameDecoder:
    """Splits a byte stream into payloads. Keeps at most one incomplete frame.

    Each `Connection` has one.

    Args:
        limit_bytes: Largest payload. It may be changed between two payloads; the new limit also
            applies to the rest of the data that was fed already.
    """

    __slots__ = ("_partial", "limit_bytes")

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self._partial = bytearray()

    @property
    def buffered_bytes(self) -> int:
        """Number of bytes kept of an incomplete frame."""
        return len(self._partial)

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the payloads that `data` completes. The caller must exhaust the iterator.

        Raises:
            OversizeFrame: A length is over the limit; nothing of that frame is kept.
            WireError: A length is zero.
        """
        at = 0
        if self._partial:
            at = self._fill_partial(data)
            if not self._partial_is_whole():
                return
            frame = bytes(memoryview(self._partial)[LENGTH.size :])
            self._partial = bytearray()
            yield frame
        while len(data) - at >= LENGTH.size:
            length = self._checked_length(data, at)
            start = at + LENGTH.size
            if len(data) - start < length:
                break
            at = start + length
            yield data[start:at]
        self._partial += memoryview(data)[at:]

    def _checked_length(self, data: Octets, at: int) -> int:
        """Return the length of the frame that starts at this position.

        Raises:
            OversizeFrame: It is over the limit.
            WireError: It is zero.
        """
        length: int = LENGTH.unpack_from(data, at)[0]
        if length > self.limit_bytes:
            raise OversizeFrame(f"frame of {length} bytes is over the limit of {self.limit_bytes}")
        if length == 0:
            raise WireError("empty frame")
        return length

    def _fill_partial(self, data: bytes) -> int:
        """Move the missing part of the incomplete frame from `data`; return its size."""
        taken = 0
        if len(self._partial) < LENGTH.size:
            taken = LENGTH.size - len(self._partial)
            self._partial += data[:taken]
            if len(self._partial) < LENGTH.size:
                return len(data)
        missing = LENGTH.size + self._checked_length(self._partial, 0) - len(self._partial)
        self._partial += memoryview(data)[taken : taken + missing]
        return min(len(data), taken + missing)

    def _partial_is_whole(self) -> bool:
        if len(self._partial) < LENGTH.size:
            return False
        length: int = LENGTH.unpack_from(self._partial)[0]
        return len(self._partial) == LENGTH.size + length
