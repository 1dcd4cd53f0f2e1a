"""Inputs of configuration entries, intentions, gateways, reports, rollouts and experiments."""

from collections.abc import Callable, Iterator
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench.holds.inputs.variants import (
    SHORT_PATTERN_INSTRUCTIONS,
    TOO_MUCH,
    also_refused,
    costly_pattern,
    listing,
)
from bench.holds.request import BODY_BYTES_MAX, Kept, Request, Token, filling
from bench.holds.store import QUICK, Size, write_entry
from raftreg.core.config.entries import OPERATIONS_MAX
from raftreg.core.config.entries.access import SOURCES_MAX
from raftreg.core.patterns import ENTRY_INSTRUCTIONS_MAX
from raftreg.http.reply import AGENT_HEADER
from raftreg.mesh.rollout import legs
from raftreg.mesh.stats import breaker_rows, instance_calls, report, traffic
from raftreg.schema.filter import REQUEST_MATCHES_MAX
from raftreg.server.config.intentions import NAMES_MAX

_ROUTES_MAX = 1024
_SUBSETS_MAX = 256
#: Agents that have sent a full report when the calls are read.
_REPORTERS = 10


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    yield from _entries(size)
    yield from _patterns()
    yield from _intentions()
    yield from _gateways()
    yield from _authority()
    yield from _calls(size)
    yield from _experiments()


def _delete(kind: str, name: str) -> Request:
    return Request(f"DELETE /v1/config/{kind}/{name}")


