"""Permissions are checked on the rows that a request really finds and changes."""

import pytest

from raftreg.core.access.records import Mode
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

WEB = 'service "web" { policy = "write" }'
HIDDEN_ID = "00000000-0000-4000-8000-0000000000db"
MINE = {"Node": "mine", "Address": "10.0.0.1"}


@pytest.fixture
async def filled(api):
    """`web` runs on the host `mine`, and `db` on `db-host`."""
    await turn_on(api)
    alive = {"CheckID": "alive", "ServiceID": "db", "Status": "passing"}
    db = {"Node": "db-host", "ID": HIDDEN_ID, "Address": "10.0.0.2", "Check": alive}
    for body in (MINE | {"Service": {"Service": "web"}}, db | {"Service": {"Service": "db"}}):
        await api.json("PUT", "/v1/catalog/register", json=body, **by(MANAGEMENT))
    return api


async def run(api, rules, *operations):
    """Return status and body of a transaction by a token with these rules."""
    secret = await token(api, rules)
    return (await api.ask("PUT", "/v1/txn", json=operations, **by(secret)))[:2]


def service_op(verb, node, **row):
    return {"Service": {"Verb": verb, "Node": node, "Service": row}}


def check_op(verb, node, **row):
    return {"Check": {"Verb": verb, "Check": {"Node": node, **row}}}


async def test_an_instance_on_one_host_gives_no_right_to_its_id_on_another(filled):
    before = filled.machine.state.index + 2  # the token and its policy
    status, body = await run(
        filled,
        WEB,
        service_op("set", "mine", ID="db", Service="web"),
        check_op("set", "db-host", CheckID="alive", ServiceID="db", Status="critical"),
    )
    assert (status, [error["OpIndex"] for error in body["Errors"]]) == (409, [1])
    assert filled.machine.state.index == before


async def test_operations_see_the_rows_of_earlier_ones(filled):
    status, body = await run(
        filled,
        WEB,
        service_op("set", "MINE", ID="second", Service="web"),
        check_op("set", "mine", CheckID="new", ServiceID="second"),
        service_op("get", "mine", ID="second"),
        check_op("get", "mine", CheckID="new"),
        check_op("delete", "mine", CheckID="new"),
    )
    assert status == 200
    assert [next(iter(row)) for row in body["Results"]] == ["Service", "Check"] * 2


async def test_a_readable_name_does_not_show_the_node_with_a_hidden_id(filled):
    get = {"Node": {"Verb": "get", "Node": {"Node": "mine", "ID": HIDDEN_ID}}}
    status, body = await run(filled, 'node "mine" { policy = "read" }', get)
    assert (status, body["Errors"]) == (409, [{"OpIndex": 0, "What": 'node "mine" doesn\'t exist'}])


async def test_the_result_of_a_write_lacks_a_hidden_row(filled):
    update = check_op("set", "db-host", CheckID="alive", ServiceID="db")
    status, body = await run(filled, 'node "db-host" { policy = "write" }', update)
    assert (status, body["Results"]) == (200, [])


@pytest.mark.parametrize(
    "check_id", ["_node_maintenance", "_service_maintenance:db", "serfHealth", "SERFHEALTH"]
)
async def test_a_service_cannot_take_a_reserved_check_id(filled, check_id):
    check = {"CheckID": check_id, "ServiceID": "web", "Status": "passing"}
    assert (await run(filled, WEB, check_op("set", "mine", **check)))[0] == 409
    body, secret = MINE | {"Check": check}, await token(filled, WEB)
    assert (await filled.ask("PUT", "/v1/catalog/register", json=body, **by(secret)))[0] == 403


@pytest.mark.parametrize(("level", "inherited"), [("deny", []), ("read", ["alive"])])
async def test_the_new_service_of_an_id_inherits_no_hidden_check(filled, level, inherited):
    rules = f'{WEB} node "db-host" {{ policy = "write" }} service "db" {{ policy = "{level}" }}'
    caller = by(await token(filled, rules))
    sync = {
        "type": "node-sync",
        "node": {"name": "db-host", "address": "10.0.0.2"},
        "services": [{"node": "db-host", "id": "db", "name": "web"}],
    }
    await filled.json("PUT", "/v1/internal/node-sync", json=sync, **caller)
    checks = await filled.json("GET", "/v1/health/checks/web", **caller)
    assert [row["CheckID"] for row in checks] == inherited


