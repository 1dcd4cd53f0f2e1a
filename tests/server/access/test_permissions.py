"""Every route of a server answers with exactly the permission that it needs, and not without."""

from dataclasses import dataclass
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftreg.core.commands import CoordinateUpdate
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.operation import needs_of
from raftreg.http.reply import AGENT_HEADER
from raftreg.model import Coordinate, NodeCoordinate
from tests.server.access_rig import MANAGEMENT, by, token, turn_on

SESSION, QUERY, INTENTION = "{session}", "{query}", "{intention}"


@dataclass(frozen=True)
class Try:
    """A request that needs a permission.

    Attributes:
        rules: Rules that suffice.
        shows: Part of the response that the caller sees only with them. "": status 403 without.
    """

    path: str
    rules: str
    shows: str = ""
    json: Any = None


def node(level, name="n1"):
    return f'node "{name}" {{ policy = "{level}" }}'


def service(level, name="web"):
    return f'service "{name}" {{ policy = "{level}" }}'


def rule(kind, name, level):
    return f'{kind} "{name}" {{ policy = "{level}" }}'


ALL_KEYS = rule("key_prefix", "", "write")
SEES_WEB = node("read") + service("read")
DEFAULTS = {"Kind": "service-defaults", "Name": "web", "Protocol": "http"}
V2 = 'Service.Meta.version == "v2"'
INTENTIONS = rule("service", "api", "read").replace("}", 'intentions = "read" }')
CHANGES_INTENTIONS = rule("service", "api", "read").replace("}", 'intentions = "write" }')
ALLOW = {"SourceName": "web", "DestinationName": "api", "Action": "allow"}
PAIR = "?source=web&destination=api"
NAMED = '"Name":"web"'

N1 = {"Node": "n1", "Address": "10.0.0.1", "SkipNodeUpdate": True}

