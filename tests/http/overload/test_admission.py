"""A server under more load than it can carry: requests wait, and are then refused."""

import asyncio

import pytest
from structlog.testing import capture_logs

from raftreg.http.overload import admission
from raftreg.listening.turns import StepQueue
from raftreg.runtime.clock import ManualClock
from raftreg.schema.servers import IDENTITY_PATH
from raftreg.server import writes
from tests.http.fastpath_server import serving
from tests.server.fastpath.test_renewals import RENEW, renewal, request
from tests.support.waiting import eventually

FAST = request("GET /v1/kv/a?stale")
FRAMEWORK = request("GET /v1/kv/a?stale&keys")
TURNS_MAX = 10_000
FAILURE = request(
    "PUT /v1/internal/node-sync?failure=1",
    {"type": "node-sync", "node": {"name": "n1", "address": "10.0.0.1"}},
)


class Load:
    """Clients of a server on which each response of some routes takes `cost_s`."""

    def __init__(self, server, cost_s, routes=("/v1/kv/{key}",)):
        self.server = server
        self.longest_turn_s = 0.0
        observe = server.server.context.meter.observe

        def slowly(route, *rest):
            server.clock.advance(cost_s if route in routes else 0)
            observe(route, *rest)

        server.server.context.meter.observe = slowly

    def send(self, sent, count=1):
        """Send a request on each of some new connections, all in one turn of the loop."""
        clients = [self.server.client() for _ in range(count)]
        for client in clients:
            client.protocol.data_received(sent)
        return clients

    async def answers(self, clients):
        """Return the status of each client's response."""
        for _ in range(TURNS_MAX):
            if all(client.transport.written for client in clients):
                break
            before_s = self.server.clock.monotonic()
            await asyncio.sleep(0)
            turn_s = self.server.clock.monotonic() - before_s
            self.longest_turn_s = max(self.longest_turn_s, turn_s)
        return [int(client.transport.written[9:12]) for client in clients]


@pytest.mark.parametrize("sent", [FAST, FRAMEWORK, request("GET /v1/kv/a")])
async def test_overload_is_refused_while_renewals_and_status_get_through(sent):
    async with serving(fast_path=True) as server:
        load = Load(server, 0.02)
        with capture_logs() as lines:
            clients = []
            for _ in range(150):
                clients += load.send(sent, 5)
                await asyncio.sleep(0)
            vital = load.send(request(RENEW, renewal("a"))) + load.send(
                request("GET /v1/status/leader")
            )
            assert await load.answers(vital + load.send(FAILURE)) == [200, 200, 200]
            assert sum(not client.transport.written for client in clients) > 100
            statuses = await load.answers(clients)
        assert set(statuses) == {404, 429}
        assert load.longest_turn_s < 0.1
        assert [line["event"] for line in lines].count("requests_refused") == 1
        counted = server.server.context.meter._counts[admission.ROUTE, "GET"].by_status
        assert counted == {429: statuses.count(429)}
        refused = clients[statuses.index(429)]
        assert b"Retry-After: 1\r\nX-Raftreg-Error: not_proposed\r\n" in refused.transport.written
        assert admission.REASON.encode() in refused.transport.written
        refused.transport.written.clear()
        assert (await refused.send([sent])).startswith(b"HTTP/1.1 404")


@pytest.mark.parametrize("fields", [b"", b"Connection: close\r\n"], ids=["now", "agent of 0.5"])
async def test_the_question_that_ends_a_dial_is_not_refused(fields):
    """The agent would close its new link, and the server would pay for another handshake."""
    question = request(f"GET {IDENTITY_PATH}").replace(b"\r\n", b"\r\n" + fields, 1)
    async with serving(fast_path=True) as server:
        load, dials, others = Load(server, 0.02, ("/v1/kv/{key}", IDENTITY_PATH)), [], []
        for _ in range(150):
            others += load.send(FAST, 5)
            dials += load.send(question, 5)
            await asyncio.sleep(0)
        assert set(await load.answers(dials)) == {200}
        assert 429 in await load.answers(others)


@pytest.mark.parametrize("sent", [FAST, FRAMEWORK])
async def test_a_closed_loop_of_64_clients_is_never_refused(sent):
    async with serving(fast_path=True) as server:
        clients, answered = Load(server, 0.05).send(sent, 64), 0
        while answered < 300:
            await asyncio.sleep(0)
            for client in (each for each in clients if each.transport.written):
                assert client.transport.written.startswith(b"HTTP/1.1 404")
                client.transport.written.clear()
                client.protocol.data_received(sent)
                answered += 1


async def test_neither_a_burst_nor_a_pause_is_refused():
    async with serving(fast_path=True) as server:
        load = Load(server, 0.001)
        clients = load.send(FAST, 1500)
        server.clock.advance(60)
        assert set(await load.answers(clients)) == {404}


