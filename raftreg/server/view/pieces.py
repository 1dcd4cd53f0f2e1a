"""Frames that are compressed once, and sent to many streams.

A compressed stream is one gzip member without an end (RFC 1952). Each piece consists of whole
deflate blocks that refer to nothing before them, so a stream may have any sequence of pieces.
"""

import struct
import zlib
from collections.abc import Sequence
from typing import Final, NamedTuple

from raftreg.server.view.budget import PACKED_BYTES_PER_S, Budget

#: Shorter pieces are not worth the time of the compressor.
PACKED_BYTES_MIN: Final = 2048
_GZIP_HEAD: Final = b"\x1f\x8b\x08\x00\x00\x00\x00\x00\x00\xff"
_STORED: Final = struct.Struct("<BHH")  #: RFC 1951, section 3.2.4
_LEVEL: Final = 3


class Piece:
    """Whole frames, with their compressed form once a stream has needed it."""

    __slots__ = ("_frames", "_packed")

    def __init__(self, frames: Sequence[bytes]) -> None:
        self._frames = frames
        self._packed = b""

    def plain(self) -> bytes:
        """Return the frames."""
        if self._frames:
            return b"".join(self._frames)
        return zlib.decompressobj(-zlib.MAX_WBITS).decompress(self._packed)

    def packed(self, budget: Budget) -> bytes:
        """Return the frames as deflate blocks. The first call is charged to the budget."""
        if not self._packed and self._frames:
            data = self.plain()
            budget.left_s -= len(data) / PACKED_BYTES_PER_S
            self._packed = _deflated(data)
        return self._packed

    def shrink(self, budget: Budget) -> None:
        """Keep only the compressed form."""
        self.packed(budget)
        self._frames = ()


def _deflated(data: bytes) -> bytes:
    if len(data) < PACKED_BYTES_MIN:
        return _STORED.pack(0, len(data), len(data) ^ 0xFFFF) + data
    compressor = zlib.compressobj(_LEVEL, zlib.DEFLATED, -zlib.MAX_WBITS)
    return compressor.compress(data) + compressor.flush(zlib.Z_FULL_FLUSH)


class Coding(NamedTuple):
    """Coding of a response's body.

    Attributes:
        gzip: It is compressed.
        chunked: It has chunks; not with HTTP/1.0, which some reverse proxies use.
    """

    gzip: bool
    chunked: bool

    def head(self) -> bytes:
        """Return the bytes before the first piece; b"" if there are none."""
        return self._chunk(_GZIP_HEAD) if self.gzip else b""

    def encode(self, budget: Budget, *pieces: Piece) -> bytes:
        """Return the bytes of pieces, of which at least one has a frame."""
        parts = [piece.packed(budget) if self.gzip else piece.plain() for piece in pieces]
        return self._chunk(b"".join(parts))

    def _chunk(self, data: bytes) -> bytes:
        return b"%x\r\n%b\r\n" % (len(data), data) if self.chunked else data
