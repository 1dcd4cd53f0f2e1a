"""Inputs of the catalog, health, the web page, prepared queries, DNS and the routes for agents."""

from collections.abc import Iterator
from typing import Any

from bench.holds.inputs.variants import (
    SHORT_PATTERN_INSTRUCTIONS,
    TOO_MUCH,
    VIEW,
    also_refused,
    costly_pattern,
    filtered,
    listing,
    streamed,
)
from bench.holds.request import Request, Token, filling, most_values, uuid_of
from bench.holds.store import Size
from raftreg.core import txn
from raftreg.core.patterns import INSTRUCTIONS_MAX
from raftreg.http.reads.service_pages import PAGE_SIZE_MAX

#: Reads that servers and agents answer, with a field for a filter.
_LISTS = {
    "catalog/nodes": "Node",
    "catalog/services": "ServiceName",
    "catalog/service/big": "Node",
    "catalog/connect/big": "Node",
    "catalog/node/agent-1": "Service",
    "catalog/node-services/agent-1": "Service",
    "health/service/big?passing": "Checks.Status",
    "health/connect/big": "Checks.Status",
    "health/checks/big": "Node",
    "health/node/agent-1": "Node",
    "health/state/any": "Node",
    f"health/services?page-size={PAGE_SIZE_MAX}&instances": "",
    f"health/services?page-size={PAGE_SIZE_MAX}&sidecars": "",
    "health/service/big?sidecars": "Checks.Status",
}
_STREAMS = ("health/service/big", "catalog/service/big", "catalog/services", "health/services")
_PAGES = {
    "nodes": "Node",
    "node/agent-1": "",
    "services": "Service.Service",
    "catalog-overview": "",
    "service-topology/big?kind=": "",
    "service-topology/web?kind=": "",
}
_QUESTIONS = (
    *("A big.service", "SRV big.service", "ANY v1.big.service", "SRV big.connect"),
    *("SRV query-0.query", "SRV local.service"),
)
_EDGE = {"Node": "edge", "Address": "10.1.0.1", "SkipNodeUpdate": True}


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    del size
    for agent in (False, True):
        yield from _reads(agent=agent)
    for page, field in _PAGES.items():
        yield from listing(f"GET /v1/internal/ui/{page}", field)
    yield Request("GET /v1/internal/ui/nodes", agent=True)
    yield Request("GET /v1/internal/ui/exported-services")
    yield Request("GET /v1/internal/ui/caller")
    yield Request("GET /v1/internal/ui/metrics-proxy/x", expect=(404,))
    yield from _registrations()
    yield from _of_agents()
    yield from _queries()


def _reads(*, agent: bool) -> Iterator[Request]:
    def read(target: str) -> Request:
        """Return a read that the process answers from its own tables."""
        plain = Request(f"GET /v1/{target}", agent=agent)
        return plain.asking("cached") if agent else plain

    for target, field in _LISTS.items():
        yield from listing(read(target).line, field, agent=agent)
    for target in ("catalog/nodes", "health/service/big"):
        yield Request(f"GET /v1/{target}?near=_agent", token=Token.WIDE, agent=agent)
    for target in _STREAMS:
        yield streamed(f"GET /v1/{target}", agent=agent)
    nodes = read("catalog/nodes").but(token=Token.NONE)
    for count in (1, 50, 480):
        clause = f"Node matches `{costly_pattern('%d')}`"
        yield filtered(nodes, clause, count, "costly patterns", expect=TOO_MUCH)
    checks = read("health/state/any")
    count = INSTRUCTIONS_MAX // SHORT_PATTERN_INSTRUCTIONS
    yield filtered(checks, "Node matches `[a-z]+%d!`", count, "short patterns")
    tags = "&".join(["tag=v1"] * 250)
    yield read(f"health/service/big?{tags}").but(token=Token.WIDE)
    yield Request("GET /v1/catalog/datacenters", agent=agent)
    for question in _QUESTIONS:
        yield Request(f"DNS {question}.consul", expect=(0,), agent=agent)
    yield Request("DNS PTR 200.200.200.10.in-addr.arpa", expect=(2, 3, 5), agent=agent)


def _register(about: str, **fields: Any) -> Request:
    return Request("PUT /v1/catalog/register", _EDGE | fields, about, token=Token.NARROW)


