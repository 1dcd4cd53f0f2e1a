"""The bytes that caches count are near the bytes that they hold."""

import gc
import tracemalloc
from collections import Counter
from functools import partial

import aiohttp
import pytest

from bench.scenarios.full_caches import Filler
from raftreg import caches
from raftreg.caches import KIB
from raftreg.dataplane.http.fields import head_memo
from raftreg.dataplane.http.request_fields import read_request_fields
from raftreg.dataplane.http.response_head import read_response_head
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running


@pytest.fixture
def traced():
    """Yield a function that empties all caches and starts to trace memory."""

    def start():
        for cache in caches.all_caches():
            cache.clear()
        gc.freeze()
        gc.collect()  # empties the free lists, whose blocks are not traced anew
        tracemalloc.start()

    yield start
    tracemalloc.stop()


def held_to_counted():
    """Empty the caches; return the ratios of the larger ones. Cycles count as not freed."""
    gc.freeze()
    gc.collect()
    counted, held = caches.sizes_bytes(), Counter()
    for cache in filter(len, caches.all_caches()):
        before = tracemalloc.get_traced_memory()[0]
        cache.clear()
        gc.collect()
        held[cache.name] += before - tracemalloc.get_traced_memory()[0]
    return {name: round(held[name] / size, 2) for name, size in counted.items() if size > 12 * KIB}


async def test_caches_of_an_agent_and_its_server(traced, virtual_time):
    async with (
        registry() as found,
        running(agent_of(found, dns_port=0)) as app,
        aiohttp.ClientSession() as session,
    ):
        await app.view.ready.wait()
        filler = Filler(session, app.http_address, app.dns_port)
        await filler.prepare(0)
        await filler.configure(0)
        traced()
        for number in range(1, 12):
            await filler.configure(number)
        assert await filler.cached_mib() > 0.1
        ratios = held_to_counted()
    assert ratios.keys() >= {"routes", "responses", "dns_answers", "proxy_parts", "shared_reads"}
    assert {name: each for name, each in ratios.items() if not 0.3 < each < 1.6} == {}


@pytest.mark.parametrize(("count", "width"), [(1, 10), (20, 10), (2, 2000)])
@pytest.mark.parametrize(
    ("read", "start"),
    [(read_request_fields, b"\r\nHost: api"), (read_response_head, b"HTTP/1.1 200 OK")],
)
def test_caches_of_a_sidecar(traced, read, start, count, width):
    heads = head_memo(partial(read, fields_max=100))
    traced()
    for number in range(60):
        lines = b"".join(b"X-%d: %0*d\r\n" % (each, width, number) for each in range(count))
        assert heads[b"%b\r\n%b\r\n" % (start, lines)]
    assert 0.5 < held_to_counted()["headers"] < 1.5