async def test_a_service_may_write_its_own_maintenance(filled):
    own = check_op("set", "mine", CheckID="_service_maintenance:web", ServiceID="web")
    assert (await run(filled, WEB, own))[0] == 200


async def test_a_query_without_a_name_needs_the_permission_for_its_session(filled):
    body = {"Node": "mine", "Checks": []}
    session = await filled.json("PUT", "/v1/session/create", json=body, **by(MANAGEMENT))
    query = {"Session": session["ID"], "Service": {"Service": "web"}}
    owner = by(await token(filled, 'session "mine" { policy = "write" }'))
    assert (await filled.ask("POST", "/v1/query", json=query))[0] == 403
    path = "/v1/query/" + (await filled.json("POST", "/v1/query", json=query, **owner))["ID"]
    assert (await filled.ask("GET", path))[0] == 200
    assert (await filled.ask("DELETE", path))[0] == 403
    assert (await filled.ask("DELETE", path, **owner))[0] == 200


async def test_the_repeated_deletion_of_a_query_has_its_first_result(filled):
    query = {"Name": "q", "Service": {"Service": "web"}}
    made = await filled.json("POST", "/v1/query", json=query, **by(MANAGEMENT))
    headers = {"X-Consul-Token": MANAGEMENT, "X-Raftreg-Request-Id": "client/1/1"}
    for _ in range(2):
        assert (await filled.ask("DELETE", f"/v1/query/{made['ID']}", headers=headers))[0] == 200


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("catalog/register", MINE | {"Service": {"Service": "db"}}),
        ("catalog/deregister", {"Node": "db-host"}),
        ("txn", [service_op("set", "mine", Service="db")]),
        ("config", {"Kind": "service-defaults", "Name": "db"}),
        ("mesh/config", {"Operations": [{"Write": {"Kind": "service-defaults", "Name": "db"}}]}),
        ("connect/intentions/exact?source=web&destination=db", {"Action": "deny"}),
    ],
)
async def test_audit_mode_allows_a_write_and_counts_it_once(filled, path, body):
    await turn_on(filled, Mode.AUDIT)
    await filled.json("PUT", f"/v1/{path}", json=body)
    denials = filled.server.context.authorizer.denials.all()
    assert [each.times for each in denials if each.level.name == "WRITE"] == [1]


@pytest.mark.parametrize("writes", [False, True])
async def test_hidden_keys_do_not_count_for_the_size_of_a_transaction(filled, writes):
    """Otherwise its status tells their size, and others can make a narrow token fail."""
    for key, size in (("hidden/acme", 100_000), ("web/a", 1)):
        await filled.json("PUT", f"/v1/kv/{key}", data=b"x" * size, **by(MANAGEMENT))
    trees = [{"KV": {"Verb": "get-tree", "Key": ""}}] * 127
    assert (await filled.json("PUT", "/v1/txn", json=trees))["Results"] == []
    last = {"KV": {"Verb": "set" if writes else "get", "Key": "web/a"}}
    status, body = await run(filled, 'key_prefix "web/" { policy = "write" }', *trees, last)
    assert (status, [row["KV"]["Key"] for row in body["Results"]]) == (200, ["web/a"] * 128)


async def test_an_undo_brings_back_no_failover_to_a_hidden_service(filled):
    async def write(path, **body):
        return await filled.json("PUT", path, json=body, **by(MANAGEMENT))

    resolver = {"Kind": "service-resolver", "Name": "web"}
    await write("/v1/config", Kind="service-defaults", Name="db", Protocol="http")
    await write("/v1/config", Kind="service-defaults", Name="web", Protocol="http")
    await write("/v1/config", **resolver, Failover={"*": {"Service": "db"}})
    path = f"/v1/mesh/rollouts/web/undo?revision={filled.machine.state.index}"
    await write("/v1/config", **resolver)
    await write("/v1/mesh/rollouts/web", New="v2", Filter='Service.Meta.version == "v2"')
    assert (await filled.ask("PUT", path, **by(await token(filled, WEB))))[0] == 403
    wider = await token(filled, WEB + ' service "db" { policy = "read" }')
    assert (await filled.ask("PUT", path, **by(wider)))[0] == 200
