"""The edge behind the real Caddy and nginx, with the files of `raftreg edge print`."""

import asyncio
import contextlib
import re

import aiohttp
import pytest

from tests.e2e.edge_table import CASES, MIRROR, Table
from tests.e2e.edges import CUSTOMER, SHOP, online, works
from tests.e2e.test_joining import run, set_up
from tests.support.tools import FRONTS
from tests.support.waiting import eventually, until

pytestmark = pytest.mark.full

#: Cases that a front proxy changes whatever its file says, with their status. The guide lists them.
FORCED = {
    "caddy": {"unescaped signs in a path": 200, "OPTIONS *": 200, "response without a type": 200},
    "nginx": {"above the root": 400, "TRACE": 405, "OPTIONS *": 400},
}


@pytest.fixture
async def site(new_cluster, tmp_path):
    cluster = new_cluster(servers=1, agents=1)
    (server,), (agent,) = cluster.servers, cluster.agents
    await set_up(agent, "join", (await set_up(server, "init"))["invitation"])
    async with online(server, agent, tmp_path) as found:
        yield found


@pytest.mark.parametrize("front", ["caddy", "nginx"])
async def test_whatever_passes_the_edge_passes_the_front_proxy(site, front):
    table = await Table.start(site)
    direct = await table.outcomes(f"http://{MIRROR}:{site.port}", "--http1.1")
    assert {name: each.status for name, each in direct.items()} == {
        name: case.status for name, case in CASES.items()
    }
    for folder in (None, FRONTS):
        customer = await getattr(site, front)(folder)
        await check_addresses_and_streams(site, customer)
        for protocol in ("--http1.1", "--http2"):
            found = await table.outcomes(site.url("", MIRROR), protocol)
            differences = {name: it.status for name, it in found.items() if it != direct[name]}
            assert differences == FORCED[front], (folder, protocol)


async def check_addresses_and_streams(site, customer):
    forged = {"X-Forwarded-For": "203.0.113.9", "X-Forwarded-Proto": "ftp"}
    async with customer.get(site.url(), headers=forged) as response:
        seen = await response.json()
    assert seen["x-forwarded-for"].split(", ")[0] == CUSTOMER
    assert (seen["x-forwarded-proto"], seen["host"]) == ("https", f"{SHOP}:{site.https_port}")

    plain = f"http://{SHOP}:{site.http_port}/a?b=c"
    async with customer.get(plain, allow_redirects=False) as response:
        assert (response.status, response.headers["Location"]) == (308, site.url("/a?b=c"))
    async with customer.get(plain, allow_redirects=False, cookies={"a": "b" * 60_000}) as response:
        assert response.status == 308
    admin = {"Host": f"127.0.0.1:{site.admin_port}"}
    async with customer.get(site.url("/config"), headers=admin) as response:
        assert response.status == 404

    async with customer.ws_connect(site.url("/socket")) as socket:
        await socket.send_str("hello")
        assert await socket.receive_str() == "hello"
    for kind in ("text/event-stream", "application/x-ndjson"):
        async with customer.get(site.url(f"/stream?type={kind}")) as response:  # it never ends
            assert await response.content.readline() == b"data: first\n"

    async def parts():
        site.uploading.clear()
        yield bytes(2**20)
        await site.uploading.wait()  # no proxy may wait for the whole body
        yield bytes(20 * 2**20)

    async with customer.post(site.url(), data=parts()) as response:
        assert (await response.json())["size"] == 21 * 2**20


async def test_only_a_listed_site_gets_a_certificate(site):
    customer, blog = await site.caddy(), site.url(name="blog.example.test")
    await site.add("*.example.test")
    direct = f"http://127.0.0.1:{site.port}"
    await until("the wildcard", lambda: works(customer, direct, "blog.example.test"))
    with pytest.raises(aiohttp.ClientConnectorError):
        await works(customer, blog)
    assert not list(site.directory.glob("caddy/**/blog*.crt"))

    await site.add("blog.example.test")
    await until("the new site", lambda: works(customer, blog))
    assert list(site.directory.glob("caddy/**/blog*.crt"))


async def is_reported(site):
    return re.search(r"edge\W+web", await run(site.operator, "mesh", "top"))


async def test_a_crash_repeats_no_post_and_makes_the_edge_critical(site):
    async def is_critical():
        return "edge" in await run(site.operator, "health", "--state", "critical")

    async def order():
        async with customer.post(site.url("/silent")) as response:
            return response.status

    customer = await site.caddy()
    async with asyncio.TaskGroup() as tasks:
        ordering = tasks.create_task(order())
        await eventually(lambda: site.posts)
        site.edge.kill()
        site.start_edge()
    assert (ordering.result(), site.posts) == (502, 1)
    await until("the edge is back", lambda: works(customer, site.url()))
    assert not await is_critical()
    site.edge.kill()
    await until("the edge is critical", is_critical)


async def test_restarts_lose_no_request_beside_open_streams_or_without_servers(site):
    customer, statuses, stopped = await site.caddy(), [], False
    await until("its calls are reported", lambda: is_reported(site))

    async def post(rest_s):
        while not stopped:
            async with customer.post(site.url(), data=b"order") as response:
                await response.read()
                statuses.append(response.status)
            await asyncio.sleep(rest_s)

    async def more():
        wanted = len(statuses) + 50
        await eventually(lambda: len(statuses) >= wanted)

    async def restart():
        await more()
        assert await site.edge.stop() == 0
        site.start_edge()
        await more()

    async with asyncio.TaskGroup() as tasks:
        for rest_s in (0.005, 0.02, 0.3, 0.7):  # some connections are idle at any time
            tasks.create_task(post(rest_s))
        async with (
            customer.ws_connect(site.url("/socket")) as socket,
            customer.get(site.url("/stream?type=text/event-stream")) as stream,
        ):
            await restart()
            assert (await socket.receive()).type is not aiohttp.WSMsgType.TEXT
            with contextlib.suppress(aiohttp.ClientPayloadError):  # Caddy 2.6 hides the cut
                assert await stream.read() == b"data: first\n\n"
        site.operator.kill()
        await restart()
        site.host.kill()
        await more()
        stopped = True
    assert statuses == [200] * site.posts
