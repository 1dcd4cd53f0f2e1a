"""Inputs of the routes for the own host, which an agent answers."""

from collections.abc import Callable, Iterator

from bench.holds.inputs.limits import most_tags
from bench.holds.inputs.mesh import full_report
from bench.holds.inputs.variants import TOO_MUCH, also_refused, listing
from bench.holds.request import BODY_BYTES_MAX, Kept, Request, Token, most_values
from bench.holds.store import Size, write_entry
from raftreg.core.config.entries.access import SOURCES_MAX
from raftreg.core.limits.rules import OWN_CHECKS_MAX
from raftreg.mesh.stats.report import PROXY_REPORT_BYTES_MAX
from raftreg.mesh.types import UPSTREAMS_MAX
from raftreg_agent.mesh.xds.resources.messages import LEAF, outbound
from raftreg_agent.mesh.xds.routes import NAMES_MAX

_READS = (
    *("self", "host", "version", "members", "metrics", "metrics?format=prometheus"),
    *("service/local-0", "health/service/id/local-0", "chaos/orders?instance=local-0"),
    *("connect/ca/roots", "connect/ca/leaf/web", "mesh/proxies", "mesh/metrics", "mesh/host"),
)


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    for each in (*_reads(), *_writes(), *_proxies(size)):
        at_agent = {
            name: [one.but(agent=True) for one in getattr(each, name)]
            for name in ("before", "after")
        }
        yield each.but(agent=True, **at_agent)


def _reads() -> Iterator[Request]:
    yield from listing("GET /v1/agent/services", "Service")
    yield from listing("GET /v1/agent/checks", "Name")
    yield from listing("GET /v1/agent/health/service/name/local")
    yield from listing("GET /v1/agent/mesh/sidecars")
    yield from listing("GET /v1/agent/members")
    yield Request("GET /v1/agent/problems")
    yield Request("GET /v1/status/ready")
    for target in _READS:
        yield Request(f"GET /v1/agent/{target}")
    yield Request("GET /v1/agent/metrics/stream", until=b"\n")
    yield Request("GET /v1/agent/monitor?loglevel=debug", until=b"")
    yield Request(f"GET /v1/agent/service/{'local-' * 5000}", expect=(400, 404))
    yield Request("GET /v1/agent/none", expect=(404,))
    yield Request("GET /v1/internal/none", expect=(404,))


def _writes() -> Iterator[Request]:
    register = "PUT /v1/agent/service/register"
    remove = Request("PUT /v1/agent/service/deregister/large", expect=(200, 404))
    web = {"Name": "web", "ID": "large"}
    for about, fields in (
        ("checks", {"Checks": most_values(lambda _: {"TTL": "1h"}, 2)}),
        ("tags", {"Tags": most_values(str)}),
    ):
        full = Request(register, web | fields, f"a body full of {about}", TOO_MUCH)
        yield from also_refused(full.but(token=Token.NARROW, after=[remove]))
    checks = [{"TTL": "1h"}] * OWN_CHECKS_MAX
    largest = Request(register, web | {"Tags": most_tags("a"), "Checks": checks})
    yield largest.but(about="most tags and checks", after=[remove])
    yield Request("GET /v1/agent/checks", about="most tags").but(before=[largest], after=[remove])
    yield remove.but(before=[largest])
    check = {"Name": "large", "TTL": "1h", "Notes": "x" * 4096}
    yield Request("PUT /v1/agent/check/register", check)
    output = {"Status": "warning", "Output": "x" * (BODY_BYTES_MAX - 100)}
    yield from also_refused(Request("PUT /v1/agent/check/update/service:local-0", output))
    yield Request("PUT /v1/agent/check/hold/service:local-0")
    yield Request("PUT /v1/agent/check/pass/service:local-0")
    yield Request(f"PUT /v1/agent/check/pass/{'local-' * 150}", expect=(404, 500))
    yield Request("PUT /v1/agent/check/deregister/large")
    for enable in ("true", "false"):
        yield Request(f"PUT /v1/agent/service/maintenance/local-0?enable={enable}")
        yield Request(f"PUT /v1/agent/maintenance?enable={enable}")
    name = [Request("GET /v1/agent/problems", keep=("node", "Node"))]
    for method in ("PUT", "GET", "DELETE"):
        yield Request(f"{method} /v1/drain/{{node}}", expect=(200, 409), before=name)
    attempts = [[f"{n}" + "x" * 240, "x" * 250] for n in range(16)]
    yield Request("PUT /v1/agent/work", {"program": "bench", "attempts": attempts})
    yield Request("PUT /v1/agent/reload")
    yield Request("PUT /v1/agent/token/dns", {"Token": Token.WIDE.secret})
    yield Request("PUT /v1/agent/force-leave/server-1")
    yield Request("PUT /v1/agent/join/{server}")
    yield Request("PUT /v1/agent/leave", token=Token.NONE, expect=(403,))  # a token would end it


def _proxies(size: Size) -> Iterator[Request]:
    names = ["big", *(f"svc-{n}" for n in range(min(size.services, UPSTREAMS_MAX - 1)))]
    for about, wanted in (("the large service", names[:1]), (f"{len(names)} upstreams", names)):
        body = {"Service": "web", "Upstreams": [{"Name": name} for name in wanted]}
        yield from also_refused(Request("POST /v1/agent/mesh/config", body, about))
    yield from _envoy(names)
    sources = [{"Name": f"svc-{n}", "Action": "allow"} for n in range(SOURCES_MAX)]
    yield write_entry("service-intentions", "web", Sources=sources).but(
        about=f"{len(sources)} intentions of a service with proxies"
    )
    node = {"id": "web-sidecar-proxy", "cluster": "web"}
    yield Request("POST /v3/discovery:listeners", {"node": node}, f"{len(sources)} intentions")
    report = full_report("web", PROXY_REPORT_BYTES_MAX)
    yield from also_refused(Request("POST /v1/agent/mesh/report", report, token=Token.NARROW))
    question = {"Target": "web", "ClientCertURI": "spiffe://x.consul/ns/default/dc/dc1/svc/big"}
    yield Request("POST /v1/agent/connect/authorize", question)
    yield Request("DELETE /v1/config/service-intentions/web")


def _envoy(upstreams: list[str]) -> Iterator[Request]:
    ports = [f"{name}:{10_000 + n}" for n, name in enumerate(upstreams)]
    node = {"id": "web-sidecar-proxy", "cluster": "web", "metadata": {"upstreams": ports}}

    def discover(kind: str, names: Callable[[Kept], list[str]] = lambda _: []) -> Request:
        return Request(
            f"POST /v3/discovery:{kind}",
            lambda kept: {"node": node, "resource_names": names(kept)[:NAMES_MAX]},
            f"{len(ports)} upstreams",
            keep=(kind, "resources"),
        )

    yield discover("clusters")
    yield discover("endpoints", lambda kept: [each["name"] for each in kept["clusters"]])
    yield discover("listeners")
    yield discover("routes", lambda _: [outbound(name) for name in upstreams])
    yield discover("secrets", lambda _: [LEAF])
