"""What the token of an agent can do at the internal routes, and what other tokens can't."""

import aiohttp
import msgspec
import pytest

from raftreg.core.access.commands import AclTokenDelete, AclTokenSet
from raftreg.core.access.records import AclToken, Grants, Mode, NodeIdentity, hash_secret
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import Register
from raftreg.http.access.denials import GROUPS_MAX, TEXT_CHARS_MAX, Denial, encode_report
from raftreg.http.reply import AGENT_HEADER
from raftreg.model import Node, ServiceInstance
from raftreg.schema.catalog.node_sync import NodeSyncRequest
from raftreg.server.view import writer
from tests.server.access_rig import MANAGEMENT, by, put_policy, token, turn_on

VIEW = "/v1/internal/view?acl"
AGENT = "22222222-2222-4222-8222-222222222222"


def as_agent(secret=AGENT, node="n1"):
    return {"headers": {"X-Consul-Token": secret, AGENT_HEADER: node}}


async def put_agent_token(api, *policies, **fields):
    """Write the token `AGENT`, with the identity of the node n1."""
    grants = Grants(policies=policies, node_identities=(NodeIdentity(name="n1", datacenter="dc1"),))
    row = AclToken(accessor="agent", secret_hash=hash_secret(AGENT), grants=grants, **fields)
    await api.server.write(AclTokenSet(token=row, update="agent" in api.machine.state.acl.tokens))


async def read_until(response, marker):
    """Return a stream's bytes up to a marker, or up to its end."""
    data = b""
    try:
        while marker not in data and (more := await response.content.readany()):
            data += more
    except aiohttp.ClientPayloadError:
        return data
    return data


async def test_an_agent_reads_the_catalog_and_hashes_but_no_keys_or_secrets(api):
    await api.register("other-host", "payments")
    await api.json("PUT", "/v1/kv/key-name", data=b"key-value")
    await turn_on(api)
    await put_agent_token(api)
    await put_policy(api, 'key "named-in-a-rule" { policy = "read" }')
    async with api.http.get(api.url + VIEW, **as_agent()) as response:
        data = await read_until(response, b"beat")
    for shown in (b"other-host", b"payments", b"named-in-a-rule", hash_secret(MANAGEMENT)):
        assert shown in data
    for hidden in (b"key-name", b"key-value", MANAGEMENT.encode()):
        assert hidden not in data


async def test_an_agent_changes_no_other_host(api):
    await api.register("n2", "db")
    await turn_on(api)
    await put_agent_token(api)
    index = api.machine.state.index
    sync = msgspec.to_builtins(NodeSyncRequest(node=Node(name="n2", address="10.6.6.6"), full=True))
    for path, body in (
        ("internal/node-sync", sync),
        ("internal/renew", {"nodes": [{"name": "n2"}]}),
        ("internal/denials", []),
        ("internal/problems", []),
        ("internal/mesh/report", {}),
        ("catalog/deregister", {"Node": "n2"}),
        ("catalog/register", {"Node": "n1", "Address": "10.0.0.1", "Service": {"Service": "db"}}),
    ):
        status, text, _ = await api.ask("PUT", f"/v1/{path}", json=body, **as_agent(node="n2"))
        assert status == 403, (path, text)
    assert api.machine.state.index == index


@pytest.mark.parametrize(
    "more", ["", 'service_prefix "" { policy = "read" } service "pay" { policy = "deny" }']
)
async def test_the_view_needs_the_right_to_read_all_services(api, more):
    await turn_on(api)
    secret = await token(api, 'node "x" { policy = "write" } ' + more)
    async with api.http.get(api.url + VIEW, **as_agent(secret, "x")) as response:
        assert response.status == 403
        assert "service:read" in await response.text()


async def test_a_refusal_does_not_name_the_node_of_an_address(api):
    await api.register("hidden-host")
    await turn_on(api)
    for secret in ("", await token(api, 'node "x" { policy = "write" }')):
        headers = {"X-Forwarded-For": "10.0.0.1", "X-Consul-Token": secret}
        status, text, _ = await api.ask("GET", VIEW, headers=headers)
        assert status == 403
        assert "hidden-host" not in text


