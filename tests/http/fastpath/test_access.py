"""Whoever asked before, the fast path shows a caller exactly what aiohttp shows."""

import asyncio
from typing import NamedTuple
from uuid import UUID, uuid5

from hypothesis import example, given, note, settings
from hypothesis import strategies as st

from raftreg.core.access.commands import (
    AclConfigure,
    AclPolicyDelete,
    AclPolicySet,
    AclTokenDelete,
    AclTokenSet,
)
from raftreg.core.access.records import AclPolicy, AclSettings, AclToken, Grants, Mode, hash_secret
from raftreg.core.access.table import AclTable
from raftreg.core.commands import Command
from raftreg.http.access.authorizer import Authorizer
from raftreg.http.access.permissions import UNCHECKED
from raftreg.http.fastpath.access import FastAuthorizer, SentToken
from tests.http.fastpath_server import QUIET_TURNS, Client, FastpathServer, comparable, serving
from tests.support.properties import examples

_IDS = UUID(int=3)
SECRETS = [str(uuid5(_IDS, f"secret {number}")) for number in range(3)]
POLICIES = [str(uuid5(_IDS, f"policy {number}")) for number in range(3)]
TARGETS = (
    "kv/a",
    "kv/a?raw",
    "kv/b?stale",
    "health/service/web",
    "health/service/web?passing&stale",
    "health/service/WEB?cached",
    "catalog/service/web",
    "catalog/service/db?cached",
)
RULES = (
    "",
    'key "a" { policy = "read" }',
    'key_prefix "" { policy = "write" } service_prefix "" { policy = "read" }',
    'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }',
    'service "web" { policy = "read" } node_prefix "" { policy = "read" } '
    'key "b" { policy = "read" }',
    'service "web" { policy = "read" } node "n1" { policy = "read" }',
    'service "db" { policy = "deny" } node_prefix "n" { policy = "write" }',
)


class Read(NamedTuple):
    """A request by a caller; `waits` makes it a blocking query."""

    field: str
    target: str
    waits: bool = False


class Write(NamedTuple):
    """A PUT of a key by a caller."""

    field: str
    key: str


class Register(NamedTuple):
    """An instance is registered, or changes."""

    node: str
    service: str
    port: int


class SetPolicy(NamedTuple):
    """A policy gets other rules, or none: it is deleted."""

    number: int
    rules: str | None


class SetToken(NamedTuple):
    """A token is made anew, or deleted if `policies` is None."""

    number: int
    policies: tuple[int, ...] | None
    life_s: int


class SetMode(NamedTuple):
    """The mode of access control changes."""

    mode: Mode


class Wait(NamedTuple):
    """Time passes."""

    seconds: int


Step = Read | Write | Register | SetPolicy | SetToken | SetMode | Wait

_fields = st.one_of(
    st.sampled_from(["", "X-Consul-Token: anonymous", f"X-Consul-Token: {_IDS}"]),
    st.sampled_from([f"X-Consul-Token: {secret}" for secret in SECRETS]),
    st.sampled_from([f"Authorization: Bearer {secret}" for secret in SECRETS]),
)
_numbers = st.integers(0, 2)
_steps = st.one_of(
    st.builds(Read, _fields, st.sampled_from(TARGETS), st.booleans()),
    st.builds(Read, _fields, st.sampled_from(TARGETS)),
    st.builds(Write, _fields, st.sampled_from("ab")),
    st.builds(Register, st.sampled_from(["n1", "n2"]), st.sampled_from(["web", "db"]), _numbers),
    st.builds(SetPolicy, _numbers, st.one_of(st.none(), st.sampled_from(RULES))),
    st.builds(
        SetToken,
        _numbers,
        st.one_of(st.none(), st.lists(_numbers, max_size=2, unique=True).map(tuple)),
        st.sampled_from([0, 0, 5]),
    ),
    st.builds(SetMode, st.sampled_from([Mode.ENFORCE, Mode.ENFORCE, Mode.AUDIT, Mode.OFF])),
    st.builds(Wait, st.sampled_from([4, 5])),
)
#: All callers have some rights at first.
_START: tuple[Step, ...] = (
    Register("n1", "web", 1),
    Register("n2", "web", 1),
    Register("n2", "db", 1),
    *(SetPolicy(number, RULES[number + 3]) for number in range(3)),
    *(SetToken(number, (number,), 0) for number in range(3)),
    SetMode(Mode.ENFORCE),
)


