"""Filtered responses, waits while rights change, and audit mode."""

import asyncio
import json as jsonlib
import logging

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from yarl import URL

from raftreg.config import AccessSettings
from raftreg.core.access.commands import AclPolicyDelete, AclTokenDelete
from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.http.access.denials import Missing
from raftreg.runtime.clock import SystemClock
from raftreg.server.access.upkeep import AccessUpkeep
from tests.server.access_rig import (
    MANAGEMENT,
    by,
    let_anonymous,
    put_policy,
    put_token,
    token,
    turn_on,
)
from tests.server.conftest import running
from tests.support.properties import examples

FILTERED = "X-Consul-Results-Filtered-By-ACLs"
READS_WEB = 'service "web" { policy = "read" } node_prefix "" { policy = "read" }'
READS_ALL = 'service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'


SERVICES = ("web", "secret")


async def fill(api):
    for node in ("n1", "n2"):
        for service in SERVICES:
            await api.register(node, service)


def missing_in(api):
    return {
        Missing(row.resource, row.name, row.level, row.below)
        for row in api.server.context.authorizer.denials.all()
    }


async def test_a_list_without_hidden_rows_says_so_to_known_callers_only(api):
    await fill(api)
    await turn_on(api)
    reader = await token(api, READS_WEB)
    for path, count in (("/v1/health/service/web", 2), ("/v1/health/service/secret", 0)):
        _, rows, answer = await api.ask("GET", path, **by(reader))
        assert len(rows) == count
        assert (FILTERED in answer.headers) is (count == 0)
        _, rows, answer = await api.ask("GET", path)
        assert rows == []
        assert FILTERED not in answer.headers


async def test_a_hidden_service_looks_like_a_missing_one(api):
    await fill(api)
    await turn_on(api)
    reader = await token(api, READS_WEB)
    for path in ("health/service/", "catalog/service/", "health/checks/", "health/connect/"):
        answers = []
        for name in ("secret", "missing"):
            status, body, answer = await api.ask("GET", f"/v1/{path}{name}", **by(reader))
            fields = {key: answer.headers[key] for key in ("X-Consul-Index", FILTERED)}
            answers.append((status, body, fields))
        assert answers[0] == answers[1]


async def test_hidden_keys_do_not_show_in_the_index_of_a_list(api):
    await turn_on(api)
    reader = await token(api, 'key_prefix "a/open/" { policy = "read" }')
    await api.json("PUT", "/v1/kv/a/open/x", data=b"1", **by(MANAGEMENT))
    _, before, first = await api.ask("GET", "/v1/kv/a/?keys", **by(reader))
    await api.json("PUT", "/v1/kv/a/closed/x", data=b"1", **by(MANAGEMENT))
    await api.json("DELETE", "/v1/kv/a/closed/x", **by(MANAGEMENT))
    _, after, second = await api.ask("GET", "/v1/kv/a/?keys", **by(reader))
    assert before == after == ["a/open/x"]
    assert first.headers["X-Consul-Index"] == second.headers["X-Consul-Index"]


def by_default(secret):
    """Return the header fields of a request that an agent forwards with its default token."""
    return {"headers": {"X-Consul-Token": secret, "X-Raftreg-Token-From": "default"}}


async def test_a_client_without_a_token_does_not_learn_the_default_one(api):
    """It is valid on other hosts, too."""
    await turn_on(api)
    weak = await token(api, 'key "other" { policy = "read" }')
    shown = [
        await api.json("GET", "/v1/acl/token/self", **options)
        for options in (by(weak), by_default(weak))
    ]
    assert [row["SecretID"] for row in shown] == [weak, "<hidden>"]
    assert shown[0]["AccessorID"] == shown[1]["AccessorID"]


async def test_the_wrong_token_is_named_by_its_source(api):
    await turn_on(api)
    weak = await token(api, 'key "other" { policy = "read" }')
    for options, path, source in (
        ({}, "/v1/kv/a", "none"),
        (by(weak), "/v1/kv/a", "header"),
        ({"headers": {"Authorization": f"Bearer {weak}"}}, "/v1/kv/a", "bearer"),
        ({}, f"/v1/kv/a?token={weak}", "query"),
        (by("no such token"), "/v1/kv/a", "header"),
        (by_default(weak), "/v1/kv/a", "default"),
    ):
        status, _, answer = await api.ask("GET", path, **options)
        assert (status, answer.headers["X-Raftreg-Token-From"]) == (403, source)


