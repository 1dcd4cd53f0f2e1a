"""Requests for keys that belong to Consul. Here another raftreg stands for Consul: same API."""

import asyncio
import socket
from base64 import b64encode
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from raftreg.client import RegistryClient
from raftreg.config import ConsulSettings
from raftreg.core.commands import SharedKeysSet
from raftreg.core.migration.shared_keys import SharedKeys
from raftreg.runtime.clock import SystemClock
from raftreg.server.migration.routes import COPIES_MAX, PATH
from tests.server.access_rig import by, token, turn_on
from tests.server.catalog.test_delta_streams import EVENTS, stream
from tests.server.conftest import Running, running
from tests.support.waiting import eventually

FENCE = "raftreg/bridge/.fence/"
REQUEST_ID = {"X-Raftreg-Request-Id": "program-1/1/1"}


@dataclass
class Both:
    """Two registries, the second of which forwards requests to the first."""

    consul: Running
    raftreg: Running
    fences: int = 0

    async def own(self, *own: str, moving: str | None = None) -> None:
        """Change the prefixes that belong to raftreg, as a bridge does."""
        self.fences += 1
        fence = f"{FENCE}{self.fences}"
        await self.consul.json("DELETE", f"/v1/kv/{FENCE}?recurse")
        await self.consul.json("PUT", f"/v1/kv/{fence}")
        index = (await self.raftreg.json("GET", PATH))["Index"]
        shared = SharedKeys(bridge="consul", fence=fence, own=own, moving=moving)
        body = msgspec.to_builtins(shared)
        assert await self.raftreg.json("PUT", f"{PATH}?cas={index}", json=body) is True


@pytest.fixture
async def both(fast_path: bool) -> AsyncIterator[Both]:
    """Both registries; all keys belong to Consul."""
    async with running(SystemClock(), fast_path=fast_path) as consul:
        address = consul.url.removeprefix("http://")
        settings = ConsulSettings(addresses=(address,))
        async with running(SystemClock(), fast_path=fast_path, consul=settings) as raftreg:
            # These requests make routes of the fast path, which must not be used later.
            assert (await raftreg.ask("GET", "/v1/kv/a"))[0] == 404
            found = Both(consul, raftreg)
            await found.own()
            yield found


@pytest.fixture
async def tasks() -> AsyncIterator[asyncio.TaskGroup]:
    """Runs requests that wait."""
    async with asyncio.TaskGroup() as group:
        yield group


async def value(registry: Running, key: str) -> str:
    """Return the value of a key; "" if it does not exist."""
    status, body, _ = await registry.ask("GET", f"/v1/kv/{key}?raw")
    return body if status == 200 else ""


@pytest.mark.parametrize("fast_path", [True, False], ids=["fast path", "framework"])
async def test_both_registries_have_the_same_keys(both: Both) -> None:
    """Reads and writes of raftreg's clients are Consul's, with all their conditions."""
    raftreg, consul = both.raftreg, both.consul
    assert await raftreg.json("PUT", "/v1/kv/a?flags=7", data=b"one") is True
    (entry,) = await consul.json("GET", "/v1/kv/a")
    assert await raftreg.json("GET", "/v1/kv/a") == [entry]
    assert entry["Flags"] == 7
    index = entry["ModifyIndex"]
    assert await raftreg.json("PUT", f"/v1/kv/a?cas={index + 1}", data=b"two") is False
    assert await raftreg.json("PUT", f"/v1/kv/a?cas={index}", data=b"two") is True
    await consul.json("PUT", "/v1/kv/d/e", data=b"")
    assert await raftreg.json("GET", "/v1/kv/?keys&separator=/") == ["a", "d/", "raftreg/"]
    assert await raftreg.json("GET", "/v1/kv/d/?recurse") == await consul.json("GET", "/v1/kv/d/e")
    assert await raftreg.json("DELETE", "/v1/kv/d/?recurse") is True
    assert (await raftreg.ask("GET", "/v1/kv/d/e"))[0] == 404
    assert await value(consul, "a") == "two"


