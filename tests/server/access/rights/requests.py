"""Random requests for all routes, which mix the names and ids of several owners."""

# ruff: noqa: D102 - each method of `Draw` is named after what it draws

import re
from collections.abc import Callable, Iterator
from random import Random
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from raftreg.core.access.rights import Level, Resource
from raftreg.http.access.permissions import PUBLIC, Need
from raftreg.http.operation import needs_of
from tests.server.access.rights.world import (
    HOSTS,
    LEASES,
    NODES,
    SERVICES,
    Request,
    Rules,
    World,
    uuid_of,
)

RESERVED = ("serfHealth", "_node_maintenance", "_service_maintenance:db")
#: A narrow token has no rule for these.
_CLUSTER = (Resource.ACL, Resource.KEYRING, Resource.MESH, Resource.OPERATOR)
_REPORT = {"Reporter": "r", "Traffic": [1, 1, 2.0, []]}
Json = dict[str, Any]


class Draw:
    """Draws names and bodies. Many names are the token's own, so that writes succeed."""

    def __init__(self, rng: Random, rules: Rules, trust_domain: str = "") -> None:
        self.rng = rng
        self._rules = rules
        self._trust_domain = trust_domain

    def one(self, *choices: Any) -> Any:
        return self.rng.choice(choices)

    def some(self, make: Callable[[], Any], most: int = 2) -> list[Any]:
        return [make() for _ in range(self.rng.randint(0, most))]

    def spelled(self, name: str) -> str:
        return name.upper() if self.rng.random() < 0.1 else name

    def name(self, resource: str = "service", known: tuple[str, ...] = SERVICES) -> str:
        own = [name for name in known if self._rules.writes(resource, name)]
        names = own if own and self.rng.random() < 0.6 else known
        return self.spelled("new" if self.rng.random() < 0.1 else self.one(*names))

    def node(self, resource: str = "node") -> str:
        """Draw a node without an agent: an agent would undo changes of its rows in the catalog."""
        return self.name(resource, NODES)

    def node_id(self) -> str:
        return uuid_of(self.one(*NODES, *NODES, "new"))

    def instance_id(self) -> str:
        return self.spelled(self.one("web", "db", "i1", "i2"))

    def check_id(self) -> str:
        return self.spelled(
            self.one("c-web", "c-db", "c-i1", "disk", "c1", "c2", self.one(*RESERVED))
        )

    def key(self) -> str:
        return f"{self.name('key')}/{self.one('a', 'b', '')}"

    def session(self) -> str:
        return uuid_of("session", self.node("session").lower())

    def pair(self) -> str:
        return f"source={self.name()}&destination={self.name('intention')}"

    # -- bodies ----------------------------------------------------------------------------------

    def node_row(self) -> Json:
        return {"Node": self.node(), "Address": "127.0.0.1", "ID": self.one("", self.node_id())}

    def instance(self, name_field: str = "Service") -> Json:
        row: Json = {"ID": self.instance_id(), name_field: self.name(), "Port": 81}
        if self.rng.random() < 0.2:
            row |= {"Kind": "connect-proxy", "Proxy": {"DestinationServiceName": self.name()}}
        return row

    def check(self, own_id: str = "") -> Json:
        service_id = self.one("", own_id, own_id, self.instance_id())
        status = self.one("passing", "critical")
        return {"CheckID": self.check_id(), "Name": "x", "ServiceID": service_id, "Status": status}

    def registration(self) -> Json:
        body, row = self.node_row() | {"SkipNodeUpdate": self.one(True, False)}, self.instance()
        checks = self.some(lambda: self.check(row["ID"]) | {"Node": self.node()})
        return body | {"Service": self.one(row, row, None), "Checks": checks}

    def deregistration(self) -> Json:
        named = ({"ServiceID": self.instance_id()}, {"CheckID": self.check_id()})
        return {"Node": self.node()} | self.one({}, *named, *named)

    def transaction(self) -> list[Json]:
        """Draw operations that often name the same instance id, on any node."""
        service_id, kinds = self.instance_id(), ("KV", "Node", "Service", "Check")
        verbs = ("set", "set", "get", "delete", "cas")
        steps = self.one(
            [("Service", "set"), ("Check", "set")],
            [(self.one(*kinds), "get")],
            [(self.one(*kinds), self.one(*verbs)) for _ in range(self.one(1, 2, 3))],
        )
        return [self._operation(kind, verb, service_id) for kind, verb in steps]

    def _operation(self, kind: str, verb: str, service_id: str) -> Json:
        if kind == "KV":
            reads = ("get-or-empty", "get-tree", "check-not-exists")
            others = reads if verb == "get" else ("lock", "delete-tree")
            more = {"Verb": self.one(verb, *others), "Key": self.key(), "Session": self.session()}
            return {kind: more if more["Verb"] == "lock" else more | {"Session": ""}}
        if kind == "Node":
            named = {"ID": self.node_id()}
            row = self.one(self.node_row(), self.node_row(), {}) | self.one({}, named, named)
            return {kind: {"Verb": verb, "Node": row}}
        row = self.instance() | {"ID": service_id} if kind == "Service" else self.check(service_id)
        return {kind: {"Verb": verb, "Node": self.node(), kind: row}}

    def local_check(self, own_id: str = "") -> Json:
        alias = {"AliasService": self.instance_id(), "AliasNode": self.one("", self.node())}
        return self.check(own_id) | self.one({"TTL": "1h"}, {"TTL": "1h"}, alias)

    def local_service(self) -> Json:
        row = self.instance("Name")
        if "Kind" not in row and self.rng.random() < 0.3:
            row["Connect"] = {"SidecarService": {"Port": 82, "Check": self.local_check()}}
        return row | {"Checks": self.some(lambda: self.local_check(self.instance_id()))}

    def node_sync(self) -> Json:
        node, row = self.node(), self.instance()
        instance = {"node": node, "id": row["ID"], "name": row["Service"]}
        check = {"node": node, "check_id": self.check_id(), "status": "critical"}
        return {
            "type": "node-sync",
            "node": {"name": node, "address": "127.0.0.1", "id": self.one("", self.node_id())},
            "services": self.some(lambda: instance, 1),
            "checks": self.some(lambda: check | {"service_id": self.instance_id()}, 1),
            "remove_services": self.some(self.instance_id, 1),
            "tokens": {},
        }

    def query(self) -> Json:
        named = {"Name": self.name("query") + self.one("", "", "2")}
        owner = self.one(named, named, {"Session": self.session()})
        return owner | {"Service": {"Service": self.name()}}

    def intention(self) -> Json:
        names = {"SourceName": self.name(), "DestinationName": self.name("intention")}
        return names | {"Action": "allow"}

    def kind(self) -> str:
        kinds = ("service-defaults", "service-resolver", "service-router", "service-intentions")
        return str(self.one(*kinds, "proxy-defaults"))

    def entry(self) -> Json:
        kind = self.kind()
        more = {
            "service-router": {"Routes": [{"Destination": {"Service": self.name()}}]},
            "service-intentions": {"Sources": [{"Name": self.name(), "Action": "allow"}]},
            "proxy-defaults": {"Name": "global"},
        }
        return {"Kind": kind, "Name": self.name(), **more.get(kind, {})}

    def batch(self) -> Json:
        def operation() -> Json:
            key = {"Kind": self.kind(), "Name": self.name()}
            verbs = {"Write": self.entry(), "Delete": key, "Restore": key | {"Revision": 0}}
            return dict([self.one(*verbs.items())])

        return {"Operations": [operation(), *self.some(operation, 1)]}

    def certificate_request(self) -> Json:
        service = self.name()
        uri = f"spiffe://{self._trust_domain}/ns/default/dc/dc1/svc/{service}"
        builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
        names = x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)])
        key = ec.generate_private_key(ec.SECP256R1())
        csr = builder.add_extension(names, critical=False).sign(key, hashes.SHA256())
        return {"CSR": csr.public_bytes(serialization.Encoding.PEM).decode(), "Note": service}

    def caller(self) -> Json:
        uri = f"spiffe://other.consul/ns/default/dc/dc1/svc/{self.name()}"
        return {"Target": self.name(), "ClientCertURI": uri}


