"""One program floods its agent, and the others of the host are served."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import Mock

import pytest
from aiohttp import web

from raftreg.config import HttpLimits
from raftreg.http.fastpath.connection import KEPT_S
from raftreg.http.fastpath.listener import HttpListener
from raftreg.http.fastpath.router import FastEndpoint, FastRouter
from raftreg.http.link import Link
from raftreg.http.metrics.meter import HttpMeter
from raftreg.http.overload.signs import Overloaded
from raftreg.problems.thresholds import LASTING_S
from raftreg.problems.work import watch_work
from raftreg.runtime.clock import ManualClock
from raftreg.server.writes import Writes
from raftreg_agent.fastpath import admission
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.http.fastpath_server import Client

pytestmark = pytest.mark.usefixtures("virtual_time")

LOOKUP = "GET /v1/health/service/web"
WATCH = "GET /v1/kv/k{n}?index=5"
TURNS_MAX = 5000


def status(client):
    return int(client.transport.written[9:12] or 0)


class Host:
    """A listener whose responses take `cost_s` each. Requests for keys wait for `changed`."""

    def __init__(self, limits):
        self.clock, self.cost_s, self.changed = ManualClock(), 0.004, asyncio.Event()
        self.held, self.longest_turn_s, self.clients = 0, 0.0, []
        now = self.clock.monotonic
        self.admission = admission.AgentAdmission(now, HttpMeter(now), lambda: 0)
        app = web.Application()
        app.router.add_route("*", "/{tail:.*}", self._handle)
        router = FastRouter([FastEndpoint(b"GET", b"/v1/health/", lambda *_: self)])
        self.listener = HttpListener(
            app, router, now, 75, settings=limits, admission=self.admission
        )

    def serve(self, caller):
        """Answer a lookup on the fast path."""
        self.clock.advance(self.cost_s)
        caller.reply(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        return True

    async def _handle(self, request):
        self.held += 1
        try:
            if request.path.startswith("/v1/kv/"):
                await self.changed.wait()
        finally:
            self.held -= 1
            self.clock.advance(self.cost_s)
        return web.Response()

    def send(self, line, count=1, field="", times=1):
        """Send a request `times` on each of `count` new connections, and return these."""
        clients = [Client(self.listener.protocol) for _ in range(count)]
        field = field and f"{field}\r\n"
        for n, client in enumerate(clients):
            sent = f"{line.format(n=n)} HTTP/1.1\r\nHost: a\r\n{field}\r\n"
            client.protocol.data_received(sent.encode() * times)
        self.clients += clients
        return clients

    async def until(self, condition):
        """Return the time on the clock until a condition holds."""
        began_s = self.clock.monotonic()
        for _ in range(TURNS_MAX):
            before_s = self.clock.monotonic()
            if condition():
                return before_s - began_s
            await asyncio.sleep(0)
            self.longest_turn_s = max(self.longest_turn_s, self.clock.monotonic() - before_s)
        raise AssertionError("it did not happen")

    async def wait_s(self, line, **more):
        """Return the time on the clock that a request takes."""
        (client,) = self.send(line, **more)
        return await self.until(lambda: status(client) == 200)


@asynccontextmanager
async def listening(**limits):
    host = Host(HttpLimits(**limits))
    await host.listener.setup()
    await host.listener.listen("127.0.0.1", -1)
    try:
        yield host
    finally:
        for client in host.clients:
            client.transport.close()
        await host.listener.stop()


@pytest.mark.parametrize(
    ("flood", "times", "neighbour", "field"),
    [
        ("GET /v1/catalog/node/n{n}", 1, LOOKUP, ""),
        ("GET /unknown{n}", 20, "PUT /v1/session/renew/s", ""),
        ("GET /v1/health/service/other", 20, "GET /v1/health/service/new", ""),
        ("GET /v1/health/service/s{n}", 1, LOOKUP, ""),
        ("GET /v1/health/service/s{n}", 1, "GET /v1/health/service/new", "User-Agent: b"),
        ("PUT /v1/agent/check/pass/a", 1, "PUT /v1/agent/check/pass/b", ""),
    ],
)
async def test_a_neighbour_does_not_wait_behind_a_flood(flood, times, neighbour, field):
    async with listening() as host:
        await host.wait_s(LOOKUP)
        host.send(flood, 400, times=times)
        assert await host.wait_s(neighbour, field=field) < 0.6
        assert host.longest_turn_s < 0.05


async def test_a_connection_that_sends_again_after_a_long_wait_lets_others_pass():
    async with listening() as host:
        await host.wait_s(LOOKUP)
        clients = host.send(LOOKUP, 400, times=50)
        await host.until(lambda: all(map(status, clients)))
        assert await host.wait_s(LOOKUP) < 0.6


@pytest.mark.parametrize("leaves", [False, True])
async def test_watches_that_wake_or_leave_together_take_turns_with_others(leaves):
    async with listening() as host:
        host.cost_s = 0.02  # more than a window
        clients = host.send(WATCH, 200)
        await host.until(lambda: host.held == 200)
        for client in clients if leaves else ():
            client.transport.close()
        host.changed.set()
        await host.until(lambda: host.held < 200)
        assert await host.wait_s("PUT /v1/session/renew/s") < 0.3
        await host.until(lambda: not host.held)
        assert host.longest_turn_s < 0.1


async def test_stalled_uploads_are_few_and_make_room():
    async with listening() as host:
        host.send(LOOKUP, 5)
        host.send("PUT /v1/kv/k", 20, "Content-Length: 500000")
        for rounds in (1, 2):
            await asyncio.sleep(0.05)
            assert host.held == rounds * admission.RUNNING_MIN
            host.clock.advance(admission.RUNNING_S)


async def test_lasting_overload_is_refused_and_named():
    async with listening() as host:
        host.cost_s, problems = 0.1, watch_work(host.clock.monotonic)
        clients = host.send(LOOKUP, 400)
        await host.until(lambda: status(clients[30]))
        for _ in range(3):
            assert not list(problems())
            host.admission.look()
            host.clock.advance(LASTING_S)
        (problem,) = problems()
        assert (problem.code, "/v1/health" in problem.fact) == ("agent_overloaded", True)
        await host.until(lambda: all(map(status, clients)))
        assert set(map(status, clients)) == {200, 429}
        assert b"This agent is overloaded" in clients[200].transport.written
        host.admission.look()
        assert not list(problems())


async def test_the_connection_that_was_idle_longest_makes_room():
    async with listening(connections_max=3) as host:
        clients = host.send(WATCH) + host.send(LOOKUP, 2)
        await host.until(lambda: host.held)
        host.clock.advance(KEPT_S)
        await host.wait_s(LOOKUP)
        assert [client.transport.closed for client in clients] == [False, True, False]


async def test_blocking_queries_leave_the_last_connections_to_others():
    async with listening(connections_max=32) as host:
        clients = host.send(WATCH, 32)
        await host.until(lambda: host.held == 30)
        assert [(status(it), it.transport.closed) for it in clients[30:]] == [(429, True)] * 2
        await host.wait_s(LOOKUP)


@pytest.mark.parametrize("silent", [0, 4])
@pytest.mark.parametrize("query", ["", "&index=1"])
async def test_leaked_watches_make_room_for_other_programs(query, silent):
    def send(line, program):
        client = Client(app._http.protocol)
        sent = f"{line} HTTP/1.1\r\nHost: a\r\nUser-Agent: {program}\r\n\r\n"
        client.protocol.data_received(sent.encode())
        return client

    http = HttpLimits(connections_max=32)
    async with registry() as found, running(agent_of(found, http=http)) as app:
        await app.view.ready.wait()
        watch = f"GET /v1/kv/k?index={found.machine.state.index}"
        clients = [send(watch, name) for name in ["good"] + ["leaks"] * 29]
        await asyncio.sleep(1)
        clients += [Client(app._http.protocol) for _ in range(silent)]
        neighbour = send(f"GET /v1/kv/other?wait=10ms{query}", "good")
        await asyncio.sleep(1)
        assert (status(neighbour), status(clients[0])) == (404, 0)
        for client in (*clients, neighbour):
            client.transport.close()


@pytest.mark.parametrize("burst", ["PUT /v1/txn", "PUT /v1/kv/k", "PUT /v1/txn?pretty"])
async def test_an_agent_forwards_a_burst_in_turns_with_a_lookup(burst):
    async with registry() as found, running(agent_of(found)) as app:
        await app.view.ready.wait()
        clients = [Client(app._http.protocol) for _ in range(301)]
        for client, line in zip(clients, [burst] * 300 + [LOOKUP], strict=True):
            body = "" if line == LOOKUP else "[]"
            sent = f"{line} HTTP/1.1\r\nHost: a\r\nContent-Length: {len(body)}\r\n\r\n{body}"
            client.protocol.data_received(sent.encode())
        for _ in range(TURNS_MAX):
            if status(clients[-1]):
                break
            await asyncio.sleep(0)
        assert (status(clients[-1]), status(clients[-2])) == (200, 0)
        await asyncio.sleep(1)
        assert set(map(status, clients)) == {200}


@pytest.mark.parametrize("refused", ["stream", "request"])
async def test_a_server_that_has_no_room_is_not_reported_as_no_leader(
    session, monkeypatch, refused
):
    async with registry() as found, running(agent_of(found)) as app:
        await app.view.ready.wait()
        if refused == "stream":
            monkeypatch.setattr(Link, "open", Mock(side_effect=ConnectionRefusedError))
        else:
            monkeypatch.setattr(Writes, "propose", Mock(side_effect=Overloaded("planted")))
        async with session.put(f"http://{app.http_address}/v1/kv/k") as answer:
            assert (answer.status, answer.headers["Retry-After"]) == (429, "1")
            assert (await answer.text()).count("is overloaded") == 1