def _by(number: int) -> str:
    return f"X-Consul-Token: {SECRETS[number]}"


#: Cases that random steps rarely meet.
_EXPIRES: list[Step] = [
    SetPolicy(0, RULES[2]),
    SetToken(0, (0,), 5),
    *(Read(_by(0), "kv/a"), Wait(4), Read(_by(0), "kv/a"), Wait(4), Read(_by(0), "kv/a")),
]
_OTHER_CALLER: list[Step] = [
    SetPolicy(0, RULES[1]),
    *(Read(_by(number), target) for target in TARGETS for number in (0, 1, 2, 0)),
]
_CHANGE_WHILE_WAITING: list[Step] = [
    *(Read(_by(number), target, waits=True) for target in TARGETS for number in range(3)),
    *(SetPolicy(0, RULES[5]), SetPolicy(1, RULES[2]), SetToken(2, None, 0)),
]


class Side:
    """One of the two servers, with the clients that wait for it."""

    def __init__(self, server: FastpathServer) -> None:
        self._server = server
        self._waiting: list[Client] = []

    async def take(self, step: Step) -> bytes:
        """Do a step. Return the response, if the step is a request that does not wait."""
        match step:
            case Read(field, target, waits):
                return await self._read(field, target, waits=waits)
            case Write(field, key):
                return await self._send(f"PUT /v1/kv/{key}", field, b"1")
            case Register(node, service, port):
                await self._register(node, service, port)
            case Wait(seconds):
                self._server.clock.advance(seconds)
            case _:
                for command in self._commands(step):
                    await self._server.server.write(command)
                for _ in range(QUIET_TURNS):  # waiting clients get their responses
                    await asyncio.sleep(0)
        return b""

    async def end(self) -> list[bytes]:
        """Return what the waiting clients have received, and disconnect them."""
        found = []
        for client in self._waiting:
            await client.settle(5)
            found.append(comparable(bytes(client.transport.written)))
            await client.leave()
        return found

    def denials(self) -> list[object]:
        """Return the counted denials."""
        return sorted(self._server.server.context.authorizer.denials.all(), key=repr)

    async def _read(self, field: str, target: str, *, waits: bool) -> bytes:
        if not waits:
            return await self._send(f"GET /v1/{target}", field)
        mark = "&" if "?" in target else "?"
        target += f"{mark}index={self._server.machine.state.index}&wait=9m"
        client = self._server.client()
        self._waiting.append(client)
        await client.send([_request(f"GET /v1/{target}", field)])
        return b""

    async def _send(self, line: str, field: str, body: bytes = b"") -> bytes:
        client = self._server.client()
        written = await client.send([_request(line, field, body)])
        await client.leave()
        return comparable(written)

    async def _register(self, node: str, service: str, port: int) -> None:
        mode = self._server.machine.state.acl.settings.mode
        await self.take(SetMode(Mode.OFF))
        body = (
            f'{{"Node":"{node}","Address":"10.0.0.1","Service":{{"Service":"{service}",'
            f'"Port":{port}}},"Check":{{"Name":"c","Status":"passing","ServiceID":"{service}"}}}}'
        )
        assert b" 200 " in await self._send("PUT /v1/catalog/register", "", body.encode())
        await self.take(SetMode(mode))

    def _commands(self, step: Step) -> list[Command]:
        acl = self._server.machine.state.acl
        match step:
            case SetMode(mode):
                return [AclConfigure(mode=mode, expected_mode=acl.settings.mode)]
            case SetPolicy(number, None):
                return [AclPolicyDelete(id=POLICIES[number])]
            case SetPolicy(number, str(rules)):
                id_ = POLICIES[number]
                policy = AclPolicy(id=id_, name=f"p{number}", rules=rules)
                return [AclPolicySet(policy=policy, update=id_ in acl.policies)]
            case SetToken(number, policies, life_s):
                accessor = str(uuid5(_IDS, f"accessor {number}"))
                found: list[Command] = [AclTokenDelete(accessors=(accessor,))]
                if policies is not None:
                    now_ms = int(self._server.clock.wall() * 1000)
                    token = AclToken(
                        accessor=accessor,
                        secret_hash=hash_secret(SECRETS[number]),
                        grants=Grants(policies=tuple(POLICIES[each] for each in policies)),
                        expires_ms=now_ms + life_s * 1000 if life_s else 0,
                    )
                    found.append(AclTokenSet(token=token))
                return found
        raise AssertionError(step)


