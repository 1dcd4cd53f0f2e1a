"""Renewals and pings get the same responses with and without the fast path."""

import asyncio
import json
from contextlib import asynccontextmanager

import msgspec
import pytest

from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.records import Mode
from raftreg.errors import NoLeader
from raftreg.http.overload.signs import SIGN_S
from raftreg.server.expiry import renewals
from raftreg.server.expiry.early_renewals import EXTEND, Unconfirmed
from raftreg.server.expiry.routes import CONFIRMED_S
from tests.http.fastpath_server import comparable, serving
from tests.server.access_rig import MANAGEMENT, put_token, token, turn_on
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

RENEW = "PUT /v1/internal/renew"
ID_OF_B = "0b0b0b0b-0000-4000-8000-00000000000b"


def request(line, body=b"", secret="", *more):
    body = body if isinstance(body, bytes) else json.dumps(body).encode()
    fields = ["Host: a", f"X-Consul-Token: {secret}", *more, f"Content-Length: {len(body)}"]
    return "\r\n".join((f"{line} HTTP/1.1", *fields, "", "")).encode() + body


def of_agent(number):
    own = ("X-Raftreg-Agent: a", "X-Raftreg-Token-From: agent")
    return (*own, f"X-Raftreg-Request-Id: p/{number}/1")


def renewal(name, **more):
    return {"nodes": [{"name": name, "ttl_s": 3.0, **more}], "sessions": []}


async def ask(server, sent):
    """Return the response to a request, and whether the fast path gave it."""
    client = server.client()
    await client.send([sent])
    await eventually(lambda: client.transport.written)
    await client.leave()
    return bytes(client.transport.written), client.protocol._aiohttp is None


@asynccontextmanager
async def with_hosts(mode, *, fast_path=True):
    """Run a server with the hosts a and b. Give it, and the secret of a's agent."""
    async with serving(fast_path=fast_path) as server:
        for node in ({"name": "a"}, {"name": "b", "id": ID_OF_B}):
            sync = {"node": {**node, "address": "10.0.0.1"}, "full": True}
            answer, _ = await ask(server, request("PUT /v1/internal/node-sync", sync))
            assert answer.endswith(b"true"), answer
        secret = ""
        if mode is not Mode.OFF:
            await turn_on(server, mode)
            secret = await token(server, 'node_prefix "a" { policy = "write" }')
        yield server, secret


async def _answers(mode, *, fast_path, lags):
    async with with_hosts(mode, fast_path=fast_path) as (server, secret):
        server.server.context.authorizer.lags = lambda: lags
        session, _ = await ask(
            server, request("PUT /v1/session/create", {"Node": "b", "Checks": []}, MANAGEMENT)
        )
        sessions = {"sessions": [json.loads(session.partition(b"\r\n\r\n")[2])["ID"], "none"]}
        fast = [
            request(RENEW, renewal("a"), secret, *of_agent(1)),
            request(RENEW, renewal("a", digest="other"), secret, *of_agent(2)),
            request(RENEW, renewal("b"), secret, *of_agent(3)),
            request(RENEW, renewal("a2", id=ID_OF_B), secret),
            request(RENEW, renewal("a")),
            request(RENEW, sessions, secret),
            request(RENEW, sessions, MANAGEMENT),
            request(RENEW, {"sessions": ["s"] * 2001}, secret),
            request(RENEW, b"{", secret),
            request(RENEW, b"", secret),
            request("GET /v1/internal/ping?node=a", b"", secret),
            request("GET /v1/internal/ping"),
            request("GET /v1/internal/identity"),
        ]
        packed = "Content-Type: application/msgpack"
        others = [
            request(RENEW, renewal("a"), "unknown"),
            request(RENEW, renewal("a"), secret, packed),
            request(RENEW, msgspec.msgpack.encode(renewal("a")), secret, packed),
            request(f"{RENEW}ed", renewal("a"), secret),
            request("GET /v1/internal/ping?node=%61", b"", secret),
        ]
        server.clock.advance(SIGN_S)  # since the election
        answers = [await ask(server, sent) for sent in (*fast, *others)]
        assert all(is_fast == fast_path for _, is_fast in answers[: len(fast)])
        assert all(b"\r\nDate: " in answer for answer, _ in answers)
        return [comparable(answer) for answer, _ in answers]


@pytest.mark.parametrize(
    ("mode", "lags"),
    [(Mode.OFF, False), (Mode.AUDIT, False), (Mode.ENFORCE, False), (Mode.ENFORCE, True)],
)
async def test_both_ways_give_the_same_answers_and_refusals(mode, lags):
    fast = await _answers(mode, fast_path=True, lags=lags)
    assert fast == await _answers(mode, fast_path=False, lags=lags)
    assert b'{"nodes":{"a":"sync"}' in fast[0]
    assert fast[2].startswith(b"HTTP/1.1 403") == (mode is Mode.ENFORCE)
    assert (b"id_taken" in fast[3]) == (mode is Mode.ENFORCE)