def _nothing(_draw: Draw) -> None:
    """Draw no body: the path names everything."""


#: Bodies of the writes that a narrow token can make.
BODIES: dict[str, Callable[[Draw], Any]] = {
    "PUT /v1/catalog/register": Draw.registration,
    "PUT /v1/catalog/deregister": Draw.deregistration,
    "PUT /v1/txn": Draw.transaction,
    "PUT /v1/session/create": lambda d: {
        "Node": d.node("session"),
        "Checks": d.some(d.check_id, 1),
    },
    "POST /v1/query": Draw.query,
    "PUT /v1/query/{id}": Draw.query,
    "PUT /v1/coordinate/update": lambda d: {"Node": d.node(), "Coord": {"Vec": [0.1] * 8}},
    "PUT /v1/config": Draw.entry,
    "PUT /v1/mesh/config": Draw.batch,
    "POST /v1/connect/intentions": Draw.intention,
    "PUT /v1/connect/intentions/{id}": Draw.intention,
    "PUT /v1/connect/intentions/exact": lambda _: {"Action": "allow"},
    "PUT /v1/mesh/rollouts/{service}": lambda _: {"New": "v3", "Filter": "Service.Port == 82"},
    "PUT /v1/mesh/chaos": lambda d: {"Service": d.name(), "Fault": "maintenance"},
    "PUT /v1/internal/connect/sign": Draw.certificate_request,
    "PUT /v1/internal/node-sync": Draw.node_sync,
    "PUT /v1/internal/renew": lambda d: d.one(
        {"nodes": [{"name": d.node(), "ttl_s": LEASES["lease_ttl_s"]}]}, {"sessions": [d.session()]}
    ),
    "PUT /v1/internal/problems": lambda _: [],
    "PUT /v1/internal/denials": lambda _: [],
    "PUT /v1/internal/mesh/report": lambda _: _REPORT,
    "PUT /v1/agent/service/register": Draw.local_service,
    "PUT /v1/agent/check/register": lambda d: d.local_check(d.instance_id()),
    "PUT /v1/agent/check/update/{id}": lambda _: {"Status": "warning"},
    "POST /v1/agent/connect/authorize": Draw.caller,
    "POST /v1/agent/mesh/config": lambda d: {
        "Service": d.name(),
        "Upstreams": [{"Name": d.name()}],
    },
    "PUT /v1/internal/token-uses": lambda _: [uuid_of("none")],
    "POST /v1/agent/mesh/report": lambda d: _REPORT | {"Service": d.name()},
    "PUT /v1/acl/token/{id}/rotate": lambda _: {"SecretID": uuid_of("rotated")},
    **dict.fromkeys(
        ("POST /v1/acl/authorize", "POST /v1/internal/acl/authorize"),
        lambda d: [{"Resource": "service", "Segment": d.name(), "Access": "write"}],
    ),
    **{
        f"POST /v3/discovery:{kind}": lambda d: {
            "node": {
                "cluster": d.name(),
                "metadata": {"upstreams": [f"{d.name()}:9191"]},
            }
        }
        for kind in ("clusters", "endpoints", "listeners", "routes", "secrets")
    },
    **dict.fromkeys(
        (
            "PUT /v1/kv/{key}",
            "DELETE /v1/kv/{key}",
            "DELETE /v1/history/values/{key}",
            "DELETE /v1/history/catalog",
            "DELETE /v1/acl/hosts/{node}",
            "PUT /v1/acl/hosts/{node}/grants",
            "DELETE /v1/acl/hosts/{node}/grants/{user}",
            "DELETE /v1/acl/join",
            "POST /v1/acl/logout",
            "PUT /v1/health/external/{verb}/{node}/{check}",
            "PUT /v1/session/destroy/{id}",
            "PUT /v1/session/renew/{id}",
            "DELETE /v1/query/{id}",
            "DELETE /v1/mesh/rollouts/{service}",
            "PUT /v1/event/fire/{name}",
            "DELETE /v1/config/{kind}/{name}",
            "PUT /v1/mesh/config/{kind}/{name}/restore",
            "PUT /v1/mesh/rollback/{service}",
            "DELETE /v1/connect/intentions/exact",
            "DELETE /v1/connect/intentions/{id}",
            "POST /v1/discovery-chain/{service}",
            *(
                f"PUT /v1/mesh/rollouts/{{service}}/{verb}"
                for verb in ("pause", "resume", "promote", "undo")
            ),
            "PUT /v1/drain/{node}",
            "DELETE /v1/drain/{node}",
            "PUT /v1/mesh/chaos/stop",
            "PUT /v1/mesh/chaos/{id}/stop",
            "PUT /v1/agent/check/deregister/{id}",
            "PUT /v1/agent/check/{verb}/{id}",
            "PUT /v1/agent/service/deregister/{id}",
            "PUT /v1/agent/service/maintenance/{id}",
            "PUT /v1/agent/maintenance",
        ),
        _nothing,
    ),
}
#: Their handlers ask for `acl:write`, or for all keys or services, before they read the body.
OF_ADMINISTRATORS = (
    "POST /v1/internal/remote-rows/{datacenter}",
    "PUT /v1/snapshot",
    "PUT /v1/internal/shared-keys",
    "PUT /v1/internal/shared-keys/copies",
)
#: Parameters in paths, by a pattern for the path up to the parameter. The first match counts.
_PARAMETERS: dict[str, Callable[[Draw], str]] = {
    r"/acl/hosts/{node}": Draw.node,
    r"/acl/.*": lambda _: uuid_of("none"),
    r"{key}": Draw.key,
    r"{verb}": lambda d: d.one("pass", "fail"),
    r"{check}|/check/.*{id}": Draw.check_id,
    r"/session/node/{node}": lambda d: d.node("session"),
    r"/session/.*{id}": Draw.session,
    r"/node(-services)?/{name}": lambda d: d.one(d.node(), d.node_id(), *HOSTS),
    r"{node}": Draw.node,
    r"/query/{id}": lambda d: uuid_of("query", d.name("query").lower()),
    r"/intentions/{id}": lambda d: uuid_of("to", d.name("intention").lower()),
    r"/chaos/{id}": lambda d: d.one("1", "2", "3", "4"),
    r"/service/.*{id}": Draw.instance_id,
    r"/state/{name}": lambda d: d.one("any", "passing", "critical"),
    r"/token/{kind}": lambda _: "dns",
    r"{kind}": Draw.kind,
    r"{datacenter}": lambda _: "east",
    r"{change}": lambda _: "2",
    r"{revision}": lambda _: "1",
    r"{address}": lambda _: "OWN-SERVER",
    r"{file}|{path}": lambda _: "app.js",
    r"/fire/{name}": lambda d: d.name("event"),
    r"{name}|{service}|{gateway}": Draw.name,
}
#: Query strings, by a pattern for the end of the route.
_QUERIES: dict[str, Callable[[Draw], str]] = {
    r"GET /v1/kv/{key}": lambda d: d.one(
        "", "recurse", "keys", "keys&separator=/", "recurse&at=0s"
    ),
    r"PUT /v1/kv/{key}": lambda d: d.one("", "cas=0", f"acquire={d.session()}"),
    r"DELETE /v1/(kv|history/values)/{key}": lambda d: d.one("", "recurse"),
    r"/history/catalog": lambda d: d.one(f"service={d.name()}", f"node={d.node()}"),
    r"/intentions/(exact|check)": Draw.pair,
    r"/intentions/match": lambda d: f"by={d.one('source', 'destination')}&name={d.name()}",
    r"/maintenance(/{id})?": lambda d: f"enable={d.one('true', 'false')}",
    r"/service/register": lambda d: d.one("", "replace-existing-checks"),
    r"/restore": lambda _: "revision=1",
    r"/service-topology/{name}": lambda _: "kind=",
    r"/chaos/orders": lambda d: f"instance={d.instance_id()}",
    r"/drain/{node}": lambda d: d.one("force", f"force&service={d.instance_id()}"),
    r"/chaos/stop": lambda d: f"service={d.name()}",
    # The order of the agents' records varies; tests/server/history compares whole timelines.
    r"/history": lambda d: d.one("prefix=", f"key={d.key()}"),
    r"/ping": lambda d: f"node={d.node()}",
    r"GET /v1/(catalog|health)/.*": lambda d: d.one("", "cached", "stale", "at=0s"),
}
#: Requests of a round: more for writes, and most for the bodies with most combinations.
_COUNTS = dict.fromkeys(BODIES, 3) | {
    "PUT /v1/txn": 120,
    "PUT /v1/connect/intentions/{id}": 6,
    "PUT /v1/catalog/register": 20,
    "PUT /v1/agent/service/register": 40,
    "PUT /v1/agent/check/register": 8,
    "PUT /v1/health/external/{verb}/{node}/{check}": 6,
}


