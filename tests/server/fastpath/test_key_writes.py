"""Writes of keys and transactions have the same effects with and without the fast path."""

import asyncio
import gzip
import json
from base64 import b64encode

import pytest

from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.records import Mode
from raftreg.core.commands import KVOp, KVVerb, Register, SessionCreate
from raftreg.core.sessions import permits
from raftreg.errors import NoLeader
from raftreg.http.fastpath import router
from raftreg.http.overload.signs import SIGN_S
from raftreg.model import Node, Session
from raftreg.server.kv.operations import DELAYED_PERMIT_PAUSE_S
from tests.http.fastpath_server import comparable, serving
from tests.server.access_rig import MANAGEMENT, put_policy, token, turn_on
from tests.server.fastpath.test_renewals import ask, request

pytestmark = pytest.mark.usefixtures("virtual_time")

TXN = "PUT /v1/txn"
RULES = 'key_prefix "a" { policy = "write" } key "r" { policy = "read" }'
SESSION = "0b0b0b0b-0000-4000-8000-00000000000b"
MODES = [Mode.OFF, Mode.AUDIT, Mode.ENFORCE]


def op(verb, key, value=b"", **more):
    return {"KV": {"Verb": verb, "Key": key, "Value": b64encode(value).decode(), **more}}


def numbered(number):
    return f"X-Raftreg-Request-Id: p/{number}/1"


#: Each is the request line, the body, and further header fields.
FAST = [
    ("PUT /v1/kv/a?cas=0", b"1"),
    ("PUT /v1/kv/a?cas=0", b"2"),
    ("PUT /v1/kv/a?cas=99999&flags=3", b"2"),
    ("PUT /v1/kv/a1?flags=18446744073709551615&ttl=1h&dc=dc1", b"3", "X-Forwarded-For: 10.0.0.9"),
    ("PUT /v1/kv/a1?renew", b""),
    ("PUT /v1/kv/a1?renew&ttl=2h", b""),
    ("PUT /v1/kv/a1?renew&cas=1", b""),
    ("PUT /v1/kv/a?renew", b""),  # it has no TTL
    (f"PUT /v1/kv/a2?acquire={SESSION}", b"4"),
    ("PUT /v1/kv/a2?acquire=unknown", b""),
    ("PUT /v1/kv/a2?acquire", b""),
    ("PUT /v1/kv/a2?release=unknown", b""),
    (f"PUT /v1/kv/a2?release={SESSION}&flags=1", b"5"),
    ("PUT /v1/kv/a3?cas=0", b"6", numbered(1)),
    ("PUT /v1/kv/a3?cas=0", b"7", numbered(1)),
    ("PUT /v1/kv/a3?cas=0", b"8", "X-Raftreg-Request-Id: wrong"),
    ("DELETE /v1/kv/a3?cas=1", b""),
    ("DELETE /v1/kv/a3", b"", numbered(2)),
    ("DELETE /v1/kv/a3?cas=1", b""),
    (TXN, [op("set", "a4", b"x", Flags=2, TTL="1h"), op("lock", "a5", Session=SESSION)]),
    (TXN, [op("check-not-exists", "r"), op("delete", "a4"), op("cas", "aé", b"y", Index=0)]),
    (f"{TXN}?dc=dc1", [op("set", "a6"), op("check-index", "a", Index=1), op("renew", "a7")]),
    (TXN, [op("set", f"a8/{number}") for number in range(30)], "Accept-Encoding: gzip"),
    (TXN, [op("cas", "a9")], numbered(3)),
    (TXN, [op("cas", "a9")], numbered(3)),
    ("PUT /v1/kv/a9?flags=1", b"", numbered(3)),  # the id of another kind of request
    (TXN, [op("set", "a9")], numbered(1)),
]
LEFT = [
    ("PUT /v1/kv/a?cas=x", b""),
    ("PUT /v1/kv/a?cas=1&acquire=s", b""),
    ("PUT /v1/kv/a?ttl=1ms", b""),
    ("PUT /v1/kv/a1?renew", b"value"),
    ("PUT /v1/kv/a1?renew&cas=0", b""),
    ("PUT /v1/kv/a?cas=0&dc=dc2", b""),
    ("PUT /v1/kv/raftreg/rollouts/web?cas=0", b""),
    ("DELETE /v1/kv/raftreg/rollouts/web", b""),
    ("DELETE /v1/kv/", b""),
    ("DELETE /v1/kv/a?cas=-1", b""),
    ("DELETE /v1/kv/a", b"a body"),
    ("PUT /v1/kv/a?cas=1&cas=2", b""),
    ("DELETE /v1/kv/a8/1?recurse", b""),
    (TXN, []),
    (TXN, b"["),
    (TXN, [op("set", "")]),
    (TXN, [op("set", "raftreg/rollouts/web")]),
    (TXN, [op("put", "a")]),
    (TXN, [op("set", "a", TTL="1ms")]),
    (TXN, [op("set", "a")] * 129),
    (TXN, [op("set", "a", bytes(8000))]),
    (TXN, [op("check-not-exists", "r")]),
    (TXN, [op("set", "a"), op("get", "a1")]),
    (TXN, [op("delete-tree", "a8/2")]),
    (TXN, [{"kv": {"verb": "set", "key": "a"}}]),
    (f"{TXN}?stale", [op("set", "a")]),
    (f"{TXN}?pretty", [op("set", "a")]),
    (f"{TXN}s", [op("set", "a")]),
]
FORBIDDEN = [
    ("PUT /v1/kv/r?flags=1", b""),
    ("DELETE /v1/kv/r", b""),
    (TXN, [op("set", "a"), op("set", "r")]),
    (TXN, [op("set", "a"), op("check-not-exists", "hidden")]),
]