async def test_a_lock_is_held_in_both_registries(both: Both) -> None:
    """The session belongs to the copy of the host in Consul, and ends with its check."""
    raftreg, consul = both.raftreg, both.consul
    await raftreg.register("h1", Check={"CheckID": "serfHealth", "Status": "passing"})
    alive = {"CheckID": "host-alive", "Status": "passing"}
    meta = {"raftreg-bridge": "consul", "raftreg-bridge-node": "h1"}
    await consul.register("h1-raftreg", NodeMeta=meta, Check=alive)
    body = {"Node": "h1", "TTL": "20s", "LockDelay": "0s"}
    session = (await raftreg.json("PUT", "/v1/session/create", json=body))["ID"]
    assert await raftreg.json("PUT", f"/v1/kv/lock?acquire={session}", data=b"me") is True
    (known,) = await consul.json("GET", f"/v1/session/info/{session}")
    assert (known["Node"], known["NodeChecks"]) == ("h1-raftreg", ["host-alive"])
    assert await raftreg.json("GET", "/v1/session/list") == [known]
    assert (await raftreg.json("PUT", f"/v1/session/renew/{session}"))[0]["ID"] == session
    await consul.register("h1-raftreg", Check={**alive, "Status": "critical"})
    assert "Session" not in (await raftreg.json("GET", "/v1/kv/lock"))[0]
    assert (await raftreg.ask("PUT", f"/v1/session/renew/{session}"))[0] == 404
    status, text, _ = await raftreg.ask("PUT", f"/v1/kv/lock?acquire={session}")
    assert (status, "invalid session" in text) == (500, True)


@pytest.mark.parametrize("is_checked", [False, True])
async def test_a_session_is_renewed_and_destroyed_in_consul(both: Both, is_checked: bool) -> None:
    """With access control the handlers look for the session first; without, the log decides."""
    raftreg, consul = both.raftreg, both.consul
    await consul.register("h1", Check={"CheckID": "serfHealth", "Status": "passing"})
    session = (await consul.json("PUT", "/v1/session/create", json={"Node": "h1"}))["ID"]
    if is_checked:
        await turn_on(raftreg)
    assert (await raftreg.json("PUT", f"/v1/session/renew/{session}"))[0]["ID"] == session
    assert await raftreg.json("PUT", f"/v1/session/destroy/{session}") is True
    assert await consul.json("GET", "/v1/session/list") == []


async def test_blocking_queries_see_changes_in_consul_and_of_the_owner(
    both: Both, tasks: asyncio.TaskGroup
) -> None:
    """A query that Consul holds back must not miss the first write in raftreg."""
    raftreg, consul = both.raftreg, both.consul
    await consul.json("PUT", "/v1/kv/a", data=b"one")

    async def changed() -> Any:
        index = await raftreg.index("/v1/kv/a")
        return tasks.create_task(raftreg.ask("GET", f"/v1/kv/a?raw&index={index}&wait=60s"))

    waiting = await changed()
    await consul.waiting(1)
    await consul.json("PUT", "/v1/kv/a", data=b"two")
    assert (await waiting)[1] == "two"

    waiting = await changed()
    await consul.waiting(1)
    await both.own("a")
    await raftreg.json("PUT", "/v1/kv/a", data=b"three")
    status, body, answer = await waiting
    assert (status, body) in {(404, ""), (200, "three")}
    index = answer.headers["X-Consul-Index"]
    assert (await raftreg.ask("GET", f"/v1/kv/a?raw&index={index}&wait=1ms"))[1] == "three"

    waiting = await changed()
    await raftreg.waiting(1)
    await both.own()
    assert (await waiting)[1] == "two"


async def test_a_stream_of_keys_ends_when_they_go_to_consul(both: Both) -> None:
    """It would never tell of another change. Its client connects again, and Consul answers."""
    raftreg = both.raftreg
    await both.own("a")
    async with stream(raftreg, "/v1/kv/a?recurse") as events:
        assert (await events.next()).kind == "snapshot"
        await both.own()
        with pytest.raises(EOFError):
            await events.next()
    assert (await raftreg.ask("GET", "/v1/kv/a?recurse", headers=EVENTS))[0] == 404