TRIES = {
    "GET /v1/kv/{key}": [
        Try("/v1/kv/a/x", rule("key", "a/x", "read")),
        Try("/v1/kv/a?recurse", rule("key_prefix", "a/", "read"), "a/x"),
        Try("/v1/kv/a?keys", rule("key_prefix", "a/", "read"), "a/x"),
    ],
    "PUT /v1/kv/{key}": [Try("/v1/kv/a/x", rule("key", "a/x", "write"))],
    "DELETE /v1/kv/{key}": [
        Try("/v1/kv/b", rule("key", "b", "write")),
        Try("/v1/kv/c/?recurse", rule("key_prefix", "c/", "write")),
    ],
    "PUT /v1/txn": [
        Try("/v1/txn", rule("key", "a/x", "read"), "a/x", [{"KV": {"Verb": "get", "Key": "a/x"}}])
    ],
    "PUT /v1/catalog/register": [
        Try("/v1/catalog/register", node("write", "n3"), json={"Node": "n3", "Address": "1.1.1.1"}),
        Try(
            "/v1/catalog/register",
            service("write", "db"),
            json=N1 | {"Service": {"Service": "db"}},
        ),
    ],
    "PUT /v1/catalog/deregister": [
        Try("/v1/catalog/deregister", node("write", "n2"), json={"Node": "n2"}),
        Try(
            "/v1/catalog/deregister",
            service("write", "api"),
            json={"Node": "n1", "ServiceID": "api"},
        ),
    ],
    "PUT /v1/health/external/{verb}/{node}/{check}": [
        Try("/v1/health/external/pass/n1/c1", node("write"))
    ],
    "PUT /v1/session/create": [
        Try("/v1/session/create", rule("session", "n1", "write"), json={"Node": "n1", "Checks": []})
    ],
    "PUT /v1/session/destroy/{id}": [
        Try(f"/v1/session/destroy/{SESSION}", rule("session", "n1", "write"))
    ],
    "PUT /v1/session/renew/{id}": [
        Try(f"/v1/session/renew/{SESSION}", rule("session", "n1", "write"))
    ],
    "GET /v1/session/info/{id}": [
        Try(f"/v1/session/info/{SESSION}", rule("session", "n1", "read"), '"n1"')
    ],
    "GET /v1/session/node/{node}": [
        Try("/v1/session/node/n1", rule("session", "n1", "read"), '"n1"')
    ],
    "GET /v1/session/list": [Try("/v1/session/list", rule("session", "n1", "read"), '"n1"')],
    "POST /v1/query": [
        Try(
            "/v1/query",
            rule("query", "other", "write"),
            json={"Name": "other", "Service": {"Service": "web"}},
        )
    ],
    "GET /v1/query": [Try("/v1/query", rule("query", "q", "read"), '"q"')],
    "GET /v1/query/{id}/execute": [Try("/v1/query/q/execute", SEES_WEB, '"ID":"web"')],
    "GET /v1/query/{id}/explain": [Try("/v1/query/q/explain", rule("query", "q", "read"))],
    "GET /v1/query/{id}": [Try(f"/v1/query/{QUERY}", rule("query", "q", "read"))],
    "PUT /v1/query/{id}": [
        Try(
            f"/v1/query/{QUERY}",
            rule("query", "q", "write"),
            json={"Name": "q", "Service": {"Service": "web"}},
        )
    ],
    "DELETE /v1/query/{id}": [Try(f"/v1/query/{QUERY}", rule("query", "q", "write"))],
    "GET /v1/coordinate/datacenters": [
        Try("/v1/coordinate/datacenters", node("read", "s1"), '"Node":"s1"')
    ],
    "GET /v1/coordinate/nodes": [Try("/v1/coordinate/nodes", node("read"), '"Node":"n1"')],
    "GET /v1/coordinate/node/{node}": [Try("/v1/coordinate/node/n1", node("read"))],
    "PUT /v1/coordinate/update": [
        Try("/v1/coordinate/update", node("write"), json={"Node": "n1", "Coord": {"Vec": [0] * 8}})
    ],
    "GET /v1/internal/ping": [Try("/v1/internal/ping?node=n1", node("read"), '"Known":true')],
    "GET /v1/operator/raft/configuration": [
        Try("/v1/operator/raft/configuration", 'operator = "read"')
    ],
    "DELETE /v1/operator/raft/peer": [Try("/v1/operator/raft/peer?id=none", 'operator = "write"')],
    "PUT /v1/operator/raft/add": [Try("/v1/operator/raft/add", 'operator = "write"')],
    "PUT /v1/operator/raft/transfer-leader": [
        Try("/v1/operator/raft/transfer-leader?id=none", 'operator = "write"')
    ],
    "POST /v1/operator/raft/transfer-leader": [
        Try("/v1/operator/raft/transfer-leader?id=none", 'operator = "write"')
    ],
    "GET /v1/operator/autopilot/configuration": [
        Try("/v1/operator/autopilot/configuration", 'operator = "read"')
    ],
    "PUT /v1/operator/autopilot/configuration": [
        Try("/v1/operator/autopilot/configuration", 'operator = "write"', json={})
    ],
    "GET /v1/operator/autopilot/health": [
        Try("/v1/operator/autopilot/health", 'operator = "read"')
    ],
    "GET /v1/operator/autopilot/state": [Try("/v1/operator/autopilot/state", 'operator = "read"')],
    "GET /v1/operator/usage": [Try("/v1/operator/usage", 'operator = "read"')],
    "GET /v1/operator/keyring": [Try("/v1/operator/keyring", 'keyring = "read"')],
    **{
        f"{method} /v1/operator/keyring": [
            Try("/v1/operator/keyring", 'keyring = "write"', json={"Key": "x"})
        ]
        for method in ("POST", "PUT", "DELETE")
    },
    "GET /v1/snapshot": [Try("/v1/snapshot", 'acl = "write"')],
    "PUT /v1/snapshot": [Try("/v1/snapshot", 'acl = "write"')],
    "PUT /v1/event/fire/{name}": [Try("/v1/event/fire/deploy", rule("event", "deploy", "write"))],
    "GET /v1/datacenters": [Try("/v1/datacenters", 'operator = "read"')],
    "GET /v1/history/status": [Try("/v1/history/status", 'operator = "read"')],
    "GET /v1/history/why/{name}": [Try("/v1/history/why/web", SEES_WEB, '"ID":"web"')],
    "PUT /v1/history/settings": [
        Try("/v1/history/settings", 'operator = "write"', json={"KeepsValues": True})
    ],
    "DELETE /v1/history/catalog": [
        Try("/v1/history/catalog?service=web", rule("service", "web", "write")),
        Try("/v1/history/catalog?node=n1", rule("node", "n1", "write")),
    ],
    "DELETE /v1/history/values/{key}": [
        Try("/v1/history/values/b", rule("key", "b", "write")),
        Try("/v1/history/values/c/?recurse", rule("key_prefix", "c/", "write")),
    ],
    "GET /v1/event/list": [Try("/v1/event/list", rule("event", "deploy", "read"), "deploy")],
    "GET /v1/internal/shared-keys": [
        Try("/v1/internal/shared-keys", rule("key", "raftreg/bridge/", "read"))
    ],
    "PUT /v1/internal/shared-keys": [
        Try("/v1/internal/shared-keys?cas=99", ALL_KEYS, json={"Bridge": "b", "Fence": "f"})
    ],
    "GET /v1/internal/shared-keys/copies": [Try("/v1/internal/shared-keys/copies", ALL_KEYS)],
    "PUT /v1/internal/shared-keys/copies": [
        Try("/v1/internal/shared-keys/copies?cas=99", ALL_KEYS, json={})
    ],
    "GET /v1/internal/ui/nodes": [Try("/v1/internal/ui/nodes", SEES_WEB, '"Service":"web"')],
    "GET /v1/internal/ui/node/{name}": [
        Try("/v1/internal/ui/node/n1", SEES_WEB, '"Service":"web"')
    ],
    "GET /v1/internal/ui/services": [Try("/v1/internal/ui/services", SEES_WEB, NAMED)],
    "GET /v1/internal/ui/exported-services": [Try("/v1/internal/ui/exported-services", "", "[]")],
    "GET /v1/internal/ui/catalog-overview": [
        Try("/v1/internal/ui/catalog-overview", SEES_WEB, NAMED)
    ],
    "GET /v1/internal/ui/service-topology/{name}": [
        Try("/v1/internal/ui/service-topology/web?kind=", service("read"))
    ],
    "GET /v1/internal/ui/gateway-services-nodes/{name}": [
        Try("/v1/internal/ui/gateway-services-nodes/gate", service("read", "gate"))
    ],
    "GET /v1/internal/ui/gateway-intentions/{name}": [
        Try("/v1/internal/ui/gateway-intentions/gate", service("read", "gate"))
    ],
    "GET /v1/internal/ui/metrics-proxy/{path}": [
        Try("/v1/internal/ui/metrics-proxy/x", "", "notenabled")
    ],
    "PUT /v1/config": [Try("/v1/config", service("write"), json=DEFAULTS)],
    "GET /v1/config/{kind}": [Try("/v1/config/service-defaults", service("read"), '"web"')],
    "GET /v1/config/{kind}/{name}": [Try("/v1/config/service-defaults/web", service("read"))],
    "DELETE /v1/config/{kind}/{name}": [Try("/v1/config/mesh/mesh", 'mesh = "write"')],
    "PUT /v1/mesh/config": [
        Try("/v1/mesh/config", service("write"), json={"Operations": [{"Write": DEFAULTS}]})
    ],
    "GET /v1/mesh/config/versions": [Try("/v1/mesh/config/versions", service("read"), '"web"')],
    "GET /v1/mesh/config/{kind}/{name}/versions": [
        Try("/v1/mesh/config/service-defaults/web/versions", service("read"))
    ],
    "GET /v1/mesh/config/{kind}/{name}/versions/{revision}": [
        Try("/v1/mesh/config/service-defaults/web/versions/99", service("read"))
    ],
    "PUT /v1/mesh/config/{kind}/{name}/restore": [
        Try("/v1/mesh/config/service-defaults/web/restore?revision=1", service("write"))
    ],
    "PUT /v1/mesh/rollback/{service}": [Try("/v1/mesh/rollback/web?dry-run", service("write"))],
    "GET /v1/connect/intentions": [
        Try("/v1/connect/intentions", INTENTIONS, '"DestinationName":"api"')
    ],
    "POST /v1/connect/intentions": [
        Try("/v1/connect/intentions", CHANGES_INTENTIONS, json=ALLOW | {"SourceName": "db"})
    ],
    "GET /v1/connect/intentions/match": [
        Try("/v1/connect/intentions/match?by=destination&name=api", INTENTIONS)
    ],
    "GET /v1/connect/intentions/check": [
        Try(f"/v1/connect/intentions/check{PAIR}", service("read", "api"))
    ],
    "GET /v1/connect/intentions/exact": [Try(f"/v1/connect/intentions/exact{PAIR}", INTENTIONS)],
    "PUT /v1/connect/intentions/exact": [
        Try(f"/v1/connect/intentions/exact{PAIR}", CHANGES_INTENTIONS, json={"Action": "deny"})
    ],
    "DELETE /v1/connect/intentions/exact": [
        Try(f"/v1/connect/intentions/exact{PAIR}", CHANGES_INTENTIONS)
    ],
    "GET /v1/connect/intentions/{id}": [Try(f"/v1/connect/intentions/{INTENTION}", INTENTIONS)],
    "PUT /v1/connect/intentions/{id}": [
        Try(f"/v1/connect/intentions/{INTENTION}", CHANGES_INTENTIONS, json=ALLOW)
    ],
    "DELETE /v1/connect/intentions/{id}": [
        Try(f"/v1/connect/intentions/{INTENTION}", CHANGES_INTENTIONS)
    ],
    "GET /v1/discovery-chain/{service}": [Try("/v1/discovery-chain/web", service("read"))],
    "POST /v1/discovery-chain/{service}": [Try("/v1/discovery-chain/web", service("read"))],
    "GET /v1/catalog/gateway-services/{gateway}": [
        Try("/v1/catalog/gateway-services/gate", service("read", "gate"))
    ],
    "GET /v1/health/ingress/{service}": [
        Try(
            "/v1/health/ingress/web",
            SEES_WEB + service("read", "gate"),
            '"Service":"gate"',
        )
    ],
    "GET /v1/connect/ca/configuration": [Try("/v1/connect/ca/configuration", 'operator = "read"')],
    "PUT /v1/connect/ca/configuration": [
        Try("/v1/connect/ca/configuration", 'operator = "write"', json={})
    ],
    "PUT /v1/connect/ca/trust-domain": [Try("/v1/connect/ca/trust-domain", 'operator = "write"')],
    "PUT /v1/internal/connect/sign": [Try("/v1/internal/connect/sign", service("write"))],
    "GET /v1/mesh/versions": [Try("/v1/mesh/versions", 'mesh = "write"')],
    "GET /v1/mesh/findings": [Try("/v1/mesh/findings", SEES_WEB, '"web"')],
    "PUT /v1/mesh/chaos": [
        Try(
            "/v1/mesh/chaos",
            service("write", "nowhere"),
            json={"Service": "nowhere", "Fault": "maintenance"},
        )
    ],
    "GET /v1/mesh/chaos/cluster": [Try("/v1/mesh/chaos/cluster", 'operator = "read"')],
    "PUT /v1/mesh/chaos/cluster": [
        Try("/v1/mesh/chaos/cluster", 'operator = "write"', json={"Enabled": True})
    ],
    "GET /v1/mesh/traffic": [Try("/v1/mesh/traffic", "", "Edges")],
    "GET /v1/mesh/breakers": [Try("/v1/mesh/breakers", "", "Edges")],
    "GET /v1/mesh/retries/{service}": [Try("/v1/mesh/retries/web", service("read"))],
    "GET /v1/mesh/history/{service}": [Try("/v1/mesh/history/web", service("read"))],
    "GET /v1/mesh/rollouts": [Try("/v1/mesh/rollouts", service("read"), '"Service":"web"')],
    "GET /v1/mesh/rollouts/{service}": [Try("/v1/mesh/rollouts/web", service("read"))],
    "GET /v1/mesh/rollouts/{service}/history": [
        Try("/v1/mesh/rollouts/web/history", service("read"))
    ],
    "PUT /v1/mesh/rollouts/{service}": [
        Try("/v1/mesh/rollouts/web", service("write"), json={"New": "v3", "Filter": V2})
    ],
    "PUT /v1/mesh/rollouts/{service}/pause": [Try("/v1/mesh/rollouts/web/pause", service("write"))],
    "PUT /v1/mesh/rollouts/{service}/resume": [
        Try("/v1/mesh/rollouts/web/resume", service("write"))
    ],
    "PUT /v1/mesh/rollouts/{service}/promote": [
        Try("/v1/mesh/rollouts/web/promote", service("write"))
    ],
    "DELETE /v1/mesh/rollouts/{service}": [Try("/v1/mesh/rollouts/web", service("write"))],
    "PUT /v1/mesh/rollouts/{service}/undo": [Try("/v1/mesh/rollouts/web/undo", service("write"))],
    "PUT /v1/internal/mesh/report": [Try("/v1/internal/mesh/report", node("write"))],
    "GET /v1/agent/metrics": [Try("/v1/agent/metrics", rule("agent", "s1", "read"))],
    "GET /v1/catalog/nodes": [Try("/v1/catalog/nodes", node("read"), '"n1"')],
    "GET /v1/catalog/services": [Try("/v1/catalog/services", service("read"), '"web"')],
    "GET /v1/catalog/service/{name}": [Try("/v1/catalog/service/web", SEES_WEB, '"web"')],
    "GET /v1/catalog/node/{name}": [Try("/v1/catalog/node/n1", node("read"), '"n1"')],
    "GET /v1/catalog/node-services/{name}": [
        Try("/v1/catalog/node-services/n1", node("read"), '"n1"')
    ],
    "GET /v1/catalog/connect/{name}": [Try("/v1/catalog/connect/web", SEES_WEB, '"web"')],
    "GET /v1/health/service/{name}": [Try("/v1/health/service/web", SEES_WEB, '"web"')],
    "GET /v1/health/services": [Try("/v1/health/services", SEES_WEB, NAMED)],
    "GET /v1/health/checks/{name}": [Try("/v1/health/checks/web", SEES_WEB, '"web-check"')],
    "GET /v1/health/node/{name}": [Try("/v1/health/node/n1", node("read"), '"c1"')],
    "GET /v1/health/state/{name}": [Try("/v1/health/state/any", node("read"), '"c1"')],
    "GET /v1/health/connect/{name}": [Try("/v1/health/connect/web", SEES_WEB, '"web"')],
}
#: Tested elsewhere: streams, and routes of other modules.
ELSEWHERE = (
    "/v1/acl/",
    "/v1/datacenter/",
    "/v1/datacenters/",
    "/v1/internal/",
    "/v1/mesh/chaos",
    "/v1/mesh/config/warnings",
    "GET /v1/agent/metrics/stream",
    "GET /v1/history",
    "GET /v1/problems",
    "/v1/drain/",
)