async def test_a_server_that_lags_renews_only_by_confirmed_tables():
    async with with_hosts(Mode.ENFORCE) as (server, secret):
        accessor = await put_token(server, "gone", [])
        replica = server.server.context.replica
        server.server.context.authorizer.lags = lambda: True

        async def no_leader(_):
            raise NoLeader

        async def learns_of_deletion(_):
            await server.server.write(AclTokenDelete(accessors=(accessor,)))

        replica.read_index = no_leader
        answer, _ = await ask(server, request(RENEW, renewal("a"), secret))
        assert b"X-Raftreg-Error: no_leader" in answer
        replica.read_index = learns_of_deletion
        answer, is_fast = await ask(server, request(RENEW, renewal("a"), "gone"))
        assert (answer.endswith(b"ACL not found"), is_fast) == (True, True)


async def test_a_slow_confirmation_delays_the_response_but_not_the_lease():
    async with with_hosts(Mode.ENFORCE) as (server, secret), asyncio.TaskGroup() as tasks:
        confirmed, heard_s = asyncio.Event(), server.server.expiry.leases._heard_s
        server.server.context.authorizer.lags = lambda: True
        server.server.context.replica.read_index = lambda *_: confirmed.wait()
        server.clock.advance(1)
        answer = tasks.create_task(ask(server, request(RENEW, renewal("a"), secret)))
        await eventually(lambda: heard_s.get("a") == server.clock.monotonic())
        assert not answer.done()
        confirmed.set()
        assert (await answer)[0].startswith(b"HTTP/1.1 200")


async def test_the_leader_checks_unconfirmed_renewals_by_its_own_tables():
    async with with_hosts(Mode.ENFORCE) as (server, secret):
        accessor = server.server.context.authorizer.principals.find(secret, 0).accessor
        request = Unconfirmed(tuple((renewals.NodeRenewal(name), accessor) for name in "ab"))

        async def extended():
            server.clock.advance(1)
            await server.server.context.leader.send(EXTEND, request)
            heard_s = server.server.expiry.leases._heard_s
            return [name for name in "ab" if heard_s.get(name) == server.clock.monotonic()]

        assert await extended() == ["a"]
        await server.server.write(AclTokenDelete(accessors=(accessor,)))
        assert await extended() == []


async def test_a_busy_server_renews_by_tables_that_were_confirmed_lately(monkeypatch):
    monkeypatch.setattr(renewals, "BUSY_PER_S", 0)
    async with with_hosts(Mode.ENFORCE) as (server, secret):
        context = server.server.context
        server.server.context.authorizer.lags = lambda: True
        await ask(server, request(RENEW, renewal("a"), secret))
        rounds, read_index = [], context.replica.read_index

        async def counted(*args):
            rounds.append(args)
            return await read_index(*args)

        async def rounds_of_a_renewal():
            rounds.clear()
            answer, _ = await ask(server, request(RENEW, renewal("a"), secret))
            assert answer.startswith(b"HTTP/1.1 200")
            return len(rounds)

        context.replica.read_index = counted
        assert await rounds_of_a_renewal() == 1  # that of the leader for the lease
        server.clock.advance(CONFIRMED_S)
        assert await rounds_of_a_renewal() == 2


async def test_request_ids_share_a_cached_block_and_still_find_repeated_writes():
    async with with_hosts(Mode.OFF) as (server, _):
        counts = set()
        for number in range(1, 20):
            await ask(server, request(RENEW, renewal("a"), "", *of_agent(number)))
            counts.add(sum(len(cache.known) for cache in server.listener._heads.values()))
        assert max(counts) - min(counts) <= 1
        for value in (b"1", b"2", b"3"):
            await ask(server, request("PUT /v1/kv/k", value, "", *of_agent(50)))
        answer, is_fast = await ask(server, request("GET /v1/kv/k?raw", b"", "", *of_agent(51)))
        assert (answer.endswith(b"\r\n\r\n1"), is_fast) == (True, True)


async def test_a_request_id_hides_no_other_field():
    async with with_hosts(Mode.OFF) as (server, _):
        for _ in range(2):
            await ask(server, request(RENEW, renewal("a"), "", "X-Raftreg-Request-Id: p/1/1"))
        sent = request(RENEW, renewal("a"), "", "X-Raftreg-Request-Id: p\nContent-Length: 0")
        answer, is_fast = await ask(server, sent)
        assert (b" 400 " in answer, is_fast) == (True, False)


async def test_an_overloaded_server_refuses_pings_and_coordinates_of_agents():
    async with with_hosts(Mode.OFF) as (server, _):
        server.server.context.overload.report("its event loop is late")
        for line in ("GET /v1/internal/ping?node=a", "PUT /v1/coordinate/update"):
            answer, is_fast = await ask(server, request(line, b"", "", *of_agent(1)))
            assert (answer[:12], is_fast) == (b"HTTP/1.1 429", True)
            assert b"Retry-After: 1\r\nX-Raftreg-Error: not_proposed" in answer
            assert b"its event loop is late" in answer
        for line, status in (("PUT /v1/coordinate/update", b" 400 "), (RENEW, b" 200 ")):
            answer, _ = await ask(server, request(line, renewal("a")))
            assert status in answer