async def test_blocking_queries_leave_connections_for_writes(
    both: Both, tasks: asyncio.TaskGroup
) -> None:
    """Consul accepts few connections from one address. A server that fails is asked last."""
    closed = socket.socket()  # bound, but it does not listen
    closed.bind(("127.0.0.1", 0))
    addresses = (f"127.0.0.1:{closed.getsockname()[1]}", both.consul.url.removeprefix("http://"))
    consul = ConsulSettings(addresses=addresses, watches_max=1)
    async with running(SystemClock(), consul=consul) as raftreg:
        shared = SharedKeys(bridge="consul", fence=f"{FENCE}1")
        await raftreg.server.write(SharedKeysSet(shared=shared, cas=0))
        await both.consul.json("PUT", "/v1/kv/a", data=b"1")
        query = f"/v1/kv/a?wait=60s&index={await raftreg.index('/v1/kv/a')}"
        waiting = tasks.create_task(raftreg.ask("GET", query))
        await both.consul.waiting(1)
        assert (await raftreg.ask("GET", query))[0] == 500  # only the dead server is left
        assert await raftreg.json("PUT", "/v1/kv/a", data=b"2") is True
        assert (await waiting)[0] == 200
    closed.close()


async def test_a_client_that_leaves_frees_its_connection_to_consul(
    both: Both, tasks: asyncio.TaskGroup
) -> None:
    """Programs often give up before the wait of their query ends, and ask again."""
    consul = ConsulSettings(addresses=(both.consul.url.removeprefix("http://"),), watches_max=1)
    async with running(SystemClock(), consul=consul) as raftreg:
        shared = SharedKeys(bridge="consul", fence=f"{FENCE}1")
        await raftreg.server.write(SharedKeysSet(shared=shared, cas=0))
        await both.consul.json("PUT", "/v1/kv/a", data=b"1")
        query = f"/v1/kv/a?index={await raftreg.index('/v1/kv/a')}"
        waiting = tasks.create_task(raftreg.ask("GET", f"{query}&wait=60s"))
        await both.consul.waiting(1)
        assert (await raftreg.ask("GET", f"{query}&wait=1ms"))[0] == 429
        waiting.cancel()
        await eventually(lambda: not raftreg.server.context.reads.hub.count)
        assert (await raftreg.ask("GET", f"{query}&wait=1ms"))[0] == 200


async def test_writes_wait_while_their_owner_changes(both: Both, tasks: asyncio.TaskGroup) -> None:
    """They are written once, to the new owner."""
    raftreg, consul = both.raftreg, both.consul
    await both.own(moving="config/")
    waiting = tasks.create_task(raftreg.json("PUT", "/v1/kv/config/a", data=b"one"))
    await raftreg.waiting(1)
    assert await raftreg.json("PUT", "/v1/kv/apps/a", data=b"other") is True
    await both.own("config/")
    assert await waiting is True
    assert await value(consul, "config/a") == ""
    assert await value(raftreg, "config/a") == "one"
    assert await value(consul, "apps/a") == "other"


async def test_a_write_fails_without_the_fence(both: Both, tasks: asyncio.TaskGroup) -> None:
    """A server that has not heard of a change yet writes nothing, and tries again when it has.

    It waits for that also after a restore, which raises the least index of all responses.
    """
    both.raftreg.machine.state.catalog.index_floor = 1_000_000
    await both.consul.json("DELETE", f"/v1/kv/{FENCE}?recurse")
    waiting = tasks.create_task(both.raftreg.json("PUT", "/v1/kv/a", data=b"one"))
    await both.raftreg.waiting(1)
    assert await value(both.consul, "a") == ""
    await both.own()
    assert await waiting is True
    assert await value(both.consul, "a") == "one"


