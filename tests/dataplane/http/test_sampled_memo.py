"""The cache of heads stores frequent keys, and few of those that come once."""

from raftreg.caches import MIB, Cache
from raftreg.dataplane.http.sampled_memo import SAMPLE_PERIOD, SampledMemo


def test_frequent_key_among_unique_ones() -> None:
    computed: list[bytes] = []

    def compute(key: bytes) -> bytes:
        computed.append(key)
        return key.upper()

    results = SampledMemo(Cache[bytes, bytes]("test", MIB), compute, lambda *_: 100)
    for number in range(20 * SAMPLE_PERIOD):
        assert results[b"frequent"] == b"FREQUENT"
        assert results[b"id %d" % number] == b"ID %d" % number
    assert computed.count(b"frequent") <= SAMPLE_PERIOD
    assert len(results.cache) <= 22