def _registrations() -> Iterator[Request]:
    def web(**fields: Any) -> dict[str, Any]:
        return {"Service": "web", "ID": "large", **fields}

    def checks(count: int) -> list[dict[str, str]]:
        return [{"Name": f"c{n}", "ServiceID": "large"} for n in range(count)]

    remove = Request("PUT /v1/catalog/deregister", {"Node": "edge", "ServiceID": "large"})
    yield Request(
        "PUT /v1/catalog/register",
        {"Node": "big-0", "Address": "10.1.0.2", "Service": {"Service": "big", "Port": 81}},
        "an instance of the large service, with event streams",
        before=[streamed(f"GET /v1/{each}", agent=at) for each in _STREAMS for at in (False, True)],
    )
    for about, tags, count in (
        ("a tag of 900 kB", ["x" * 900_000], 3000),
        ("8,000 tags", [f"tag-{n}" for n in range(8000)], 800),
    ):
        tagged = _register(about, Service=web(Tags=tags)).but(expect=TOO_MUCH)
        yield _register(f"{count} checks after {about}", Checks=checks(count)).but(
            expect=TOO_MUCH, before=[_register("", Service=web()), tagged], after=[remove]
        )
    many = _register("a body full of checks", Checks=most_values(lambda n: {"Name": f"c{n}"}, 2))
    node = {"Node": "spare", "Address": "10.1.0.3"}
    drop = Request("PUT /v1/catalog/deregister", node)
    yield from also_refused(
        many.but(body=many.body | node, token=Token.MANAGEMENT, expect=TOO_MUCH, after=[drop])
    )
    for about, fields in (
        ("tags", {"Tags": most_values(str)}),
        ("addresses", {"TaggedAddresses": dict(most_values(lambda n: (str(n), {"Port": 1}), 2))}),
        ("proxy settings", {"Kind": "connect-proxy", "Port": 1, "Proxy": _large_proxy()}),
    ):
        full = _register(f"a body full of {about}", Service=web(**fields))
        yield from also_refused(full.but(expect=TOO_MUCH, after=[remove]))
    removals = [
        {"Node": {"Verb": "delete", "Node": {"Node": f"node-{n}"}}}
        for n in range(txn.OPERATIONS_MAX - 1)
    ]
    failing = {"KV": {"Verb": "check-index", "Key": "none", "Index": 1}}
    yield Request("PUT /v1/txn", [*removals, failing], "removal of nodes, rolled back", (409,))
    yield Request("PUT /v1/health/external/pass/edge/web", about="turned off", expect=(400,))


def _large_proxy() -> dict[str, Any]:
    return {
        "DestinationServiceName": "web",
        "Config": {"list": most_values(lambda _: {"x": "y" * 16}, 2)},
    }


def _of_agents() -> Iterator[Request]:
    yield VIEW
    yield Request("GET /v1/internal/view-index", about="without a node's name")
    yield Request("GET /v1/internal/identity")
    yield Request("POST /v1/internal/remote-rows/none", b"\x81\xa4join\xa1x", expect=(500,))
    node = {"name": "spare", "address": "10.1.0.3"}
    drop = Request("PUT /v1/catalog/deregister", {"Node": "spare"})
    services = filling(lambda n: {"node": "spare", "id": f"{n}", "name": f"s{n}"})
    checks = filling(lambda n: {"node": "spare", "check_id": f"{n}"})
    tokens = dict(filling(lambda n: (f"service {n}", uuid_of(f"unknown-{n}"))))
    for about, fields in (
        ("instances", {"services": services}),
        ("checks", {"checks": checks}),
        ("unknown tokens", {"tokens": tokens}),
    ):
        body = {"node": node, "full": True, **fields}
        sync = Request("PUT /v1/internal/node-sync", body, f"a body full of {about}")
        yield from also_refused(sync.but(expect=(200, *TOO_MUCH), after=[drop]))
    point = {"Vec": [0.0] * 8, "Error": 1.0, "Adjustment": 0.0, "Height": 1e-5}
    yield Request("PUT /v1/coordinate/update", {"Node": "edge", "Coord": point})
    yield Request("GET /v1/coordinate/datacenters")
    yield Request("GET /v1/coordinate/nodes?pretty", token=Token.WIDE)
    yield Request("GET /v1/coordinate/node/edge", expect=(200, 404))
    yield Request("GET /v1/internal/ping?node=edge")


def _queries() -> Iterator[Request]:
    yield from listing("GET /v1/query")
    yield from listing("GET /v1/query/query-0/execute?near=_agent")
    for verb in ("execute", "explain"):
        line = f"GET /v1/query/{'q' * 60_000}/{verb}"
        yield Request(line, about=verb, token=Token.NONE, expect=(403, 404, *TOO_MUCH))
    yield Request("GET /v1/query/{query}")
    service = {"Service": "big", "Tags": [f"!{n}" for n in range(256)]}
    template = {"Type": "name_prefix_match", "Regexp": costly_pattern("?")}
    body = {"Name": "template", "Service": service, "Template": template}
    create = Request("POST /v1/query", body, expect=(200, *TOO_MUCH))
    yield from also_refused(create)
    yield Request("PUT /v1/query/{query}", {"Name": "query-0", "Service": service})
    yield Request("GET /v1/query/query-0/execute", about="256 tags", token=Token.WIDE)
    yield Request("DELETE /v1/query/{query}")