async def test_queries_that_wake_together_do_not_hold_the_loop():
    async with serving(fast_path=True) as server:
        load = Load(server, 0.0)
        put = request("PUT /v1/kv/a", b"1")
        await load.answers(load.send(put))
        line = f"GET /v1/kv/a?index={server.machine.state.index}"
        clients = load.send(request(line), 100) + load.send(request(f"{line}&recurse"), 100)
        await eventually(lambda: server.server.context.reads.hub.count == 200)
        load = Load(server, 0.003)
        load.send(request("PUT /v1/kv/a", b"2"))
        assert set(await load.answers(clients)) == {200}
        assert load.longest_turn_s < 0.06


@pytest.fixture
async def refusing(monkeypatch):
    """Return a function that lets a server refuse the next request of a new client."""
    monkeypatch.setattr(admission, "WAITING_MAX", 0)
    async with serving(fast_path=True) as server:
        await server.client().send([FAST])

        async def refuse(sent):
            client = server.client()
            server.listener.admission.until_s = 0.0
            server.listener.admission._has_turned = False
            client.protocol.data_received(sent)
            server.listener.admission._has_turned = True
            assert (await client.send([])).startswith(b"HTTP/1.1 429")
            assert server.server.context.overload.reason == admission.REASON
            return client

        yield refuse


async def test_the_body_of_a_refused_request_is_never_read_as_a_request(refusing):
    client = await refusing(request("PUT /v1/kv/a", FAST * 2)[: -len(FAST)])
    assert (await client.send([FAST])).count(b"HTTP/1.1 ") == 1
    assert b"HTTP/1.1 404" in await client.send([FAST])
    assert (await client.send([request("PUT /v1/kv/a?flags=1", b"1")])).endswith(b"true")


async def test_a_refusal_has_no_body_for_head_and_closes_if_the_end_is_unknown(refusing):
    client = await refusing(request("HEAD /v1/kv/a"))
    assert client.transport.written.endswith(b"\r\n\r\n")
    assert not client.transport.closed
    client = await refusing(
        b"PUT /v1/kv/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
    )
    assert b"Connection: close" in client.transport.written
    assert client.transport.closed


async def test_a_server_that_stops_refuses_the_requests_that_wait():
    async with serving(fast_path=True) as server:
        clients = Load(server, 0.02).send(FAST, 100)
    assert {bytes(client.transport.written[9:12]) for client in clients} == {b"404", b"429"}


@pytest.mark.parametrize("burst_s", [0.0, 1e9])
async def test_writes_that_the_log_does_not_take_are_refused_after_a_burst(monkeypatch, burst_s):
    monkeypatch.setattr(writes, "BURST_S", burst_s)
    monkeypatch.setattr(writes, "ENTRIES_MAX", 0.1)
    async with serving(fast_path=True) as server:
        replica, may_commit = server.server.context.replica, asyncio.Event()
        propose = replica.propose

        async def slowly(*arguments, **options):
            await may_commit.wait()
            return await propose(*arguments, **options)

        replica.propose = slowly
        load = Load(server, 0.0)
        first = load.send(request("PUT /v1/kv/a", b"1"), admission.WAITING_KEPT + 1)
        await first[0].settle(20)
        last = [load.send(request(f"PUT /v1/kv/a{query}"))[0] for query in ("", "?flags=1")]
        first += load.send(FAILURE)
        await first[0].settle(20)
        may_commit.set()
        assert set(await load.answers(first)) == {200}
        assert await load.answers(last) == [200 if burst_s else 429] * 2
        assert all((b"Retry-After: 1" in each.transport.written) != bool(burst_s) for each in last)
        assert await load.answers(load.send(request("PUT /v1/kv/a"))) == [200]


async def test_paced_work_can_be_cancelled_while_it_waits_for_time():
    clock, ended = ManualClock(), []
    steps = StepQueue(clock.monotonic)

    async def work(number):
        try:
            await asyncio.sleep(0)
            clock.advance(1)
            return number
        finally:
            ended.append(number)

    async def run(number):
        return await steps.paced(work(number))

    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(run(number)) for number in range(5)]
        for _ in range(2):
            await asyncio.sleep(0)
        assert len(steps) >= 3
        tasks[3].cancel()
    assert tasks.pop(3).cancelled()
    assert [task.result() for task in tasks] == [0, 1, 2, 4]
    assert (sorted(ended), len(steps)) == ([0, 1, 2, 3, 4], 0)


async def test_a_readiness_probe_is_not_refused_among_urgent_requests(monkeypatch):
    monkeypatch.setattr(admission, "WAITING_KEPT", 0)
    monkeypatch.setattr(admission, "BURST_S", 0.0)
    monkeypatch.setattr(admission, "WAIT_S", 0.0)
    async with serving(fast_path=True) as server:
        load = Load(server, 0.02)
        load.send(FAST, 20)
        urgent = load.send(request("GET /v1/status/leader"))
        assert await load.answers(urgent + load.send(request("GET /v1/status/ready"))) == [429, 200]
