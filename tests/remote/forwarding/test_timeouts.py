"""Requests that take longer than others, handed on by an agent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from unittest.mock import Mock

import aiohttp
import pytest
from aiohttp import web

from raftreg.config import HttpLimits
from raftreg.http.middleware import answer_errors
from raftreg.listening import AppRunner
from raftreg.remote.forwarding.first_attempts import ForwardingClient
from raftreg.remote.forwarding.forwarder import Forwarder
from tests.client.rigs import Handler, InOrder, Server, drops, running, says


@asynccontextmanager
async def _agent(*script: Handler) -> AsyncIterator[tuple[str, Server, Server]]:
    """Run a forwarder with two servers; yield it and its URL."""
    async with (
        running(*script) as one,
        running(*script) as two,
        ForwardingClient(
            [one.address, two.address], rng=InOrder(), attempt_timeout_s=0.05
        ) as client,
    ):
        forwarder = Forwarder(
            client, client, Mock(address=one.address, reads={}), HttpLimits(), "host-1"
        )
        app = web.Application(middlewares=[answer_errors(Mock(), lambda: 0.0)])
        app.router.add_route("*", "/{path:.*}", forwarder.handle)
        runner = AppRunner(app)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0).start()
        try:
            host, port = runner.addresses[0][:2]
            yield f"http://{host}:{port}", one, two
        finally:
            await runner.cleanup()


async def test_a_snapshot_that_takes_long_to_pack_is_asked_for_once() -> None:
    """A server sends the first byte when all is packed, later than other reads are answered."""

    async def packs(request: web.Request) -> web.StreamResponse:
        await asyncio.sleep(0.2)
        return await says("packed")(request)

    async with _agent(packs) as (url, one, two), aiohttp.ClientSession() as session:
        async with session.get(f"{url}/v1/snapshot") as answer:
            assert (answer.status, await answer.read()) == (200, b'"packed"')
        assert len(one.requests) + len(two.requests) == 1


@pytest.mark.usefixtures("virtual_time")
async def test_a_timeout_is_not_called_a_missing_leader() -> None:
    async def is_silent(_: web.Request) -> web.StreamResponse:
        await asyncio.sleep(1)
        return web.Response()

    async with (
        _agent(is_silent) as (url, _, _),
        aiohttp.ClientSession() as session,
        session.get(f"{url}/v1/kv/k") as answer,
    ):
        assert answer.status == 500
        assert "no server has answered in time" in await answer.text()


@pytest.mark.parametrize(
    ("method", "path"),
    [("PUT", "add?id=a&address=b:1"), ("PUT", "transfer-leader"), ("DELETE", "peer?id=a")],
)
async def test_a_change_of_the_cluster_is_not_sent_again(method: str, path: str) -> None:
    """No request id makes it safe to repeat, once it may have taken effect."""
    async with _agent(drops) as (url, one, two), aiohttp.ClientSession() as session:
        async with session.request(method, f"{url}/v1/operator/raft/{path}") as answer:
            assert answer.status == 500
        assert len(one.requests) + len(two.requests) == 1