async def _effects(mode, *, fast_path):
    """Return responses, log entries with their actors, counts of requests, and denials."""
    async with serving(fast_path=fast_path, body_bytes_max=8192) as server:
        await ask(server, request("GET /v1/kv/a"))  # the leader's first upkeep would end audit mode
        await server.server.write(Register(node=Node(name="n", address="10.0.0.1")))
        await server.server.write(
            SessionCreate(session=Session(id=SESSION, node="n", node_checks=()))
        )
        secret, commands = "", []
        if mode is not Mode.OFF:
            await turn_on(server, mode)
            secret = await token(server, RULES)
        server.clock.advance(SIGN_S)  # since the election
        server.machine.on_apply = lambda _index, command, _replaced: commands.append(command)
        answers = []
        for requests, is_fast in ((FAST, True), (LEFT, False), (FORBIDDEN, mode is Mode.OFF)):
            for line, body, *fields in requests:
                answer, was_fast = await ask(server, request(line, body, secret, *fields))
                assert was_fast == (is_fast and fast_path), (line, body)
                answers.append(comparable(answer))
        counts = {
            tuple(sample.labels.items()): sample.value
            for family in server.server.context.meter.collect()
            for sample in family.samples
            if "code" in sample.labels
        }
        return (
            answers,
            commands,
            counts,
            sorted(server.server.context.authorizer.denials.all(), key=repr),
        )


@pytest.mark.parametrize("mode", MODES)
async def test_both_paths_give_the_same_answers_log_entries_counts_and_denials(mode):
    answers, commands, counts, denials = await _effects(mode, fast_path=True)
    assert (answers, commands, counts, denials) == await _effects(mode, fast_path=False)
    bodies = [answer.partition(b"\r\n\r\n")[2] for answer in answers]
    assert [bodies[at] for at in (0, 1, 8, 12, 14)] == [b"true", b"false", *[b"true"] * 3]
    assert b"X-Consul-Index" not in answers[4]
    assert json.loads(bodies[19])["Results"][1]["KV"]["Session"] == SESSION
    assert answers[21].startswith(b"HTTP/1.1 409")
    assert len(json.loads(gzip.decompress(bodies[22]))["Results"]) == 30
    assert [b"Permission denied" in body for body in bodies[-4:]] == [mode is Mode.ENFORCE] * 4
    assert all((commands, counts))
    assert bool(denials) == (mode is not Mode.OFF)


