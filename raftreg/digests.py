"""BLAKE2b for names and placement, also in FIPS mode. It must protect nothing.

History files store these hashes, and hosts of several versions must agree on them. In FIPS mode
RHEL's Python has no `_blake2`, and OpenSSL's BLAKE2b takes no digest size. The size is an input of
the hash, so a cut digest would differ. Such a host computes the hash by RFC 7693 in Python, which
is several hundred times slower: hash only short texts here, and use SHA-256 for anything new.
"""

import hashlib
import struct
from math import isqrt
from typing import Final

from raftreg.caches import MIB, memo

_BLOCK_BYTES: Final = 128
_MASK: Final = (1 << 64) - 1
#: Section 2.6: the fractions of the square roots of the first primes.
_IV: Final = tuple(isqrt(prime << 128) & _MASK for prime in (2, 3, 5, 7, 11, 13, 17, 19))
#: Section 2.7: the order of a block's words in each round, a hex digit for each word.
_SIGMA: Final = (
    *("0123456789abcdef", "ea489fd61c02b753", "b8c052fdae367194", "7931dcbe265a40f8"),
    *("905724afe1bc683d", "2c6a0b834d75fe19", "c51fed4a0763928b", "db7ec13950f4862a"),
    *("6fe9b308c2d714a5", "a2847615fb9e3cd0"),
)
#: Section 3.2: each mixing step takes a column or diagonal of the state, and two words.
_STEPS: Final = tuple(
    tuple(int(digit, 16) for digit in cells + order[2 * at : 2 * at + 2])
    for order in (*_SIGMA, *_SIGMA[:2])
    for at, cells in enumerate(("048c", "159d", "26ae", "37bf", "05af", "16bc", "278d", "349e"))
)


def blake2b(data: bytes, size_bytes: int) -> bytes:
    """Return the BLAKE2b digest of a size from 1 to 64 bytes."""
    try:
        return hashlib.blake2b(data, digest_size=size_bytes, usedforsecurity=False).digest()  # noqa: TID251 - the one use
    except AttributeError, TypeError, ValueError:
        return (_cached if len(data) <= _BLOCK_BYTES else _computed)(data, size_bytes)


def _computed(data: bytes, size_bytes: int) -> bytes:
    state = [_IV[0] ^ 0x01010000 ^ size_bytes, *_IV[1:]]
    for start in range(0, len(data) or 1, _BLOCK_BYTES):
        end = min(start + _BLOCK_BYTES, len(data))
        words = struct.unpack("<16Q", data[start:end].ljust(_BLOCK_BYTES, b"\0"))
        cells = [*state, *_IV]
        cells[12] ^= end
        if end == len(data):
            cells[14] ^= _MASK
        _mix(cells, words)
        state = [word ^ cells[at] ^ cells[at + 8] for at, word in enumerate(state)]
    return struct.pack("<8Q", *state)[:size_bytes]


_cached: Final = memo("digests", 8 * MIB)(_computed)


def _mix(v: list[int], words: tuple[int, ...]) -> None:
    """Run the function G of section 3.1 for all twelve rounds."""
    for a, b, c, d, x, y in _STEPS:
        for word, first, second in ((words[x], 32, 24), (words[y], 16, 63)):
            v[a] = (v[a] + v[b] + word) & _MASK
            bits = v[d] ^ v[a]
            v[d] = (bits >> first | bits << 64 - first) & _MASK
            v[c] = (v[c] + v[d]) & _MASK
            bits = v[b] ^ v[c]
            v[b] = (bits >> second | bits << 64 - second) & _MASK
