"""Requests that one datacenter forwards to another."""

import asyncio
import re

import pytest

from raftreg.client import RegistryClient
from raftreg.core.access.records import hash_secret
from raftreg.core.access.rights import EVERYTHING
from raftreg.core.datacenters.rights import packed
from raftreg.errors import DeadlineExceeded, UnknownOutcome
from raftreg.server.datacenters import forwarding, remote
from raftreg.server.datacenters.protocol import RULES_HEADER
from tests.server.access_rig import MANAGEMENT, by, token
from tests.server.datacenters.conftest import ADMIN
from tests.support.streams import stream_server
from tests.support.waiting import eventually

KEYS = 'key_prefix "" { policy = "write" }'
OPEN = re.compile(
    r"\w+ /v1/(kv|txn|session|event|query|catalog|health|coordinate|status|internal/ui)\b"
    r"|GET /v1/(config/|history$|history/why/)"
)


@pytest.fixture
async def trusting(pair):
    await pair[1].admin("PUT", "/v1/datacenter/west", {"Policies": ["global-management"]})
    return pair


def requests_of(site):
    """Return method and path of a request for each route below /v1."""
    return [
        (route.method.replace("*", "GET"), re.sub(r"{\w+}", "x", path.replace("{verb}", "pass")))
        for route in site.server.application().router.routes()
        if route.method != "HEAD" and (path := route.resource.canonical).startswith("/v1/")
    ]


async def test_a_caller_gets_what_its_token_and_the_grant_both_allow(pair):
    west, east = pair
    caller = by(await token(west, 'key_prefix "a" { policy = "write" }'))
    await east.grant(west, 'key "ab" { policy = "write" }\nkey "b" { policy = "write" }')
    texts = [(await west.ask("PUT", f"/v1/kv/{k}?dc=east", **caller))[1] for k in ("ab", "a", "b")]
    assert texts == [
        True,
        'Permission denied: east does not grant key:write on "a" to west; '
        "see raftreg datacenter update",
        "Permission denied: the token lacks permission 'key:write' on \"b\" in east",
    ]
    assert (list(east.machine.state.kv.rows), list(west.machine.state.kv.rows)) == (["ab"], [])


@pytest.mark.parametrize(
    ("valid_in", "local", "status"),
    [(["east"], False, 200), (["dc1", "west"], False, 403), ([], True, 403)],
)
async def test_local_tokens_and_policies_stay_local(trusting, valid_in, local, status):
    west, _ = trusting
    await west.admin("PUT", "/v1/acl/policy", {"Name": "p", "Rules": KEYS, "Datacenters": valid_in})
    made = await west.admin("PUT", "/v1/acl/token", {"Policies": [{"Name": "p"}], "Local": local})
    found, text, _ = await west.ask("PUT", "/v1/kv/a?dc=east", **by(made["SecretID"]))
    assert (found, "it is a Local token" in str(text)) == (status, local)


async def test_no_route_answers_locally_and_no_secret_crosses(trusting):
    west, east = trusting
    await west.add("x", "x", Address="10.9.9.9")
    index, east.relay.sent = west.machine.state.index, bytearray()
    headers = {"X-Consul-Token": MANAGEMENT, "Authorization": f"Bearer {MANAGEMENT}"}
    body = {"token": MANAGEMENT, "WriteRequest": {"Token": MANAGEMENT}, "Node": "y", "Address": "y"}
    for method, path in requests_of(west):
        if not re.match(r"/v1/(agent/|openapi|(catalog|coordinate)/datacenters)", path):
            target = f"{path}?dc=east&token={MANAGEMENT}"
            sent = None if path.startswith(("/v1/kv", "/v1/event")) else body
            status, text, _ = await west.ask(method, target, headers=headers, json=sent)
            if "takes no body" in str(text):
                status, text, _ = await west.ask(method, target, headers=headers)
            assert "10.9.9.9" not in str(text), path
            assert "Internal error" not in str(text), path
            is_refused = status == 403 and "call a server of east" in text
            assert is_refused != bool(OPEN.match(f"{method} {path}")), (method, path, text)
    assert west.machine.state.index == index
    assert b"PUT /v1/catalog/register" in east.relay.sent
    digest = hash_secret(MANAGEMENT)
    assert not any(s in east.relay.sent for s in (MANAGEMENT.encode(), digest.hex().encode()))


async def test_the_secret_of_a_datacenter_opens_no_other_route(trusting, site):
    west, east = trusting
    await east.join(await site("south"))
    rules = packed(EVERYTHING, only_lookups=False)
    sent = {"headers": {"X-Consul-Token": west.of(east).row.secret.value, RULES_HEADER: rules}}
    for method, path in requests_of(east):
        if not OPEN.match(f"{method} {path}") and not path.endswith(("/poll", "/feed")):
            status, _, _ = await east.ask(method, f"{path}?dc=east&from-dc=west", **sent)
            assert status == 403, path
    queries = ("dc=east&from-dc=west", "", "dc=south&from-dc=west", "dc=east&from-dc=south")
    statuses = [(await east.ask("PUT", f"/v1/kv/a?{each}", **sent))[0] for each in queries]
    assert statuses == [200, 403, 403, 403]