async def test_tokens_in_urls_are_counted_and_logged_once_without_the_token(api, whole_log):
    await turn_on(api)
    reader = await token(api, 'key "a" { policy = "read" }')
    with whole_log.at_level(logging.DEBUG, "agent.http"):
        for name in ("token", "%74oken"):
            url = URL(f"{api.url}/v1/kv/a?{name}={reader}", encoded=True)
            async with api.http.get(url) as answer:
                assert answer.status == 404
    assert api.server.context.authorizer.url_tokens.counts == {"127.0.0.1": 2}
    logged = whole_log.text
    assert logged.count("token_in_url") == 1
    assert "in the X-Consul-Token header" in logged
    assert reader not in logged


async def read_during(api, path, secret, *changes):
    """Run a blocking query, and make changes while it waits.

    Returns the index that it begins with, and the answer.
    """
    _, _, answer = await api.ask("GET", path, **by(secret))
    index = answer.headers["X-Consul-Index"]
    async with asyncio.TaskGroup() as tasks:
        url = f"{path}?index={index}&wait=600s"
        waiting = tasks.create_task(api.ask("GET", url, **by(secret)))
        await api.waiting(1)
        for change in changes:
            assert not waiting.done()
            await change
    return int(index), waiting.result()


@pytest.mark.parametrize("path", ["/v1/health/service/secret", "/v1/kv/a", "/v1/session/list"])
async def test_new_rights_wake_a_waiting_client_with_a_new_index(api, path):
    await fill(api)
    await turn_on(api)
    key = 'key "a" { policy = "read" }'
    reader = await token(api, READS_WEB + key)
    change = put_policy(api, READS_ALL + key)
    index, (status, _, answer) = await read_during(api, path, reader, change)
    assert status in (200, 404)
    assert int(answer.headers["X-Consul-Index"]) > index


async def test_a_policy_deleted_between_two_reads_gives_a_new_index(api):
    """Otherwise a client that waits with its last index would keep the rows that it saw."""
    await fill(api)
    await turn_on(api)
    reader = await token(api, READS_ALL)
    path = "/v1/health/service/web"
    _, rows, answer = await api.ask("GET", path, **by(reader))
    (policy,) = [row.id for row in api.machine.state.acl.written_policies()]
    await api.server.write(AclPolicyDelete(id=policy))
    index = int(answer.headers["X-Consul-Index"])
    for options in ("", "&pretty"):  # on the fast path, and by the framework
        url = f"{path}?index={index}&wait=600s{options}"
        _, left, answer = await api.ask("GET", url, **by(reader))
        assert (len(rows), left) == (2, [])
        assert int(answer.headers["X-Consul-Index"]) > index


@pytest.mark.parametrize("path", ["/v1/health/service/web", "/v1/kv/a", "/v1/event/list"])
async def test_a_deleted_token_ends_its_blocking_queries(api, path):
    await turn_on(api)
    reader = await token(api, READS_WEB + 'key "a" { policy = "read" }')
    accessor = api.server.context.authorizer.principals.find(reader, 0).accessor
    change = api.server.write(AclTokenDelete(accessors=(accessor,)))
    _, (status, text, _) = await read_during(api, path, reader, change)
    assert (status, text) == (403, "ACL not found")


async def test_a_token_that_was_deleted_at_another_server_is_refused(api, monkeypatch):
    """The table of tokens may be old when the request arrives, but not when it is answered."""
    await fill(api)
    await turn_on(api)
    reader = await token(api, READS_WEB + 'key "a" { policy = "write" }')
    accessor = api.server.context.authorizer.principals.find(reader, 0).accessor
    (policy,) = [row.id for row in api.machine.state.acl.written_policies()]
    confirm = api.replica.read_index

    async def catch_up(timeout_s):
        if accessor in api.machine.state.acl.tokens:
            await api.server.write(AclTokenDelete(accessors=(accessor,)))
        return await confirm(timeout_s)

    monkeypatch.setattr(api.server.context.authorizer, "lags", lambda: True)
    requests = [
        ("PUT", "/v1/kv/a", {"data": b"1"}),
        ("PUT", "/v1/kv/a?flags=1", {"data": b"1"}),
        ("GET", "/v1/kv/a", {}),
        ("GET", "/v1/health/service/web", {}),
        ("GET", "/v1/session/list", {}),
        ("PUT", "/v1/txn", {"json": [{"KV": {"Verb": "get", "Key": "a"}}]}),
        ("PUT", "/v1/session/create", {"json": {"Node": "n1", "Checks": []}}),
    ]
    for method, path, options in requests:
        await put_token(api, reader, [policy])
        with monkeypatch.context() as patched:
            patched.setattr(api.replica, "read_index", catch_up)
            assert (await api.ask(method, path, **by(reader), **options))[0] == 403, path