def routes(api):
    """Return the routes of the server, by method and path, with their handlers."""
    return {
        f"{route.method} {route.resource.canonical}": route.handler
        for route in api.server.application().router.routes()
        if route.method != "HEAD"
    }


async def test_every_route_that_needs_a_permission_is_tried(api):
    closed = {name for name, handler in routes(api).items() if needs_of(handler) is not PUBLIC}
    missing = closed - set(TRIES)
    assert not {name for name in missing if not any(part in name for part in ELSEWHERE)}
    assert set(TRIES) <= set(routes(api))


async def fill(api):
    """Write one object of each kind as an administrator, and return their ids."""

    async def write(method, path, **options):
        status, body, _ = await api.ask(method, path, **by(MANAGEMENT), **options)
        assert status == 200, (path, body)
        return body.get("ID") if isinstance(body, dict) else body

    external = {"external-node": "true"}
    check = {"CheckID": "c1", "Name": "c1", "Status": "passing", "Definition": {"TTL": "30s"}}
    for name in ("s1", "n1", "n2"):
        body = {"Node": name, "Address": "10.0.0.1", "NodeMeta": external, "Check": check}
        await write("PUT", "/v1/catalog/register", json=body)
    native = {"Connect": {"Native": True}}
    instances = (
        {"Service": "web", **native},
        {"Service": "api"},
        {"Service": "gate", "Kind": "ingress-gateway"},
    )
    for each in instances:
        await write("PUT", "/v1/catalog/register", json=N1 | {"Service": each})
    own = {"CheckID": "web-check", "Name": "web-check", "ServiceID": "web", "Status": "passing"}
    await write("PUT", "/v1/catalog/register", json=N1 | {"Check": own})
    server = N1 | {"Node": "s1", "Service": {"Service": "consul"}}
    await write("PUT", "/v1/catalog/register", json=server)
    for key in ("a/x", "b", "c/d"):
        await write("PUT", f"/v1/kv/{key}", data=b"1")
    coordinate = Coordinate(vec=(0.0,) * 8, error=1.0, adjustment=0.0, height=1e-5)
    rows = tuple(NodeCoordinate(node=name, coordinate=coordinate) for name in ("n1", "s1"))
    await api.server.write(CoordinateUpdate(rows=rows))  # by HTTP it takes a second
    await write("PUT", "/v1/event/fire/deploy")
    await write("PUT", "/v1/config", json=DEFAULTS)
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "web"}]}
    await write("PUT", "/v1/mesh/rollouts/web", json={"New": "v2", "Filter": V2})
    gateway = {"Kind": "ingress-gateway", "Name": "gate", "Listeners": [listener]}
    await write("PUT", "/v1/config", json=gateway)
    session = await write("PUT", "/v1/session/create", json={"Node": "n1", "Checks": []})
    body = {"Name": "q", "Service": {"Service": "web"}}
    query = await write("POST", "/v1/query", json=body)
    intention = await write("POST", "/v1/connect/intentions", json=ALLOW)
    return {SESSION: session, QUERY: query, INTENTION: intention}