async def test_a_refusal_does_not_name_the_node_of_an_id(api):
    node_id = "44444444-4444-4444-8444-444444444444"
    await api.register("hidden-host", ID=node_id)
    created = await api.json(
        "PUT", "/v1/session/create", json={"Node": "hidden-host", "Checks": []}
    )
    await turn_on(api)
    await put_agent_token(api)
    sync = NodeSyncRequest(node=Node(name="n1", id=node_id, address="10.0.0.2"))
    for path, body in (
        ("node-sync", msgspec.to_builtins(sync)),
        ("renew", {"sessions": [created["ID"]]}),
    ):
        status, text, _ = await api.ask("PUT", f"/v1/internal/{path}", json=body, **as_agent())
        assert status == 403
        assert "hidden-host" not in text


@pytest.mark.parametrize("end", ["deleted", "changed", "expired"])
async def test_the_view_sends_nothing_after_the_end_of_its_rights(timed, monkeypatch, end):
    """The next beat is far away."""
    monkeypatch.setattr(writer, "BEAT_S", 1e6)
    await turn_on(timed)
    expires_ms = int(timed.clock.wall() * 1000) + 500 if end == "expired" else 0
    await put_agent_token(timed, expires_ms=expires_ms)
    denying = await put_policy(timed, 'service_prefix "" { policy = "deny" }')
    async with timed.http.get(timed.url + VIEW, **as_agent()) as response:
        await read_until(response, b"beat")
        if end == "deleted":
            await timed.server.write(AclTokenDelete(accessors=("agent",)))
        elif end == "changed":
            await put_agent_token(timed, denying)
        else:
            timed.advance(1.0)
        await timed.server.write(Register(node=Node(name="too-late", address="10.0.0.2")))
        assert b"too-late" not in await read_until(response, b"too-late")


async def test_the_view_goes_on_when_enforcement_begins(api):
    await turn_on(api, Mode.AUDIT)
    await put_agent_token(api)
    async with api.http.get(api.url + VIEW, **as_agent()) as response:
        await read_until(response, b"beat")
        await turn_on(api)
        assert b"enforce" in await read_until(response, b"enforce")


async def test_unknown_tokens_in_a_sync_cost_one_confirmation(api, monkeypatch):
    await turn_on(api)
    await put_agent_token(api)
    confirmations, confirm = [], api.replica.read_index
    monkeypatch.setattr(api.replica, "read_index", lambda s: confirmations.append(s) or confirm(s))
    sync = NodeSyncRequest(
        node=Node(name="n1", address="10.0.0.1"),
        services=(ServiceInstance(node="n1", id="web", name="web"),),
        tokens={f"service {n}": str(n) for n in range(5000)} | {"service web": MANAGEMENT},
    )
    body = msgspec.to_builtins(sync)
    assert await api.json("PUT", "/v1/internal/node-sync", json=body, **as_agent()) is True
    assert len(confirmations) == 1


async def test_the_leader_keeps_a_limited_part_of_reported_denials(api):
    await turn_on(api)
    texts = dict.fromkeys(("accessor", "description", "source", "name"), "x" * 20_000)
    denial = Denial(**texts, resource=Resource.KEY, level=Level.READ, times=1, last_ms=2**62)
    short = msgspec.structs.replace(denial, **dict.fromkeys(texts, "x"))
    data = encode_report([denial, *[short] * GROUPS_MAX])
    await api.json("PUT", "/v1/internal/denials", data=data, **as_agent(MANAGEMENT, "n" * 1000))
    rows = await api.json("GET", "/v1/acl/denials", **by(MANAGEMENT))
    assert len(rows) == GROUPS_MAX
    assert max(len(str(value)) for row in rows for value in row.values()) == TEXT_CHARS_MAX
    data = encode_report([msgspec.structs.replace(short, times=2**70)])
    assert (await api.ask("PUT", "/v1/internal/denials", data=data, **by(MANAGEMENT)))[0] == 400


async def test_only_the_host_of_a_server_may_name_its_http_address(api):
    """Agents send their tokens there."""
    await api.register("s1", "db")
    await turn_on(api)
    secret = await token(api, 'service_prefix "" { policy = "write" }')
    for meta, expected in (("other", 200), ("raftreg-http", 403), ("raftreg-https", 403)):
        service = {"Service": "consul", "Meta": {meta: "10.6.6.6:8500"}}
        body = {"Node": "s1", "Address": "10.0.0.1", "SkipNodeUpdate": True, "Service": service}
        status, text, _ = await api.ask("PUT", "/v1/catalog/register", json=body, **by(secret))
        assert status == expected, text
