"""The choice among the copies of an agent's servers."""

import asyncio

import pytest

from raftreg.client import RegistryClient
from raftreg.errors import Unreachable
from raftreg.schema.remote_rows import RowsQuery, RowsReply
from raftreg_agent.datacenters.copy_client import AWAY_WAIT_S, CopyClient, OwnServers

UP, OLD, OLDER = RowsReply(5, False, []), RowsReply(4, True, []), RowsReply(3, True, [])


def client_of(replies, home=lambda: "a"):
    """Return a client of servers with these replies; None stands for a lost server."""

    async def ask(url, query, *_):
        await asyncio.sleep(query.wait_s)
        if replies[url] is None:
            raise Unreachable(url)
        return replies[url]

    servers = OwnServers(RegistryClient([], token="", may_be_empty=True), replies.keys, home)
    client = CopyClient(servers, "east", "join")
    client._ask = ask
    return client


@pytest.mark.parametrize(
    ("other", "url", "is_down"), [(UP, "b", False), (OLD, "b", True), (OLDER, "a", True)]
)
async def test_an_old_copy_is_left_for_a_newer_one(other, url, is_down):
    replies = {"lost": None, "b": other, "a": OLDER}
    client = client_of(replies)
    assert await client.is_down(OLDER, was_down=False) is is_down
    assert client.url == url
    assert client.wait_s() <= AWAY_WAIT_S
    replies["a"] = UP
    await client.compare()
    assert client.url == "a"


async def test_a_query_leaves_a_silent_server_with_the_view():
    homes = iter(["a"])
    client = client_of({"a": UP, "b": UP}, lambda: next(homes, "b"))
    assert await client.follow(RowsQuery("join", wait_s=60)) is None
    assert client.url == "b"