async def test_a_body_can_name_the_datacenter(trusting):
    west, east = trusting
    await west.add("n2", "db", Datacenter="east", NodeMeta={"token": "kept"})
    body = {"Datacenter": "east", "Node": "n2", "Checks": []}
    made = await west.admin("PUT", "/v1/session/create", body)
    assert made["ID"] in east.machine.state.sessions
    assert east.machine.state.catalog.nodes["n2"].meta == {"token": "kept"}
    assert not west.machine.state.catalog.nodes


async def test_a_request_id_takes_effect_once_for_each_token(trusting):
    west, east = trusting
    other, values = await token(west, KEYS), []
    for secret, value in ((MANAGEMENT, b"1"), (MANAGEMENT, b"2"), (other, b"3")):
        headers = {"X-Consul-Token": secret, "X-Raftreg-Request-Id": "p/1/1"}
        await west.json("PUT", "/v1/kv/a?dc=east", data=value, headers=headers)
        values.append(east.machine.state.kv.rows["a"].value)
    assert values == [b"1", b"1", b"3"]


@pytest.mark.parametrize(
    ("event", "status"), [("write", 200), ("token", 403), ("grant", 403), ("cut", 500)]
)
async def test_a_blocking_query_ends(trusting, monkeypatch, event, status):
    west, east = trusting
    caller = by(await token(west, KEYS))
    accessor = (await west.json("GET", "/v1/acl/token/self", **caller))["AccessorID"]
    path = f"/v1/kv/a?dc=east&index={east.machine.state.index}"
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(west.ask("GET", path, **caller))
        await eventually(lambda: east.server.context.reads.hub.waiters(("kv", "a"), 1))
        if event == "token":
            await west.admin("DELETE", f"/v1/acl/token/{accessor}")
        elif event == "grant":
            await east.admin("PUT", "/v1/datacenter/west", {"Policies": []})
        elif event == "cut":
            monkeypatch.setattr(remote, "POLL_DEADLINE_S", 0.1)
            west.lose(east)
        await east.admin("PUT", "/v1/kv/a")
    assert waiting.result()[0] == status


async def test_responses_share_a_limit_of_memory(trusting, monkeypatch):
    west, east = trusting
    monkeypatch.setattr(forwarding, "BUFFERED_BYTES_MAX", 1_000)
    for size, status in ((900, 200), (1_100, 500), (900, 200)):
        await east.json("PUT", "/v1/kv/a", data=b"x" * size, **ADMIN)
        assert (await west.ask("GET", "/v1/kv/a?raw&dc=east", **ADMIN))[0] == status


async def test_an_event_stream_is_relayed(trusting):
    west, east = trusting
    headers = {**ADMIN["headers"], "Accept": "text/event-stream"}
    async with west.http.get(f"{west.url}/v1/kv/?recurse&dc=east", headers=headers) as response:
        await east.admin("PUT", "/v1/kv/later")
        assert (await response.content.readuntil(b"later")).endswith(b"later")


def answering(*responses):
    """Return a server that sends these responses in turn, and then the last one; b"": none."""
    left = list(responses)

    async def answer(reader, writer):
        if b"/v1/kv" in await reader.read(1 << 16):
            writer.write(left.pop(0) if left[1:] else left[0])
        writer.close()

    return stream_server(answer)


def head(status, *fields):
    return "\r\n".join((f"HTTP/1.1 {status} X", "Connection: close", *fields, "", "")).encode()


@pytest.mark.parametrize(
    ("responses", "expected"),
    [
        ([b""], (500, "unknown_outcome")),
        ([head(429)], (429, None)),
        ([b"", head(429)], (500, "unknown_outcome")),
        ([head(302, "Location: /")], (500, "unknown_outcome")),
        ([head(200, "Content-Length: 999999999")], (500, "unknown_outcome")),
        ([head(200, "Content-Type: text/html", "Set-Cookie: a=b")], (200, None)),
    ],
)
async def test_responses_of_the_other_side_are_not_trusted(site, responses, expected):
    west, east = await site("west", write_timeout_s=2), await site("east")
    await west.join(east)
    async with answering(*responses) as port:
        west.of(east).client.use([f"127.0.0.1:{port}"])
        status, _, response = await west.ask("PUT", "/v1/kv/a?dc=east")
    assert (status, response.headers.get("X-Raftreg-Error")) == expected
    assert (response.content_type, response.cookies) == ("text/plain", {})


async def test_a_missing_path_does_not_hide_an_earlier_unknown_outcome():
    refusal = head(500, "X-Raftreg-Error: no_path_to_datacenter")
    async with answering(b"", refusal) as port, RegistryClient(f"127.0.0.1:{port}") as client:
        # The client retries until its deadline, which may fall into an attempt.
        with pytest.raises((UnknownOutcome, DeadlineExceeded)):
            await client.request("PUT", "/v1/kv/a")