def request_for_certificate(domain):
    """Return a certificate request for the service `web`, as an agent makes it."""
    uri = f"spiffe://{domain}/ns/default/dc/dc1/svc/web"
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
    key = ec.generate_private_key(ec.SECP256R1())
    csr = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
    return {"CSR": csr.public_bytes(serialization.Encoding.PEM).decode()}


@pytest.mark.parametrize("name", TRIES)
async def test_a_route_answers_with_exactly_its_permission(api, name):
    await turn_on(api)
    ids = await fill(api)
    method = name.partition(" ")[0]
    for number, each in enumerate(TRIES[name]):
        path = each.path
        for placeholder, value in ids.items():
            path = path.replace(placeholder, value)
        options = {} if each.json is None else {"json": each.json}
        if name.endswith("connect/sign"):
            roots = await api.json("GET", "/v1/connect/ca/roots")
            options["json"] = request_for_certificate(roots["TrustDomain"])
        nothing = await token(api, rule("key", "unrelated", "write"), "nothing")
        enough = await token(api, each.rules or rule("key", "unrelated", "read"), f"t{number}")
        answers = []
        for secret in (nothing, enough):
            headers = {"X-Consul-Token": secret, AGENT_HEADER: "n1"}
            async with api.http.request(
                method, api.url + path, headers=headers, **options
            ) as answer:
                answers.append((answer.status, await answer.text(errors="replace")))
        (refused, hidden), (status, shown) = answers
        assert status not in (401, 403), (path, shown)
        if each.shows:
            assert refused != 403, hidden
            assert each.shows in shown.replace(" ", ""), shown
            assert not each.rules or each.shows not in hidden.replace(" ", ""), hidden
        else:
            assert refused == 403, (path, hidden)
            assert "lacks permission" in hidden