def is_closed(route: str, handler: Any) -> bool:
    """Return whether a route does the same for all narrow tokens, whatever its body."""
    needs = needs_of(handler)
    if isinstance(needs, Need):
        of_agent = (needs.resource, needs.level) == (Resource.AGENT, Level.WRITE)
        return of_agent or needs.resource in _CLUSTER
    return needs is PUBLIC or route in OF_ADMINISTRATORS


def requests(draw: Draw, routes: dict[str, Any]) -> Iterator[Request]:
    """Yield requests for all routes in random order."""
    chosen = [route for route in sorted(routes) for _ in range(_COUNTS.get(route, 1))]
    draw.rng.shuffle(chosen)
    for route in chosen:
        path = _path(draw, route.split()[1])
        query = next(
            (make(draw) for end, make in _QUERIES.items() if re.search(f"({end})$", route)), ""
        )
        is_internal = path.startswith("/v1/internal/") and "/ui/" not in path
        yield Request(
            route,
            f"{path}?{query}" if query else path,
            BODIES.get(route, _nothing)(draw),
            to_agent=not is_internal and draw.one(True, False),
            node=draw.node() if is_internal else "",
        )


def _path(draw: Draw, pattern: str) -> str:
    def value(found: re.Match[str]) -> str:
        for end, make in _PARAMETERS.items():
            if re.search(f"({end})$", pattern[: found.end()]):
                return make(draw)
        raise AssertionError(f"no generator for {found[0]} in {pattern}")

    return re.sub(r"{\w+}", value, pattern)


def draw_for(seed: int, rules: Rules, world: World) -> Draw:
    """Return the source of the requests to a world."""
    return Draw(Random(seed), rules, world.registry.machine.state.connect.trust_domain)
