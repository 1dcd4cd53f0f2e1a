"""`client.history`."""

import asyncio
from contextlib import aclosing, closing
from datetime import UTC, datetime, timedelta

import pytest
from yarl import URL

from raftreg.client import sync
from raftreg.errors import Gone, InvalidRequest, NoLeader
from raftreg.runtime.clock import SystemClock
from tests.client.rigs import client_of, drops, fails, running, says
from tests.server import conftest as real


def page(*indexes, cursor="", index):
    change = {"Time": "2026-01-01T00:00:00Z", "Kind": "key", "Action": "changed", "Name": "a"}
    changes = [change | {"Index": each} for each in indexes]
    return says({"Changes": changes, "Cursor": cursor}, index=index)


async def test_follow_resumes_at_its_place_after_failures():
    script = (
        page(2, cursor="c", index=7),
        fails(429, "", "busy"),
        page(3, index=8),
        drops,
        fails(500, NoLeader.TEXT),
        page(index=9),
        page(10, index=10),
    )
    async with (
        running(*script) as server,
        client_of(server.address) as client,
        aclosing(client.history.follow(since=1)) as pages,
    ):
        assert [(await anext(pages)).changes[0].index for _ in range(3)] == [2, 3, 10]
    queries = [URL(path).query for _, path, _, _ in server.requests]
    places = [query["since"] + query.get("cursor", "") for query in queries]
    assert places == ["1", "1c", "1c", "8", "8", "8", "9"]


@pytest.mark.parametrize("status", [404, 410])
async def test_a_server_without_history(status):
    async with running(fails(status, "")) as server, client_of(server.address) as client:
        for call in (client.history.status(), client.history.key("a", 1)):
            with pytest.raises(Gone):
                await call


async def test_wrong_arguments_send_nothing():
    async with running(says([])) as server, client_of(server.address) as client:
        for moment in (datetime.fromisoformat("2026-01-01"), timedelta(-1), 1.5, True, None):
            with pytest.raises(InvalidRequest, match="with a zone"):
                await client.history.key("a", moment)
        with pytest.raises(TypeError, match="servise"):
            await anext(client.history.timeline(servise="web"))
    assert server.requests == []


async def test_the_blocking_client_with_a_server(tmp_path):
    def use(url):
        with sync.RegistryClient(url, timeout_s=40) as client:
            history, key = client.history, "a//b ?"
            history.settings(keeps_values=True)
            with closing(history.follow(key=key)) as pages:
                assert next(pages).changes == ()
                client.kv.put(key, "old")
                (first,) = next(pages).changes
            client.kv.put(key, "new")
            listed = history.timeline(key=key, page_size=1)
            second, again = (change for each in listed for change in each.changes)
            assert again == first
            assert history.key(key, first.index).value.value == b"old"
            for now in (timedelta(0), datetime.now(UTC)):
                assert [entry.value for entry in history.tree("a/", now).value] == [b"new"]
            ((former,),) = history.undo_pages(second.index)
            assert (former.action, former.value) == ("changed", b"old")
            history.erase(key)
            with pytest.raises(Gone):
                history.key(key, first.index)

    async with real.running(SystemClock(), history_dir=tmp_path) as server:
        await asyncio.to_thread(use, server.url)
