"""Connections that are open end when their caller is denied, or when their root is removed."""

from contextlib import AsyncExitStack

import aiohttp
import pytest

from raftreg.dataplane.tls_contexts import TlsContexts
from tests.envoy.environment import SIDECARS, environment
from tests.envoy.test_between_sidecars import answered, intend
from tests.server.mesh.old_roots import let_roots_age
from tests.support.waiting import LIMIT_S, eventually

NO_CHAT = {"Permissions": [{"Action": "deny", "HTTP": {"PathPrefix": "/chat"}}]}


async def talks(socket) -> bool:
    """Return whether a WebSocket echoes a message."""
    try:
        await socket.send_str("a")
        return (await socket.receive(LIMIT_S)).type is aiohttp.WSMsgType.TEXT
    except ConnectionError:
        return False


async def has_ended(socket) -> bool:
    return not await talks(socket)


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize("rule", [{"Action": "deny"}, NO_CHAT])
async def test_the_called_sidecar_ends_a_websocket(caller, callee, env, rule):
    await env.configure("service-defaults", callee.service, Protocol="http")
    await intend(env, callee, {"Name": "*", "Action": "allow"})
    await answered(caller, callee, "/chat", 200)
    url = f"http://127.0.0.1:{await caller.reach(callee.service)}/chat"
    try:
        async with env.http.ws_connect(url) as socket:
            assert await talks(socket)
            await intend(env, callee, {"Name": caller.service, **rule})
            await eventually(lambda: has_ended(socket))
    finally:
        await intend(env, callee, {"Name": "*", "Action": "allow"})
        await answered(caller, callee, "/chat", 200)


@pytest.mark.asyncio(loop_scope="session")
@pytest.mark.parametrize("protocol", ["http", "tcp"])
async def test_the_caller_ends_a_plaintext_connection(caller, env, api, protocol):
    settings = {"Timeouts": {"Drain": "0s"}}
    await env.configure("service-defaults", api, Protocol=protocol, Raftreg=settings)
    await env.instance(api)
    await eventually(lambda: is_served(caller, api))
    async with env.http.ws_connect(f"http://127.0.0.1:{await caller.reach(api)}/") as socket:
        assert await talks(socket)
        await env.configure("service-intentions", api, Sources=[{"Name": "*", "Action": "deny"}])
        await eventually(lambda: has_ended(socket))


async def is_served(caller, service) -> bool:
    return (await caller.call(service)).status == 200


@pytest.mark.parametrize("protocol", ["http", "tcp"])
async def test_connections_of_a_removed_root_end(monkeypatch, protocol):
    monkeypatch.setattr("raftreg.server.upkeep.PERIOD_S", 0.1)
    async with environment() as env, AsyncExitStack() as parts:

        async def context(service):
            leaf = await env.ask("GET", f"/v1/agent/connect/ca/leaf/{service}")
            roots = await env.ask("GET", "/v1/agent/connect/ca/roots")
            return TlsContexts(leaf, roots, {}).outgoing("")

        async def connected(sidecar, tls):
            async def attempt():
                try:
                    url = f"https://127.0.0.1:{sidecar.port}/"
                    sockets.append(await env.http.ws_connect(url, ssl=tls))
                except aiohttp.ClientError:
                    return False
                return True

            sockets = []
            await eventually(attempt)
            parts.push_async_callback(sockets[0].close)
            return sockets[0]

        old = await context("web")
        await env.configure("proxy-defaults", "global", Config={"protocol": protocol})
        await env.ask("PUT", "/v1/connect/ca/configuration", {"Rotate": True})
        sidecars = {kind: made(env, kind) for kind, made in SIDECARS.items()}
        for sidecar in sidecars.values():
            sidecar.checks = [{"TTL": "1h", "Status": "passing"}]
            await sidecar.start()
        ended = [await connected(sidecar, old) for sidecar in sidecars.values()]
        kept = await connected(sidecars["own"], await context("shop"))
        let_roots_age(monkeypatch, days=6.01)
        for socket in ended:
            await eventually(lambda socket=socket: has_ended(socket))
        assert await talks(kept)
