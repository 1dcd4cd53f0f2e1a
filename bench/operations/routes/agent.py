"""Calls of the routes for the own host, which an agent answers."""

from collections.abc import Callable, Iterator

import msgspec

from bench.holds.request import Kept, Request, Token
from bench.operations.routes.calls import Call, everything, in_consul, lifecycle, one, request
from bench.operations.routes.mesh import REPORT
from raftreg_agent.mesh.xds.resources.messages import LEAF


def calls() -> Iterator[Call]:
    """Yield the calls."""
    for call in (*in_consul(_of_consul()), *_own()):
        before, after = (
            [each.but(agent=True) for each in around]
            for around in (call.request.before, call.request.after)
        )
        at_agent = call.request.but(agent=True, before=before, after=after)
        yield msgspec.structs.replace(call, request=at_agent)


def _of_consul() -> Iterator[Call]:
    for target in (
        *("self", "service/local-0", "health/service/id/local-0", "health/service/name/web"),
        *("connect/ca/roots", "metrics"),
    ):
        yield one(f"GET /v1/agent/{target}")
    yield one("GET /v1/agent/host", at_once=4)
    yield one("GET /v1/agent/connect/ca/leaf/web", token=Token.NARROW)
    for target in ("services", "checks", "members"):
        yield everything(f"GET /v1/agent/{target}")
    instance = {"Name": "job", "ID": "job-{n}", "Port": 80, "Check": {"TTL": "1h"}}
    yield from lifecycle(
        request("PUT /v1/agent/service/register", instance),
        request("PUT /v1/agent/service/deregister/job-{n}"),
        request("PUT /v1/agent/service/maintenance/job-{n}?enable=true"),
        request("PUT /v1/agent/check/update/service:job-{n}", {"Status": "warning"}),
    )
    yield from lifecycle(
        request("PUT /v1/agent/check/register", {"Name": "job-{n}", "TTL": "1h"}),
        request("PUT /v1/agent/check/deregister/job-{n}"),
    )
    yield one("PUT /v1/agent/check/pass/service:local-0")
    back = request("PUT /v1/agent/maintenance?enable=false")
    yield everything("PUT /v1/agent/maintenance?enable=true", after=[back], at_once=1)
    question = {"Target": "svc-1", "ClientCertURI": "spiffe://{domain}/ns/default/dc/dc1/svc/web"}
    roots = request("GET /v1/agent/connect/ca/roots", keep=("domain", "TrustDomain"))
    yield one("POST /v1/agent/connect/authorize", question, before=[roots])


def _own() -> Iterator[Call]:
    for target in ("version", "mesh/host", "mesh/proxies", "mesh/metrics"):
        yield one(f"GET /v1/agent/{target}")
    yield one("GET /v1/agent/chaos/orders?instance=local-0", token=Token.MANAGEMENT)
    name = [request("GET /v1/agent/problems", keep=("node", "Node"))]
    back = request("DELETE /v1/drain/{node}")
    yield everything("PUT /v1/drain/{node}?force", before=name, after=[back], at_once=1)
    yield one("DELETE /v1/drain/{node}", before=name)
    yield one("GET /v1/drain/{node}", before=name)
    yield one("PUT /v1/agent/work", {"program": "bench", "attempts": [["Work", ""]]})
    yield one("GET /v1/status/ready")
    yield everything("GET /v1/agent/problems")
    yield everything("GET /v1/agent/mesh/sidecars")
    yield everything("GET /v1/agent/metrics?format=prometheus")
    yield everything("PUT /v1/agent/reload", at_once=1)
    yield one("PUT /v1/agent/check/hold/service:local-1")
    yield one("PUT /v1/agent/token/dns", {"Token": Token.WIDE.secret}, at_once=1)
    yield one("PUT /v1/agent/join/{server}", at_once=1)
    yield one("POST /v1/agent/mesh/config", {"Service": "web", "Upstreams": [{"Name": "svc-1"}]})
    yield one("POST /v1/agent/mesh/report", REPORT)
    yield from _envoy()


def _envoy() -> Iterator[Call]:
    """Yield the requests of an Envoy that starts. Each follows those before it."""

    def node(kept: Kept) -> dict[str, object]:
        upstreams = [f"svc-1:{10_000 + kept['n'] % 10_000}"]  # makes it another Envoy
        return {"id": "web-sidecar-proxy", "cluster": "web", "metadata": {"upstreams": upstreams}}

    def discover(kind: str, names: Callable[[Kept], list[str]] = lambda _: []) -> Request:
        return Request(
            f"POST /v3/discovery:{kind}",
            lambda kept: {
                "node": node(kept),
                "resource_names": names(kept),
            },
            keep=(kind, "resources"),
        )

    requests = [
        discover("clusters"),
        discover("endpoints", lambda kept: [each["name"] for each in kept["clusters"]]),
        discover("listeners"),
        discover("secrets", lambda _: [LEAF]),
    ]
    for at, each in enumerate(requests):
        yield one(each, before=requests[:at], at_once=1)
