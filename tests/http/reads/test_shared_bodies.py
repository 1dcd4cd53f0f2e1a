"""Bodies that clients share."""

import gzip

import pytest

from raftreg.errors import TooLarge
from raftreg.http.reads import rendered
from raftreg.http.reads.rendered import RenderedCache
from raftreg.runtime import slices
from raftreg.runtime.slices import Busy, awaited


def ask(cache, query, version, *pieces, gzip=False):
    return cache.body(query, version, lambda: iter(pieces), gzip=gzip)


async def data(*arguments):
    return (await awaited(ask(*arguments))).data


async def test_each_version_is_rendered_once_and_the_oldest_query_is_dropped():
    cache = RenderedCache(bytes_max=2000)
    assert await data(cache, "a", 1, b"1") == await data(cache, "a", 1, b"never") == b"1"
    assert await data(cache, "a", 2, b"2") == b"2"
    await data(cache, "b", 1, b"b")
    await data(cache, "c", 1, b"c")
    assert await data(cache, "a", 2, b"again") == b"again"


@pytest.mark.parametrize(
    ("query", "body"), [("a", b"x" * 500), ("a" * 500, b"x")], ids=["body", "query"]
)
async def test_a_large_entry_is_not_cached(query, body):
    cache = RenderedCache(bytes_max=2000)
    await data(cache, query, 1, body)
    assert await data(cache, query, 1, b"again") == b"again"


async def test_callers_share_a_body_that_is_being_made_unless_the_state_was_replaced(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_S", 0)
    cache = RenderedCache()
    first = ask(cache, "a", 1, b"o", b"l", b"d")
    assert ask(cache, "a", 1, b"never") is first
    cache.clear()
    assert await data(cache, "a", 1, b"new") == b"new"
    assert (await first).data == b"old"
    assert await data(cache, "a", 1, b"never") == b"new"


async def test_only_a_long_body_is_compressed():
    cache = RenderedCache()
    short = await awaited(ask(cache, "a", 1, b"x", b"y", gzip=True))
    long = await awaited(ask(cache, "a", 2, *[b"x" * 1_000] * 3, gzip=True))
    assert (short.data, short.head) == (b"xy", b"")
    assert (gzip.decompress(long.data), long.head) == (b"x" * 3_000, b"Content-Encoding: gzip\r\n")


async def test_bodies_are_limited_alone_and_together(monkeypatch):
    monkeypatch.setattr(slices, "SLICE_S", 0)
    monkeypatch.setattr(rendered, "BODY_BYTES_MAX", 10)
    cache = RenderedCache()
    with pytest.raises(TooLarge):
        await data(cache, "a", 1, *[b"x"] * 11)
    first, second, third = (ask(cache, query, 1, *[b"x"] * 10) for query in "abc")
    with pytest.raises(Busy):
        await third
    assert (await first).data == (await second).data == b"x" * 10
