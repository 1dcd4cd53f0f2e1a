"""Envoy as the sidecar of a service that an edge calls."""

import asyncio
from collections.abc import AsyncIterator

import aiohttp
import pytest
import pytest_asyncio

from tests.envoy.environment import EnvoySidecar, Sidecar
from tests.envoy.test_between_sidecars import answered
from tests.envoy.test_sidecar_parity import calls, http
from tests.support.streams import stream_server

pytestmark = pytest.mark.asyncio(loop_scope="session")


@pytest_asyncio.fixture(loop_scope="session")
async def web(shared: dict[str, Sidecar], api: str) -> AsyncIterator[Sidecar]:
    """Run an Envoy for which the service of the shared Envoy is an edge."""
    env, edge = shared["envoy"].environment, shared["envoy"].service
    await http(env, api)
    made = EnvoySidecar(env, api)
    made.checks = [{"TTL": "1h", "Status": "passing"}]
    await made.start()
    listener = {"Port": 8480, "Protocol": "http", "Services": [{"Name": api, "Hosts": ["a.test"]}]}
    await env.configure("ingress-gateway", edge, Listeners=[listener])
    gateway = {"ID": "the-edge", "Service": edge, "Kind": "ingress-gateway", "Port": 1}
    body = {"Node": "edge-host", "Address": "127.0.0.1", "Service": gateway}
    await env.ask("PUT", "/v1/catalog/register", body)
    yield made
    await env.ask("DELETE", f"/v1/config/ingress-gateway/{edge}")
    await env.ask("PUT", "/v1/catalog/deregister", {"Node": "edge-host"})


async def test_no_limit_by_address(shared: dict[str, Sidecar], web: Sidecar) -> None:
    edge, other, env = shared["envoy"], shared["own"], web.environment
    limit = {"By": "address", "Rate": {"PerSecond": 0.01, "Burst": 1}}
    await http(env, web.service, RateLimit=limit)
    await answered(other, web, "/", 429)
    assert {each.status for each in await calls(edge, web.service, 5)} == {200}
    assert (await other.call(web.service)).status == 429
    roots = await env.ask("GET", "/v1/agent/connect/ca/roots")
    uri = f"spiffe://{roots['TrustDomain']}/ns/default/dc/dc1/svc/{edge.service}"
    assert (await other.call(web.service, x_raftreg_peer=uri)).status == 429


async def test_the_timeout_ends_at_the_head(shared: dict[str, Sidecar], web: Sidecar) -> None:
    edge, other, env = shared["envoy"], shared["own"], web.environment
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1]
            if path != b"/silent":
                writer.write(b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\na")
                await ended.wait()
                writer.write(b"b")

    web.behind.port = await env.parts.enter_async_context(stream_server(serve))
    block = {"Timeouts": {"Request": "0s"}, "Retry": {"RetriesMax": 0}}
    await env.configure(
        "service-defaults", web.service, Protocol="http", LocalRequestTimeoutMs=500, Raftreg=block
    )
    await web.register()
    await answered(edge, web, "/silent", 504)
    await answered(other, web, "/silent", 504)
    async with env.http.get(f"http://127.0.0.1:{await edge.reach(web.service)}/") as download:
        with pytest.raises(aiohttp.ClientPayloadError):  # begins later, and is cut
            await other.call(web.service)
        ended.set()
        assert await download.read() == b"ab"
