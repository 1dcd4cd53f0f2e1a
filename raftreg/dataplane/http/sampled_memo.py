"""A cache for keys of which many never come again. Pure."""

from collections.abc import Callable
from typing import Final

from raftreg.caches import Cache, Memo

#: One of this many misses is stored. A prime, so that a short cycle of keys does not stay in step.
SAMPLE_PERIOD: Final = 31


class SampledMemo[V](Memo[bytes, V]):
    """A `Memo` that stores only a sample of its misses.

    To store and later evict a head with a request id or a trace costs more than to parse it. A key
    that is frequent soon gets into the sample.
    """

    __slots__ = ("_misses",)

    def __init__(
        self,
        cache: Cache[bytes, V],
        compute: Callable[[bytes], V],
        size: Callable[[bytes, V], int],
    ) -> None:
        super().__init__(cache, compute, size)
        self._misses = 0

    def __missing__(self, key: bytes) -> V:
        self._misses += 1
        if self._misses % SAMPLE_PERIOD:
            return self._compute(key)
        return super().__missing__(key)