async def test_a_new_right_counts_at_once_at_a_server_that_lagged_behind(api, monkeypatch):
    await api.json("PUT", "/v1/kv/a", data=b"1")
    await turn_on(api)
    reader = await token(api, "")
    confirm = api.replica.read_index

    async def catch_up(timeout_s):
        await put_policy(api, 'key "a" { policy = "read" }')
        return await confirm(timeout_s)

    monkeypatch.setattr(api.server.context.authorizer, "lags", lambda: True)
    monkeypatch.setattr(api.replica, "read_index", catch_up)
    for path, status in (("/v1/kv/a?pretty&stale", 403), ("/v1/kv/a?pretty", 200)):
        assert (await api.ask("GET", path, **by(reader)))[0] == status


async def test_other_tokens_do_not_wake_a_waiting_client(api):
    await turn_on(api)
    reader = await token(api, READS_WEB)
    body = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "web"}}
    index, (_, rows, answer) = await read_during(
        api,
        "/v1/health/service/web",
        reader,
        token(api, READS_ALL, "other"),
        api.json("PUT", "/v1/catalog/register", json=body, **by(MANAGEMENT)),
    )
    assert len(rows) == 1
    assert int(answer.headers["X-Consul-Index"]) > index


async def test_enforcement_ends_reads_that_began_before(api):
    """Those of the fast path get their present answer, the others are checked."""
    await fill(api)
    await api.json("PUT", "/v1/kv/a", data=b"1")
    async with asyncio.TaskGroup() as tasks:
        for count, path in enumerate(("kv/a?", "health/service/web?", "kv/?recurse&"), 1):
            _, _, answer = await api.ask("GET", f"/v1/{path}")
            index = answer.headers["X-Consul-Index"]
            tasks.create_task(api.ask("GET", f"/v1/{path}index={index}&wait=600s"))
            await api.waiting(count)
        await turn_on(api)
    status, _, _ = await api.ask("GET", "/v1/kv/a")
    assert status == 403, "the cached fast route must be forgotten"


@pytest.mark.parametrize("path", ["/v1/health/service/web", "/v1/kv/a/?recurse"])
async def test_a_stream_ends_when_the_rights_of_its_token_change(api, path, monkeypatch):
    monkeypatch.setattr("raftreg.http.reads.delta_streams.BEAT_S", 0.01)
    await fill(api)
    await turn_on(api)
    reader = await token(api, READS_WEB + 'key_prefix "a/" { policy = "read" }')
    headers = {"X-Consul-Token": reader, "Accept": "text/event-stream"}
    async with api.http.get(api.url + path, headers=headers) as answer:
        assert answer.status == 200
        await answer.content.readline()
        await put_policy(api, 'node "n1" { policy = "read" }')
        while await answer.content.readline():
            pass


async def test_a_stream_shows_only_readable_rows(api):
    await turn_on(api)
    await api.json("PUT", "/v1/kv/a/1", data=b"1", **by(MANAGEMENT))
    await api.json("PUT", "/v1/kv/b/1", data=b"1", **by(MANAGEMENT))
    seen = {}
    readers = {
        MANAGEMENT: ["a/1", "b/1"],
        await token(api, 'key_prefix "a/" { policy = "read" }', "a"): ["a/1"],
        await token(api, 'key_prefix "b/" { policy = "read" }', "b"): ["b/1"],
    }
    for secret in readers:
        headers = {"X-Consul-Token": secret, "Accept": "text/event-stream"}
        async with api.http.get(api.url + "/v1/kv/?recurse", headers=headers) as answer:
            async for line in answer.content:
                if line.startswith(b"data:"):
                    event = jsonlib.loads(line.removeprefix(b"data:"))
                    seen[secret] = [row["Key"] for row in event["Rows"]]
                    break
    assert seen == readers


