"""An agent sends all its requests over one link to a server, and dials seldom."""

import asyncio
import socket
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random

import pytest

from raftreg.client.api import RegistryClient
from raftreg.client.tls import client_tls
from raftreg.config import HttpLimits
from raftreg.errors import RaftregError, Unreachable
from raftreg.http.fastpath import connection
from raftreg.http.link import PATH as LINK_PATH
from raftreg.model import Status
from raftreg.remote import links as module
from raftreg.remote.links import DialPacer, Links, connect_tcp, spread_s
from raftreg.runtime.clock import SystemClock
from raftreg.schema.servers import IDENTITY_PATH
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.support.ports import free_port
from tests.support.waiting import LIMIT_S, eventually

LEADER = "/v1/status/leader"


class Network:
    """Relays connections, and can hold back the bytes of those that exist."""

    def __init__(self, tasks):
        self._tasks, self.flows, self.pumps = tasks, [], []
        self.holds_new = False

    async def connect(self, host, port):
        """Connect through a relay."""
        far, (near, middle) = await connect_tcp(host, port), socket.socketpair()
        self.flows.append(flow := asyncio.Event())
        if not self.holds_new:
            flow.set()
        self.pumps.append(self._tasks.create_task(self._relay(middle, far, flow)))
        return near

    async def _relay(self, one, other, flow):
        loop = asyncio.get_running_loop()

        async def pump(source, to):
            source.setblocking(False)
            while data := await loop.sock_recv(source, 65536):
                await flow.wait()
                await loop.sock_sendall(to, data)
            to.shutdown(socket.SHUT_WR)

        with one, other:
            await asyncio.gather(pump(one, other), pump(other, one), return_exceptions=True)


@asynccontextmanager
async def linked(address, **options):
    """Give a client with links, the links, and the network that they use."""
    async with asyncio.TaskGroup() as tasks, AsyncExitStack() as stack:
        network = Network(tasks)
        links = Links(client_tls(None), SystemClock(), Random(1), network.connect)
        links.start(tasks)
        stack.callback(lambda: [pump.cancel() for pump in network.pumps])
        stack.push_async_callback(links.close)
        options = {"timeout_s": LIMIT_S, **options}
        client = await stack.enter_async_context(RegistryClient([address], tunnel=links, **options))
        yield client, links, network


@pytest.fixture
def patient(monkeypatch):
    """Let no link count as stalled, however busy the machine is."""
    monkeypatch.setattr(module, "STALLED_S", LIMIT_S)
    monkeypatch.setattr(module, "CONNECT_S", LIMIT_S)


@pytest.mark.usefixtures("patient")
async def test_an_agent_needs_one_connection_for_everything():
    async with (
        registry() as found,
        running(agent_of(found)) as app,
        RegistryClient([app.http_address], timeout_s=LIMIT_S) as client,
        asyncio.TaskGroup() as tasks,
    ):
        await eventually(lambda: found.status("n1") is Status.PASSING and app.view.address)
        await client.kv.put("large", bytes(500_000))
        index = (await client.request("GET", "/v1/kv/large")).index
        params = {"index": index, "raw": ""}
        waiting = [
            tasks.create_task(client.request("GET", "/v1/kv/large", params={**params, "n": number}))
            for number in range(20)
        ]
        await eventually(lambda: app.forwarder.watches == 20)
        await client.kv.put("large", b"x" * 500_000)
        assert {each.body for each in await asyncio.gather(*waiting)} == {b"x" * 500_000}
        assert app.connections.links.dials_total == 1
        assert len(found.server._http.links) == 1
        others = [each for each in found.server._http._connections if not each.is_stream]
        assert len(others) < len(waiting)  # of the agent inside the server
        assert f"http://{found.address}" in app.connections.links


@pytest.mark.usefixtures("patient")
async def test_a_dial_stays_on_the_fast_path_of_the_server_and_leaves_no_stream(monkeypatch):
    slow = []
    async with registry() as found, linked(found.address) as (_, links, _):
        url, listener = f"http://{found.address}", found.server._http
        pass_on = connection._pass_on
        monkeypatch.setattr(
            connection, "_pass_on", lambda to, data: (slow.append(data), pass_on(to, data))
        )
        links.dial(url)
        await eventually(lambda: url in links)
        assert len(listener.links) == 1
        assert not links.streams(url)
    assert not [data for data in slow if IDENTITY_PATH.encode() in data]


@pytest.mark.usefixtures("patient")
async def test_a_server_without_links_gets_plain_connections_and_is_not_asked_each_time():
    async with (
        registry(http=HttpLimits(fast_path=False)) as found,
        linked(found.address) as (client, links, _),
    ):
        for _ in range(3):
            assert (await client.request("PUT", "/v1/kv/k", idempotent=False)).json() is True
        assert links.dials_total == 1
        assert f"http://{found.address}" not in links


@pytest.mark.usefixtures("patient")
async def test_a_dial_outlives_the_requests_that_give_up():
    async with registry() as found, linked(found.address) as (client, links, network):
        network.holds_new = True
        while not network.flows:
            with pytest.raises(RaftregError):
                await client.request("GET", LEADER, deadline_s=0.05)
        assert links.awaits_first
        network.flows[0].set()
        await eventually(lambda: f"http://{found.address}" in links)
        assert links.dials_total == 1
        assert not links.awaits_first