async def test_a_repeated_write_is_not_sent_twice(both: Both) -> None:
    """An agent repeats a write at another server; the first one may have sent it to Consul."""
    raftreg = both.raftreg
    write = "PUT", "/v1/kv/counter?cas=0"
    assert await raftreg.json(*write, data=b"1", headers=REQUEST_ID) is True
    status, text, answer = await raftreg.ask(*write, data=b"1", headers=REQUEST_ID)
    assert (status, answer.headers["X-Raftreg-Error"]) == (500, "unknown_outcome"), text


async def test_a_write_before_the_change_is_not_repeated_after_it(both: Both) -> None:
    """The stored result of a write in raftreg answers its repetition."""
    raftreg = both.raftreg
    await both.own("a")
    assert await raftreg.json("PUT", "/v1/kv/a", data=b"old", headers=REQUEST_ID) is True
    await both.own()
    await both.consul.json("PUT", "/v1/kv/a", data=b"new")
    assert await raftreg.json("PUT", "/v1/kv/a", data=b"old", headers=REQUEST_ID) is True
    assert await value(raftreg, "a") == "new"


def write(key: str) -> dict[str, Any]:
    """Return an operation of a transaction."""
    return {"KV": {"Verb": "set", "Key": key, "Value": b64encode(b"x").decode()}}


async def test_an_absurd_index_of_consul_is_refused(both: Both) -> None:
    """The registry index would stay above it for ever, and could not be stored any more."""
    index = (await both.raftreg.json("GET", PATH))["Index"]
    where = f"{PATH}/copies?cas={index}&index-min={2**64 - 1}"
    assert (await both.raftreg.ask("PUT", where, json={}))[0] == 400
    assert (await both.raftreg.json("GET", PATH))["Index"] == index


async def test_an_absurd_lock_index_is_not_proposed(both: Both) -> None:
    """After one more lock no snapshot could be written."""
    state = both.raftreg.machine.state
    index = (await both.raftreg.json("GET", PATH))["Index"]
    copies = {"Written": [{"Key": "a", "Value": "", "LockIndex": 2**64 - 1}]}
    status, text, _ = await both.raftreg.ask("PUT", f"{PATH}/copies?cas={index}", json=copies)
    assert (status, text) == (400, f"LockIndex must be at most {2**53}")
    assert "a" not in state.kv.rows


async def test_a_bridge_does_not_take_copies_for_raftregs_keys(both: Both) -> None:
    """It would delete Consul's newer keys."""
    index = (await both.raftreg.json("GET", PATH))["Index"]
    assert await both.raftreg.json("GET", f"{PATH}/copies?cas={index}") == []
    await both.own("a")
    status, text, _ = await both.raftreg.ask("GET", f"{PATH}/copies?cas={index}")
    assert (status, text) == (409, "the owners of keys have changed")


async def test_transactions_go_to_the_owner_of_all_their_keys(both: Both) -> None:
    """Two registries can't run one transaction."""
    raftreg, consul = both.raftreg, both.consul
    await both.own("config/")
    read = {"KV": {"Verb": "get", "Key": "apps/a"}}
    done = await raftreg.json("PUT", "/v1/txn", json=[write("apps/a"), read])
    assert [row["KV"]["Key"] for row in done["Results"]] == ["apps/a", "apps/a"]
    assert await value(consul, "apps/a") == "x"
    missing = {"KV": {"Verb": "get", "Key": "apps/none"}}
    status, failed, _ = await raftreg.ask("PUT", "/v1/txn", json=[read, missing])
    assert (status, failed["Errors"][0]["OpIndex"]) == (409, 1)
    await raftreg.json("PUT", "/v1/txn", json=[write("config/a")])
    assert await value(consul, "config/a") == ""
    own = {"KV": {"Verb": "get", "Key": "config/a"}}
    for mixed in ([write("config/b"), write("apps/b")], [own, read]):
        status, failed, _ = await raftreg.ask("PUT", "/v1/txn", json=mixed)
        assert (status, "send two requests" in failed["Errors"][0]["What"]) == (409, True)
    status, text, _ = await raftreg.ask("DELETE", "/v1/kv/?recurse")
    assert (status, "send two requests" in text) == (409, True)


