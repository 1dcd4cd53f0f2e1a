"""Each reader of a record sees its cause, without names that the reader may not read."""

import msgspec
import pytest

from raftreg.core.commands import Deregister, KVOp, KVVerb, SessionDestroy, SetLiveness, Txn
from raftreg.core.history.causes import of_actor
from raftreg.core.history.origin import Actor
from raftreg.core.history.records import Record
from raftreg.model import ServiceInstance, Status
from raftreg.schema.catalog.node_sync import CAUSE_HEADER, RowCause
from tests.server.access_rig import MANAGEMENT, by, token, turn_on
from tests.server.history.rig import changes, put, sync, texts

PASSING = {"check_id": "http", "status": Status.PASSING}
FAILING = {"check_id": "http", "output": "connection refused"}
OWNER = 'service "web" { policy = "read" } node "n1" { policy = "read" }'


async def causes(api, since, **options):
    """Return the causes after an index, by kind and name."""
    found = await changes(api, f"since={since}", **options)
    return {f"{each['Kind']} {each['Name']}": each["Cause"] for each in found}


async def lock(api, behavior="delete"):
    """Lock the key "job" by a session with a check of web, and return the session's id."""
    await sync(api, "n1", PASSING)
    body = {"Node": "n1", "Checks": ["serfHealth", "http"], "Behavior": behavior}
    session = (await api.json("PUT", "/v1/session/create", json=body))["ID"]
    assert await api.json("PUT", f"/v1/kv/job?acquire={session}")
    return session


async def test_the_owner_sees_the_setting_and_the_check_that_removed_an_instance(api):
    await sync(api, "n1", FAILING, {"check_id": "disk", "status": Status.PASSING})
    since = api.machine.state.index
    await sync(api, "n1", services=(), full=True, causes={"service web": RowCause(cause="timeout")})
    await turn_on(api)
    owner = by(await token(api, OWNER))
    cause = 'DeregisterCriticalServiceAfter passed: check "http" failed: connection refused'
    assert await causes(api, since, **owner) == {
        "instance web": cause,
        "check http": "its instance was removed",
        "check disk": "its instance was removed",
    }
    (row,) = (await api.json("GET", "/v1/history/why/web", **owner))["Instances"]
    (reason,) = row["Reasons"]
    assert (reason["Text"], reason["Cause"]) == (f"deregistered ({cause})", cause)
    assert reason["By"] is None


async def test_a_request_that_removes_a_critical_instance_is_not_blamed_on_its_check(api):
    await sync(api, "n1", FAILING)
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1", "ServiceID": "web"})
    assert (await texts(api))[-1] == "deregistered web on n1"


@pytest.mark.parametrize(("header", "more"), [("shutdown", ": the agent stopped"), ("any", "")])
async def test_rows_go_with_their_host(api, header, more):
    await sync(api, "n1", FAILING)
    since, headers = api.machine.state.index, {CAUSE_HEADER: header}
    await api.json("PUT", "/v1/catalog/deregister", json={"Node": "n1"}, headers=headers)
    found = await causes(api, since)
    assert found.pop("node n1") == more[2:]
    assert set(found.values()) == {"its host was removed" + more}


async def test_a_lost_lock_names_the_check_to_those_who_may_read_it(api):
    await lock(api)
    await sync(api, "n1", FAILING)
    await turn_on(api)
    last = (await changes(api, "key=job", **by(MANAGEMENT)))[0]
    cause = 'its session ended: check "http" failed'
    assert (last["Text"], last["By"]["Text"]) == (f"deleted key job ({cause})", "the agent on n1")
    rules = 'key "job" { policy = "read" } node "n1" { policy = "read" }'
    narrow = by(await token(api, rules + ' session "n1" { policy = "read" }'))
    found = await changes(api, **narrow)
    assert found[0]["Cause"] == "its session ended: a check failed"
    assert "refused" not in str(found)


@pytest.mark.parametrize(
    ("end", "cause"),
    [
        (lambda of: SessionDestroy(id=of), "it was destroyed"),
        (lambda of: SessionDestroy(id=of, expired=True), "its TTL expired"),
        (lambda _: SetLiveness(node="n1", alive=False), "the host's lease expired"),
        (lambda _: Deregister(node="n1", check_id="http"), 'check "http" was removed'),
        (lambda _: Deregister(node="n1"), "its host was removed"),
    ],
)
async def test_locks_and_queries_go_with_their_session(api, end, cause):
    session = await lock(api, "release")
    query = {"Name": "near", "Session": session, "Service": {"Service": "web"}}
    await api.json("POST", "/v1/query", json=query)
    since = api.machine.state.index
    await api.server.write(end(session))
    found = await causes(api, since)
    assert found[f"session {session}"] == cause
    assert found["key job"] == f"its session ended: {cause}"
    assert found["query near"] == "its session ended"


async def test_a_key_names_its_deleted_tree(api):
    await api.server.write(Txn(operations=(put("app/a"), put("app/b"), put("app-dev/y"))))
    await api.server.write(KVOp(verb=KVVerb.DELETE_TREE, key="app"))
    last = (await changes(api, "key=app-dev/y"))[0]
    assert (last["Kind"], last["Count"]) == ("key", 1)
    assert last["Text"] == "deleted key app-dev/y (deleted with 3 keys below app)"


async def test_an_id_that_is_registered_again_names_the_replaced_addresses(api):
    async def register(host, name="web"):
        row = ServiceInstance(node="n1", id="x", name=name, address=f"10.0.0.{host}", port=80)
        await sync(api, "n1", services=(row,))
        return (await api.json("GET", "/v1/history/why/web"))["Instances"][0]

    for host in (1, 2, 3, 1, 2, 3):
        row = await register(host)
    assert [each["Address"] for each in row["Replaced"]] == ["10.0.0.2:80", "10.0.0.1:80"]
    assert (row["State"], row["Reasons"]) == ("in", [])
    cause = "its id was registered again: 10.0.0.3:80 replaced 10.0.0.2:80"
    assert (await texts(api))[-1] == f"changed x on n1: address ({cause})"
    assert (await register(3, "db"))["Reasons"][0]["Cause"] == "another service took its id"
    api.advance(86_401)
    assert (await register(3))["Replaced"] == []


def test_stored_records_of_release_0_4_are_read():
    fields = [(each.name, each.type) for each in msgspec.structs.fields(Record)][:13]
    assert fields[-1][0] == "fails"
    released = msgspec.defstruct("Released", fields, array_like=True)
    actor = Actor(reported=Actor(cause="timeout", node="n1"))
    old = released(5, 0, 1, actor, "instance", "deleted", "web", 2, "", None, "web", "n1", False)
    new = msgspec.msgpack.decode(msgspec.msgpack.encode(old), type=Record)
    assert (new.name, new.former_address) == ("web", "")
    cause = of_actor(new.actor, new.kind, new.action)
    assert cause.text == "DeregisterCriticalServiceAfter passed"
