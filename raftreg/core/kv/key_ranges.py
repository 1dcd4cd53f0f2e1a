"""Ranges of keys. Lists and transactions read only the ranges that their caller may see."""

import sys
from bisect import bisect_left
from collections.abc import Iterable, Sequence

#: The keys from the first text on, up to and without the second one; "" as the end means no end.
#: Keys are compared by code point. Several ranges are always in order, and do not overlap.
KeyRange = tuple[str, str]

_SURROGATES = range(0xD800, 0xE000)


def prefix_range(prefix: str) -> KeyRange:
    """Return the range of the keys with a prefix."""
    head = prefix.rstrip(chr(sys.maxunicode))
    if not head:
        return prefix, ""
    following = ord(head[-1]) + 1
    return prefix, head[:-1] + chr(_SURROGATES.stop if following in _SURROGATES else following)


def key_range(key: str) -> KeyRange:
    """Return the range of one key."""
    return key, key + "\0"


def within(ranges: Sequence[KeyRange], outer: KeyRange) -> list[KeyRange]:
    """Return the parts of ranges that lie in another range."""
    low = max(bisect_left(ranges, (outer[0],)) - 1, 0)
    high = bisect_left(ranges, (outer[1],)) if outer[1] else len(ranges)
    found = []
    for start, end in ranges[low:high]:
        first, last = max(start, outer[0]), min(filter(None, (end, outer[1])), default="")
        if not last or first < last:
            found.append((first, last))
    return found


def gaps(ranges: Iterable[KeyRange]) -> list[KeyRange]:
    """Return the ranges of all other keys."""
    found, at = [], ""
    for start, end in ranges:
        if at < start:
            found.append((at, start))
        if not end:
            return found
        at = end
    return [*found, (at, "")]