async def test_audit_mode_answers_and_counts(api):
    await fill(api)
    await api.json("PUT", "/v1/kv/a/x", data=b"1")
    await turn_on(api, Mode.AUDIT)
    assert (await api.ask("GET", "/v1/kv/a/x"))[0] == 200
    assert (await api.ask("GET", "/v1/kv/a/x", **by("no such token")))[0] == 200
    for _ in range(2):
        _, rows, answer = await api.ask("GET", "/v1/health/service/web")
        assert len(rows) == 2
        assert FILTERED not in answer.headers
    assert missing_in(api) == {
        Missing(Resource.KEY, "a/x", Level.READ),
        Missing(Resource.SERVICE, "web", Level.READ),
        Missing(Resource.NODE, "n", Level.READ, below=True),
    }
    rows = api.server.context.authorizer.denials.all()
    counts = {(row.resource, row.source): row.times for row in rows}
    assert counts == {
        (Resource.KEY, "none"): 1,
        (Resource.KEY, "header"): 1,
        (Resource.SERVICE, "none"): 2,
        (Resource.NODE, "none"): 2,
    }


async def test_audit_mode_opens_no_snapshot_and_no_restore(api):
    """Their keys and tokens would be trusted later, when access control is enforced."""
    await turn_on(api, Mode.AUDIT)
    assert (await api.ask("GET", "/v1/snapshot"))[0] == 403
    async with api.http.get(api.url + "/v1/snapshot", **by(MANAGEMENT)) as answer:
        archive = await answer.read()
    path = "/v1/snapshot"
    assert (await api.ask("PUT", path, data=archive))[0] == 403
    assert (await api.ask("PUT", f"{path}?keep-tokens", data=archive))[0] == 403
    assert (await api.ask("PUT", path, data=archive, **by(MANAGEMENT)))[0] == 200


async def test_anonymous_callers_have_the_rights_of_the_anonymous_token(api):
    await fill(api)
    await turn_on(api)
    assert await api.json("GET", "/v1/catalog/services") == {}
    await let_anonymous(api, READS_ALL)
    assert set(await api.json("GET", "/v1/catalog/services")) == {"web", "secret"}


async def test_a_prepared_query_runs_with_its_own_token(api):
    await fill(api)
    await turn_on(api)
    reader = await token(api, READS_ALL)
    body = {"Name": "q", "Service": {"Service": "secret"}, "Token": reader}
    made = await api.json("POST", "/v1/query", json=body, **by(MANAGEMENT))
    assert len((await api.json("GET", "/v1/query/q/execute"))["Nodes"]) == 2
    stored = api.machine.state.queries.rows[made["ID"]].token
    assert reader not in stored
    await api.json("PUT", "/v1/kv/x", data=b"", **by(MANAGEMENT))
    accessor = api.server.context.authorizer.principals.find(reader, 0).accessor
    await api.server.write(AclTokenDelete(accessors=(accessor,)))
    assert (await api.ask("GET", "/v1/query/q/execute"))[0] == 403


async def test_a_transaction_reads_services_without_permission_for_their_node(api):
    """As in Consul, whose lists of the catalog need both."""
    await fill(api)
    await turn_on(api)
    reader = await token(api, 'service "web" { policy = "read" }')
    rows = [
        {"Service": {"Verb": "get", "Node": "n1", "Service": {"ID": each}}} for each in SERVICES
    ]
    found = await api.json("PUT", "/v1/txn", json=rows, **by(reader))
    assert [row["Service"]["Service"] for row in found["Results"]] == ["web"]


async def test_a_refusal_names_an_intention_as_its_caller_does(api):
    """The id tells nothing about the services."""
    await turn_on(api)
    body = {"SourceName": "web", "DestinationName": "secret", "Action": "allow"}
    made = await api.json("POST", "/v1/connect/intentions", json=body, **by(MANAGEMENT))
    status, text, _ = await api.ask("GET", f"/v1/connect/intentions/{made['ID']}")
    assert (status, made["ID"] in text, "secret" in text) == (403, True, False)


async def test_a_proxy_takes_calls_only_for_services_of_its_owner(api):
    """Otherwise discovery would send the callers of one service to a program of another."""
    await turn_on(api)
    rules = 'service "proxy" { policy = "write" } node "n1" { policy = "write" }'
    owner = await token(api, rules)
    proxy = {"Kind": "connect-proxy", "Port": 1, "Proxy": {"DestinationServiceName": "web"}}
    row = {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "proxy", **proxy}}
    status, text, _ = await api.ask("PUT", "/v1/catalog/register", json=row, **by(owner))
    assert (status, "'service:write' on \"web\"" in text) == (403, True)
    await token(api, rules + 'service "web" { policy = "write" }')
    await api.json("PUT", "/v1/catalog/register", json=row, **by(owner))