def _entries(size: Size) -> Iterator[Request]:
    yield from listing("GET /v1/config/service-resolver", "Name")
    yield from listing("GET /v1/config/service-resolver?declared")
    yield from listing("GET /v1/mesh/config/versions?limit=1000")
    yield from listing("GET /v1/mesh/findings")
    yield write_entry("proxy-defaults", "global", Config={"protocol": "http2"})
    tcp = write_entry("proxy-defaults", "global", Config={"protocol": "tcp"})
    yield tcp.but(about="proxy-defaults that break all splitters", expect=(400, 500))
    yield _delete("proxy-defaults", "global").but(expect=(400, 500))
    versions = "GET /v1/mesh/config/proxy-defaults/global/versions"
    yield Request(versions)
    yield Request(f"{versions}/{{revision}}")
    yield Request("GET /v1/mesh/versions")
    yield Request("GET /v1/mesh/config/warnings?revision={revision}")
    yield Request("PUT /v1/mesh/config/proxy-defaults/global/restore?revision={revision}")
    names = [f"svc-{n}" for n in range(OPERATIONS_MAX)]
    writes = [{"Write": {"Kind": "service-defaults", "Name": n, "Protocol": "http"}} for n in names]
    batch = Request("PUT /v1/mesh/config", {"Operations": writes}, f"{len(writes)} entries")
    yield batch.asking("dry-run")
    yield batch.asking("declared&plan&dry-run&warnings", token=Token.WIDE)
    yield from also_refused(batch)
    yield batch.asking("declared")
    yield Request("PUT /v1/mesh/rollback/svc-0")
    routes = [
        {"Match": {"HTTP": {"PathPrefix": f"/{n}"}}, "Destination": {"Service": f"svc-{n}"}}
        for n in range(min(size.entries, _ROUTES_MAX // 2))
    ]
    router = write_entry("service-router", "web", Routes=routes)
    yield from also_refused(router.but(about=f"router to {len(routes)} splitters"))
    yield Request("GET /v1/config/service-router/web?pretty")
    yield Request("GET /v1/discovery-chain/web?pretty")
    yield Request("POST /v1/discovery-chain/web", {"OverrideProtocol": "http2"})
    yield write_entry("service-resolver", "svc-1", Subsets={"v1": {}, "v2": {}})
    yield _delete("service-router", "web")


def _patterns() -> Iterator[Request]:
    def router(about: str, patterns: list[str]) -> Request:
        routes = [{"Match": {"HTTP": {"PathRegex": each}}} for each in patterns]
        return write_entry("service-router", "web", Routes=routes).but(about=about)

    def resolver(about: str, filters: list[str]) -> Request:
        subsets = {f"s{n}": {"Filter": each} for n, each in enumerate(filters)}
        return write_entry("service-resolver", "web", Subsets=subsets).but(about=about)

    costly = [costly_pattern(n) for n in range(250)]
    matches = [f"Node.Node matches `{each}`" for each in costly[:200]]
    yield from also_refused(router("router with 250 costly patterns", costly).but(expect=TOO_MUCH))
    yield from also_refused(resolver("resolver with 200 patterns", matches).but(expect=TOO_MUCH))
    short = [f"/{n}/[a-z]+" for n in range(ENTRY_INSTRUCTIONS_MAX // SHORT_PATTERN_INSTRUCTIONS)]
    clauses = " or ".join(f"Node.Node == {n}" for n in range(REQUEST_MATCHES_MAX // _SUBSETS_MAX))
    filters = [f"{clauses}{n}" for n in range(_SUBSETS_MAX)]
    for write in (
        router(f"router with {len(short)} short patterns", short),
        resolver("resolver full of filters", filters),
    ):
        after = [_delete(write.body["Kind"], "web")]
        yield from also_refused(write.but(token=Token.NARROW, after=after))


def _intentions() -> Iterator[Request]:
    path = "/v1/connect/intentions"
    yield from listing(f"GET {path}", "SourceName")
    for by, name in (("source", "web"), ("destination", "svc-0")):
        names = "&".join([f"name={name}"] * (NAMES_MAX - 6))
        yield Request(f"GET {path}/match?by={by}&{names}", expect=(200, *TOO_MUCH))
    names = "&".join(f"name=svc-{n}" for n in range(NAMES_MAX - 6))
    yield Request(f"GET {path}/match?by=source&{names}", token=Token.WIDE)
    sources = [{"Name": f"svc-{n}", "Action": "allow"} for n in range(SOURCES_MAX - 1)]
    full = write_entry("service-intentions", "web", Sources=sources)
    yield from also_refused(full.but(about=f"{len(sources)} intentions of a service"))
    pair = "source=big&destination=web"
    yield Request(f"PUT {path}/exact?{pair}", {"Action": "deny"})
    yield Request(f"GET {path}/exact?{pair}")
    yield Request(f"GET {path}/check?{pair}")
    yield Request(f"DELETE {path}/exact?{pair}")
    yield _delete("service-intentions", "web")
    body = {"SourceName": "big", "DestinationName": "local", "Action": "allow"}
    yield Request(f"POST {path}", body, keep=("intention", "ID"))
    yield Request(f"GET {path}/{{intention}}")
    yield Request(f"PUT {path}/{{intention}}", body)
    yield Request(f"DELETE {path}/{{intention}}")


def _gateways() -> Iterator[Request]:
    gateway = {"Service": "gate", "Kind": "ingress-gateway"}
    register = Request(
        "PUT /v1/catalog/register", {"Node": "gate", "Address": "10.1.0.4", "Service": gateway}
    )
    listeners = [{"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}]
    yield write_entry("ingress-gateway", "gate", Listeners=listeners).but(before=[register])
    yield from listing("GET /v1/catalog/gateway-services/gate")
    yield from listing("GET /v1/internal/ui/gateway-services-nodes/gate")
    yield from listing("GET /v1/internal/ui/gateway-intentions/gate")
    yield from listing("GET /v1/health/ingress/big")
    yield Request("DNS A big.ingress.consul", expect=(0,))
    yield _delete("ingress-gateway", "gate")


def certificate_request(kept: Kept) -> dict[str, str]:
    """Return the body that asks for a certificate of `web` in the kept trust domain."""
    uri = x509.UniformResourceIdentifier(f"spiffe://{kept['domain']}/ns/default/dc/dc1/svc/web")
    request = (
        x509.CertificateSigningRequestBuilder()
        .subject_name(x509.Name([]))
        .add_extension(x509.SubjectAlternativeName([uri]), critical=False)
        .sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256())
    )
    return {"CSR": request.public_bytes(serialization.Encoding.PEM).decode()}


def _authority() -> Iterator[Request]:
    roots = Request("GET /v1/connect/ca/roots", keep=("domain", "TrustDomain"))
    yield roots
    yield Request("PUT /v1/internal/connect/sign", certificate_request, before=[roots])
    yield Request("GET /v1/connect/ca/configuration")
    yield Request("PUT /v1/connect/ca/configuration", {"Rotate": True})
    yield Request("PUT /v1/connect/ca/trust-domain")


def full_report(reporter: str, size_bytes: int) -> dict[str, Any]:
    """Return a report of the proxy of `web` of up to this size, with rows of every kind."""
    latency = [1, 20_000_000, 1_000_000, [1, 1] * 20]

    def rows(sixteenths: int, count_max: int, row: Callable[[str], Any]) -> list[Any]:
        return filling(lambda n: row(f"svc-{n}"), size_bytes * sixteenths // 16)[:count_max]

    calls = rows(2, traffic.KEYS_MAX, lambda to: [["web", to, "", "2xx"], 20, 0, 0, latency])
    failures = [1, [[0, n, 1.0] for n in range(8)]]
    recoveries = dict(rows(2, report.SERVICES_MAX, lambda to: (to, failures)))
    state = ["open", 1.0, 0, 0, 1, 1, 0]
    return {
        "Reporter": reporter,
        "Service": "web",
        "Traffic": [1, 1, 2.0, calls],
        "Recoveries": recoveries,
        "Wanted": list(recoveries),
        "Legs": rows(9, legs.ROWS_MAX, lambda to: ["web", to, "", "new", 20, 0, 0, 0, latency]),
        "Breakers": rows(1, breaker_rows.AGENT_ROWS_MAX, lambda to: ["web", to, to, *state]),
        "Instances": rows(1, instance_calls.ROWS_MAX, lambda to: [to, to, f"node/{to}", 1, 0, 1]),
    }


def _calls(size: Size) -> Iterator[Request]:
    # To sum full reports, a busy machine needs more time than a request to the leader has.
    size_bytes = BODY_BYTES_MAX // 10 if size is QUICK else BODY_BYTES_MAX
    sent = Request("PUT /v1/internal/mesh/report", full_report("agent", size_bytes))
    yield from also_refused(sent.but(headers={AGENT_HEADER: "agent-1"}))
    reports = [
        sent.but(body=sent.body | {"Reporter": f"{n}"}, headers={AGENT_HEADER: f"node-{n}"})
        for n in range(_REPORTERS)
    ]
    for target in ("traffic?pretty", "breakers?pretty", "retries/svc-0", "history/svc-0"):
        yield Request(f"GET /v1/mesh/{target}", token=Token.WIDE, before=reports)
    rollout = "/v1/mesh/rollouts/big"
    start = {"New": "v2", "Filter": "Service.Meta.version == v2"}
    yield Request(f"PUT {rollout}", start)
    yield Request("GET /v1/mesh/rollouts")
    yield Request(f"GET {rollout}")
    yield Request("GET /v1/config/service-splitter/big?declared", expect=(404,))
    for_all = write_entry("proxy-defaults", "global", Config={"protocol": "http"}).body
    plan = "PUT /v1/mesh/config?declared&plan&dry-run&warnings"
    yield Request(plan, {"Operations": [{"Write": for_all}]}, "proxy-defaults beside a rollout")
    for verb in ("pause", "resume", "promote", "undo"):
        yield Request(f"PUT {rollout}/{verb}")
    yield Request(f"DELETE {rollout}", expect=(200, 409))
    yield Request(f"DELETE {rollout}?force")
    yield Request(f"GET {rollout}/history")


def _experiments() -> Iterator[Request]:
    chaos = "/v1/mesh/chaos"
    yield Request(f"PUT {chaos}/cluster", {"Enabled": True})
    yield Request(f"GET {chaos}/cluster")
    start = {"Service": "local", "Fault": "maintenance"}
    yield Request(f"PUT {chaos}", start, "without agreement", (403, 409))
    yield Request(f"GET {chaos}")
    yield Request(f"GET {chaos}/none", expect=(404,))
    yield Request(f"GET {chaos}/none/report.svg", expect=(404,))
    yield Request(f"PUT {chaos}/none/stop", expect=(404,))
    yield Request(f"PUT {chaos}/stop")