@pytest.mark.usefixtures("patient")
async def test_a_late_response_closes_no_link():
    async with registry() as found, linked(found.address) as (client, links, network):
        await client.request("GET", LEADER)
        network.flows[0].clear()
        with pytest.raises(RaftregError):
            await client.request("GET", LEADER, deadline_s=0.05)
        network.flows[0].set()
        await client.request("GET", LEADER)
        assert links.dials_total == 1


@pytest.mark.parametrize("response", [b"", b"HTTP/1.1 502 \r\n\r\n", b"HTTP/1.1 200 \r\n\r\n{"])
async def test_a_server_that_does_not_say_who_it_is_gets_no_request(response):
    paths = set()

    async def serve(reader, writer):
        paths.add(path := (await reader.readuntil(b"\r\n\r\n")).split()[1].decode())
        writer.write(response if path == IDENTITY_PATH else b"HTTP/1.1 404 \r\n\r\n")
        writer.close()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with linked(address) as (client, _, _):
            with pytest.raises(RaftregError) as caught:
                await client.request("PUT", "/v1/kv/k", idempotent=False, repeat_s=0)
    assert caught.value.definite
    assert paths == {LINK_PATH, IDENTITY_PATH}


async def test_a_stalled_link_is_replaced_and_no_write_is_left_in_doubt(monkeypatch):
    monkeypatch.setattr(module, "STALLED_S", 0.05)
    async with (
        registry() as found,
        linked(found.address, connect_timeout_s=0.1) as (client, links, network),
    ):
        await client.request("GET", LEADER)
        for flow in network.flows:
            flow.clear()
        before = links.dials_total
        assert (await client.request("PUT", "/v1/kv/k", idempotent=False)).json() is True
        assert links.dials_total > before


async def test_a_server_that_is_down_refuses_at_once():
    async with linked(f"127.0.0.1:{free_port()}", connect_timeout_s=LIMIT_S) as (client, _, _):
        with pytest.raises(Unreachable, match="connection refused"):
            await client.request("GET", LEADER, repeat_s=0)


@pytest.mark.usefixtures("patient")
async def test_streams_of_one_client_are_limited_like_its_connections():
    async with (
        registry(http=HttpLimits(connections_per_client_max=20)) as found,
        linked(found.address) as (_, links, _),
    ):
        url = f"http://{found.address}"
        for _ in range(20):
            await links.open(url, asyncio.Protocol)
        with pytest.raises(ConnectionRefusedError):
            await links.open(url, asyncio.Protocol)


@pytest.mark.usefixtures("patient")
async def test_only_the_kept_links_stay_open_without_a_stream(monkeypatch):
    monkeypatch.setattr(module, "UNUSED_S", 0.01)
    async with registry() as found, linked(found.address) as (client, links, _):
        url = f"http://{found.address}"
        await client.request("GET", LEADER, idempotent=False)
        for _ in range(5):
            await asyncio.sleep(0.01)
            links.tend([url])
        assert url in links
        await eventually(lambda: links.tend([]) or url not in links)


def test_a_small_fleet_never_waits_and_a_large_one_at_most_a_minute():
    assert [spread_s(hosts) for hosts in (0, 500, 1000, 10_000, 10**6)] == [0, 0, 5, 50, 60]
    pacer = DialPacer(Random(1))
    pacer.began("a", 0.0)
    pacer.links_changed(0.0)
    assert pacer.allows(0.0, is_served=True)


def test_a_large_fleet_spreads_the_dials_of_agents_that_are_served():
    rng, waiting = Random(1), []
    for _ in range(1000):
        pacer = DialPacer(rng)
        pacer.spread_s = 50
        pacer.links_changed(0.0)
        assert pacer.allows(0.0, is_served=False)
        assert pacer.allows(50.0, is_served=True)
        waiting.append(not pacer.allows(5.0, is_served=True))
    assert 850 < sum(waiting) < 950


def test_a_reserve_waits_until_the_whole_fleet_had_time_for_its_first_links():
    pacer = DialPacer(Random(1))
    pacer.spread_s = 50
    pacer.links_changed(0.0, is_first=True)
    assert not pacer.allows(50.0, is_served=True, is_reserve=True)
    assert pacer.allows(100.0, is_served=True, is_reserve=True)
    assert pacer.allows(50.0, is_served=True)  # its server hears no leader
    assert pacer.allows(0.0, is_served=False, is_reserve=True)
    pacer.links_changed(0.0)
    assert pacer.allows(50.0, is_served=True, is_reserve=True)


def test_an_agent_of_a_large_fleet_waits_for_one_server_before_it_dials_the_next():
    pacer = DialPacer(Random(1))
    pacer.spread_s = 50
    pacer.began("a", 0.0)
    assert not pacer.allows(1.0, is_served=False)
    assert pacer.allows(50.0, is_served=False)
    pacer.ended("a")  # it has failed
    assert pacer.allows(1.0, is_served=True)


@pytest.mark.usefixtures("patient")
async def test_in_a_large_fleet_no_request_dials_while_the_view_is_current():
    async with (
        registry() as one,
        registry() as other,
        linked(one.address) as (client, links, _),
    ):
        await client.request("GET", LEADER)
        links.pacer.spread_s, links.is_current = 50, lambda: True
        url = f"http://{other.address}"
        with pytest.raises(ConnectionRefusedError, match="paced"):
            await links.open(url, asyncio.Protocol)
        links.is_current = lambda: False
        assert await links.open(url, asyncio.Protocol) is not None