def _request(line: str, field: str, body: bytes = b"") -> bytes:
    fields = ["Host: x", f"Content-Length: {len(body)}", *([field] if field else [])]
    return "\r\n".join([f"{line} HTTP/1.1", *fields, "", ""]).encode() + body


async def _both(steps: list[Step], *, waits: bool) -> None:
    async with serving(fast_path=True) as fast, serving(fast_path=False) as aiohttp:
        sides = (Side(fast), Side(aiohttp))
        for step in (*_START, *steps):
            found, expected = [await side.take(step) for side in sides]
            assert found == expected, step
        if not waits:  # aiohttp also counts what clients would have missed that left early
            assert sides[0].denials() == sides[1].denials()
        found_late, expected_late = [await side.end() for side in sides]
        assert found_late == expected_late


@settings(max_examples=examples(40))
@given(st.lists(_steps, max_size=25), st.booleans())
@example(steps=_EXPIRES, waits=False)
@example(steps=_OTHER_CALLER, waits=False)
@example(steps=_CHANGE_WHILE_WAITING, waits=True)
def test_callers_see_the_same_on_both_paths(steps: list[Step], waits: bool) -> None:
    """Also after changes of tokens, policies, mode and catalog, and when they wait meanwhile."""
    if not waits:
        steps = [step._replace(waits=False) if isinstance(step, Read) else step for step in steps]
    note(f"steps: {steps}")
    asyncio.run(_both(steps, waits=waits))


async def test_aiohttp_gets_only_what_it_has_to_decide() -> None:
    """With access control or without, tokens don't keep requests off the fast path."""
    async with serving(fast_path=True) as server:
        side = Side(server)

        async def passed_on(field: str, target: str = "kv/a") -> int:
            before = server.listener.server.requests_count
            await side.take(Read(field, target))
            return server.listener.server.requests_count - before

        known, unknown = f"X-Consul-Token: {SECRETS[0]}", f"Authorization: Bearer {_IDS}"
        assert [await passed_on(field) for field in ("", known, unknown)] == [0, 0, 0]
        for step in (SetPolicy(0, RULES[2]), SetToken(0, (0,), 5), SetMode(Mode.ENFORCE)):
            await side.take(step)
        assert [await passed_on(field) for field in ("", known, unknown)] == [0, 0, 1]
        assert await passed_on(known, "health/service/web") == 0
        assert await passed_on("", f"kv/a?token={SECRETS[0]}") == 1
        server.clock.advance(5)
        assert await passed_on(known) == 1


async def test_changes_are_left_to_aiohttp_while_the_tables_may_be_old() -> None:
    """It waits for them, so that a token deleted at another server changes nothing."""
    table, lagging = AclTable(), True

    async def confirm() -> None:
        """Do nothing."""

    rights = Authorizer(lambda: table, "dc1", confirm, lambda: 0, lags=lambda: lagging)
    authorizer, sent = FastAuthorizer(rights), SentToken()
    assert authorizer.find_for_change(sent) is UNCHECKED
    table.put_settings(AclSettings(mode=Mode.ENFORCE))
    authorizer.forget()
    assert authorizer.find(sent) is not None
    assert authorizer.find_for_change(sent) is None
    lagging = False
    assert authorizer.find_for_change(sent) is authorizer.find(sent)
