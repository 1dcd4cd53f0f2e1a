"""A request that will be refused is not validated, waits for nothing, and is no log entry."""

import pytest

from tests.server.access.rights.world import Request, Rules, world
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

UNKNOWN = "00000000-0000-4000-8000-000000000001"
NODE = {"Node": "n2", "Address": "127.0.0.1"}
PATTERNS = [rf"\pL{{40}}{number}" for number in range(250)]
ROUTER = {
    "Kind": "service-router",
    "Name": "web",
    "Routes": [{"Match": {"HTTP": {"PathRegex": each}}} for each in PATTERNS],
}
RESOLVER = {
    "Kind": "service-resolver",
    "Name": "web",
    "Subsets": {f"s{n}": {"Filter": f"Node.Node matches `{PATTERNS[n]}`"} for n in range(200)},
}
BAD_SERVICE = {"Service": "web", "Port": "none"}
#: Validation refuses each of these bodies.
INVALID = [
    ("PUT /v1/config", ROUTER | {"Unknown": 1}),
    ("PUT /v1/config", RESOLVER),
    ("PUT /v1/mesh/config", {"Operations": [{"Write": RESOLVER}]}),
    ("PUT /v1/catalog/register", NODE | {"Checks": [{"Status": "?"}] + [{"Name": "c"}] * 30_000}),
    ("PUT /v1/catalog/register", NODE | {"Service": BAD_SERVICE}),
    ("PUT /v1/txn", [{"Service": {"Verb": "set", "Node": "n2", "Service": BAD_SERVICE}}]),
    ("PUT /v1/session/create", {"Node": "n2", "ServiceChecks": [1]}),
    ("POST /v1/query", {"Template": {"Type": "name_prefix_match", "Regexp": "("}}),
    ("POST /v1/connect/intentions", {"DestinationName": "web", "Permissions": [1]}),
    ("PUT /v1/connect/intentions/exact?source=a&destination=web", {"Permissions": [1]}),
    ("PUT /v1/agent/service/register", {"Name": "web", "Checks": [{"Unknown": 1}]}),
    ("PUT /v1/agent/check/register", {"Name": "c", "ServiceID": "web", "Unknown": 1}),
]


async def test_the_permission_is_checked_before_the_body():
    async with world(Rules({})) as made:
        for route, body in INVALID:
            request = Request(route, route.split()[1], body)
            assert (await made.send(request, MANAGEMENT)).status in (400, 413), route
            assert "Permission denied" in (await made.send(request)).text, route


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("PUT", "catalog/register", NODE),
        ("PUT", "catalog/deregister", {"Node": "n2", "ServiceID": "web"}),
        ("PUT", "health/external/pass/n2/c1", None),
        ("PUT", "txn", [{"Check": {"Verb": "delete", "Check": {"Node": "n2", "CheckID": "c"}}}]),
        ("PUT", "session/create", {"Node": "n2"}),
        ("PUT", "mesh/config", {"Operations": [{"Delete": {"Kind": "mesh", "Name": "mesh"}}]}),
        ("DELETE", "connect/intentions/exact?source=a&destination=web", None),
    ],
)
async def test_a_leader_refuses_without_a_read_index(api, monkeypatch, method, path, body):
    await turn_on(api)
    secret = await token(api, 'service "blog" { policy = "write" }')
    waits = []

    async def ready(options):
        waits.append(options)

    monkeypatch.setattr(api.server.context.reads, "ready", ready)
    _, text, _ = await api.ask(method, f"/v1/{path}", json=body, **by(secret))
    assert ("Permission denied" in str(text), waits) == (True, [])


@pytest.mark.parametrize(
    ("method", "path", "body", "status"),
    [
        ("PUT", f"session/destroy/{UNKNOWN}", None, 200),
        ("PUT", f"session/renew/{UNKNOWN}", None, 404),
        ("DELETE", f"connect/intentions/{UNKNOWN}", None, 200),
        ("DELETE", f"query/{UNKNOWN}", None, 404),
        ("PUT", f"query/{UNKNOWN}", {"Session": UNKNOWN, "Service": {"Service": "a"}}, 404),
        ("POST", "query", {"Session": UNKNOWN, "Service": {"Service": "a"}}, 500),
        ("POST", "query", {"Service": {"Service": "a"}}, 400),
        ("PUT", "catalog/register", NODE, 200),
    ],
)
async def test_a_write_without_an_effect_is_answered_without_the_log(
    api, method, path, body, status
):
    """The response is the same as without access control."""
    await api.json("PUT", "/v1/catalog/register", json=NODE)
    expected = (await api.ask(method, f"/v1/{path}", json=body))[:2]
    await turn_on(api)
    index, headers = api.machine.state.index, {"X-Raftreg-Request-Id": "client/1/1"}
    assert (await api.ask(method, f"/v1/{path}", json=body, headers=headers))[:2] == expected
    assert (expected[0], api.machine.state.index) == (status, index)


async def test_a_registration_with_55_000_checks_is_not_parsed():
    async with world(Rules({})) as made:
        body = NODE | {"Checks": [{"Name": "c"}] * 55_000}
        route = "PUT /v1/catalog/register"
        assert (await made.send(Request(route, route.split()[1], body))).status == 413