async def test_calls_can_be_sent_only_to_readable_services(api):
    """Proxies would show the instances of a hidden service to its caller."""
    await fill(api)
    await turn_on(api)
    owner = await token(api, 'service "web" { policy = "write" }')
    entry = {"Kind": "service-resolver", "Name": "web", "Redirect": {"Service": "secret"}}
    one, batch = ("/v1/config", entry), ("/v1/mesh/config", {"Operations": [{"Write": entry}]})
    for path, body in (one, batch):
        status, text, _ = await api.ask("PUT", path, json=body, **by(owner))
        assert (status, "'service:read' on \"secret\"" in str(text)) == (403, True), text
    await token(api, 'service "web" { policy = "write" } service "secret" { policy = "read" }')
    for path, body in (one, batch):
        await api.json("PUT", path, json=body, **by(owner))


async def test_a_policy_that_is_deleted_ends_its_rights(api):
    await turn_on(api)
    reader = await token(api, 'key "a" { policy = "write" }')
    assert (await api.ask("PUT", "/v1/kv/a", data=b"1", **by(reader)))[0] == 200
    (policy,) = [row.id for row in api.machine.state.acl.written_policies()]
    change = api.server.write(AclPolicyDelete(id=policy))
    _, (status, _, _) = await read_during(api, "/v1/kv/a", reader, change)
    assert status == 403


RULES = {
    "all": READS_ALL,
    "web": READS_WEB,
    "secret": 'service "secret" { policy = "read" } node "n2" { policy = "read" }',
    "nodes": 'node_prefix "" { policy = "read" }',
}
PATHS = (
    "/v1/health/service/web",
    "/v1/health/service/secret",
    "/v1/catalog/services",
    "/v1/catalog/nodes",
    "/v1/catalog/node/n2",
    "/v1/health/state/any",
    "/v1/health/services",
    "/v1/internal/ui/services",
)


@settings(
    max_examples=examples(15),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(requests=st.lists(st.tuples(st.sampled_from(sorted(RULES)), st.sampled_from(PATHS))))
def test_nobody_gets_an_answer_that_was_made_for_others(requests):
    """Shared and cached responses: any callers in any order get what they get alone."""
    asyncio.run(_compare(requests))


async def _compare(requests):
    async with running(SystemClock()) as shared, running(SystemClock()) as fresh:
        secrets = {}
        for api in (shared, fresh):
            await fill(api)
            await turn_on(api)
            secrets = {name: await token(api, rules, name) for name, rules in RULES.items()}
        for name, path in requests:
            fresh.server.context.reads.rendered.clear()
            answers = [
                (await api.ask("GET", path, **by(secrets[name])))[:2] for api in (shared, fresh)
            ]
            assert answers[0] == answers[1]


@pytest.mark.parametrize(
    ("method", "path"),
    [
        ("PUT", "/v1/kv/a"),
        ("GET", "/v1/kv/a"),
        ("GET", "/v1/snapshot"),
        ("GET", "/v1/agent/metrics"),
    ],
)
async def test_a_server_without_the_tables_answers_nobody(monkeypatch, fast_path, method, path):
    """A server that joins has an empty state, in which access control is off."""
    monkeypatch.setattr(AccessUpkeep, "next_command", lambda _: None)
    acl = AccessSettings(enabled=True, enforce=False)
    async with running(SystemClock(), acl=acl, fast_path=fast_path) as api:
        confirm = api.replica.read_index

        async def catch_up(timeout_s):
            await turn_on(api)
            return await confirm(timeout_s)

        with monkeypatch.context() as patched:
            patched.setattr(api.replica, "read_index", catch_up)
            assert (await api.ask(method, path))[0] == 403


async def test_a_server_that_has_caught_up_needs_no_token_while_access_control_is_off(
    monkeypatch, fast_path
):
    """The leader has not turned it on yet."""
    monkeypatch.setattr(AccessUpkeep, "next_command", lambda _: None)
    acl = AccessSettings(enabled=True, enforce=False)
    async with running(SystemClock(), acl=acl, fast_path=fast_path) as api:
        for _ in range(2):
            await api.json("PUT", "/v1/kv/a", data=b"1")
            await api.json("GET", "/v1/kv/a")
        assert not api.server.context.authorizer.is_on