@pytest.mark.parametrize(
    ("line", "body"),
    [("PUT /v1/kv/a?cas=1", b""), ("DELETE /v1/kv/a", b""), (TXN, [op("set", "a")])],
)
async def test_a_server_that_may_lag_judges_a_write_by_confirmed_tables(line, body):
    async def answers(*, fast_path):
        async with serving(fast_path=fast_path) as server:
            await turn_on(server)
            await server.server.write(KVOp(verb=KVVerb.SET, key="a", value=b"kept"))
            accessor = server.server.context.authorizer.principals.find(
                await token(server, ""), 0
            ).accessor
            server.server.context.authorizer.lags = lambda: True

            async def no_leader(_):
                raise NoLeader

            async def loses_right(_):
                await put_policy(server, "")

            async def is_deleted(_):
                await server.server.write(AclTokenDelete(accessors=(accessor,)))

            found = []
            for confirm in (no_leader, loses_right, is_deleted):
                secret = await token(server, RULES)
                server.server.context.replica.read_index = confirm
                answer, is_fast = await ask(server, request(line, body, secret))
                assert is_fast == fast_path
                found.append(comparable(answer))
            assert server.machine.state.kv.rows["a"].value == b"kept"
            return found

    fast = await answers(fast_path=True)
    assert fast == await answers(fast_path=False)
    for text, answer in zip((b"no_leader", b"Permission denied", b"not found"), fast, strict=True):
        assert text in answer


@pytest.mark.parametrize("fast_path", [True, False])
async def test_a_repeated_id_returns_no_row_that_is_hidden_by_now(fast_path):
    async with serving(fast_path=fast_path) as server:
        await turn_on(server)
        secret = await token(server, RULES)
        await ask(server, request("PUT /v1/kv/r", b"secret", MANAGEMENT))
        first, _ = await ask(
            server, request(TXN, [op("set", "a"), op("get", "r")], secret, numbered(1))
        )
        await put_policy(server, 'key "a" { policy = "write" }')
        second, is_fast = await ask(server, request(TXN, [op("set", "a")], secret, numbered(1)))
        assert is_fast == fast_path
        assert (b'"Key":"r"' in first, b'"Key":"r"' in second) == (True, False)
        assert b"Filtered-By-ACLs" in second


@pytest.mark.parametrize("fast_path", [True, False])
async def test_the_refusal_of_a_delayed_permit_waits(fast_path, monkeypatch):
    monkeypatch.setattr(permits, "takes_delayed", lambda *_: True)
    async with serving(fast_path=fast_path) as server:
        client = server.client()
        await client.send([request("PUT /v1/kv/s/.lock?cas=0")])
        await asyncio.sleep(DELAYED_PERMIT_PAUSE_S / 2)
        assert not client.transport.written
        await asyncio.sleep(DELAYED_PERMIT_PAUSE_S)
        assert client.transport.written.endswith(b"false")
        await client.leave()


async def test_a_check_and_set_caches_its_header_fields_but_not_its_line(monkeypatch):
    parsed, parse = [], router.read_fields
    monkeypatch.setattr(router, "read_fields", lambda *given: parsed.append(1) or parse(*given))
    async with serving(fast_path=True) as server:
        for number in range(1, 6):
            sent = request(f"PUT /v1/kv/a?cas={number}", b"", "", numbered(number))
            assert (await ask(server, sent))[1]
        assert not len(server.listener.router.lines)
        assert len(parsed) <= 2