async def test_consul_checks_the_callers_token(both: Both) -> None:
    """The caller needs no permission for the fence, and gets none of the bridge."""
    await turn_on(both.consul)
    own = by(await token(both.consul, 'key_prefix "apps/" { policy = "write" }', "program"))
    raftreg = both.raftreg
    assert await raftreg.json("PUT", "/v1/kv/apps/a", data=b"x", **own) is True
    assert (await raftreg.ask("GET", "/v1/kv/apps/a?raw", **own))[1] == "x"
    for method, path in (("PUT", "/v1/kv/other/a"), ("GET", "/v1/kv/other/a")):
        assert (await raftreg.ask(method, path, **own))[0] == 403
        assert (await raftreg.ask(method, path))[0] == 403


async def test_a_program_needs_no_permission_for_its_node(both: Both) -> None:
    """Programs with locks may write sessions and keys, but seldom read the list of nodes."""
    raftreg, consul = both.raftreg, both.consul
    await raftreg.register("h1", Check={"CheckID": "serfHealth", "Status": "passing"})
    await raftreg.register("h2", Check={"CheckID": "serfHealth", "Status": "passing"})
    await consul.register("h1-raftreg", Check={"CheckID": "host-alive", "Status": "passing"})
    await consul.register("h2", Check={"CheckID": "serfHealth", "Status": "passing"})
    await turn_on(consul)
    own = by(await token(consul, 'session_prefix "" { policy = "write" }', "program"))
    for node in ("h1", "h2"):
        await raftreg.json("PUT", "/v1/session/create", json={"Node": node}, **own)
    found = await raftreg.json("GET", "/v1/session/list", **own)
    assert {(row["Node"], *row["NodeChecks"]) for row in found} == {
        ("h1-raftreg", "host-alive"),
        ("h2", "serfHealth"),
    }


async def test_a_write_may_take_effect_although_consul_reports_an_error() -> None:
    """Its leader may have lost a write, or have replicated it just before its end."""

    async def fail(request: web.Request) -> web.Response:
        return web.Response(status=500, text="leadership lost while committing log")

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", fail)
    async with TestServer(app, host="127.0.0.1") as consul:
        settings = ConsulSettings(addresses=(f"127.0.0.1:{consul.port}",))
        async with running(SystemClock(), consul=settings) as raftreg:
            shared = SharedKeysSet(shared=SharedKeys(bridge="consul", fence="f"), cas=0)
            await raftreg.server.write(shared)
            status, text, answer = await raftreg.ask("PUT", "/v1/kv/a")
            assert (status, answer.headers["X-Raftreg-Error"]) == (500, "unknown_outcome")
            assert "leadership lost" in text


async def test_requests_do_not_go_round_in_a_circle(both: Both) -> None:
    """Later raftreg's agent has the address of a former server of Consul."""
    status, text, _ = await both.raftreg.ask("GET", "/v1/kv/a?raftreg-for-consul")
    assert (status, "this is raftreg, not Consul" in text) == (500, True)


async def test_a_server_without_consuls_address_says_so(both: Both) -> None:
    """Sharing can't begin there. Later its clients ask another server."""
    body = {"Bridge": "consul", "Fence": "f"}
    async with running(SystemClock()) as raftreg:
        status, text, _ = await raftreg.ask("PUT", f"{PATH}?cas=0", json=body)
        assert (status, "set addresses in the table [consul]" in text) == (409, True)
        shared = SharedKeysSet(shared=SharedKeys(bridge="consul", fence="f"), cas=0)
        await raftreg.server.write(shared)
        status, text, answer = await raftreg.ask("PUT", "/v1/kv/a")
        assert (status, answer.headers["X-Raftreg-Error"]) == (500, "not_proposed"), text
        client = RegistryClient([raftreg.url, both.raftreg.url], token="")
        async with client:
            assert await client.kv.put("a", b"1")


async def test_a_request_copies_a_limited_number_of_keys(both: Both) -> None:
    """All of them are written by one log entry."""
    body = {"Deleted": ["k"] * (COPIES_MAX + 1)}
    assert (await both.raftreg.ask("PUT", f"{PATH}/copies?cas=1", json=body))[0] == 413
