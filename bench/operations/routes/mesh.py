"""Calls of configuration entries, intentions, gateways, certificates, reports and rollouts."""

from collections.abc import Iterator

from bench.holds.inputs.mesh import certificate_request, full_report
from bench.holds.request import Token
from bench.operations.routes.calls import Call, everything, in_consul, lifecycle, one, request
from raftreg.http.reply import AGENT_HEADER

#: A report of a proxy with a few upstreams.
REPORT = full_report("web", 16_384)
_ENTRY = {"Kind": "service-defaults", "Name": "job-{n}", "Protocol": "http"}
_WRITE = request("PUT /v1/config", _ENTRY)
_DELETE = request("DELETE /v1/config/service-defaults/job-{n}")
_INTENTIONS = "/v1/connect/intentions"
_LISTENERS = [{"Port": 80, "Protocol": "http", "Services": [{"Name": "svc-1"}]}]
_GATEWAY = (
    request("PUT /v1/config", {"Kind": "ingress-gateway", "Name": "gate", "Listeners": _LISTENERS}),
    request(
        "PUT /v1/catalog/register",
        {
            "Node": "gate",
            "Address": "10.1.0.4",
            "Service": {"Service": "gate", "Kind": "ingress-gateway", "Port": 80},
        },
    ),
)


def calls() -> Iterator[Call]:
    """Yield the calls."""
    yield from in_consul(_of_consul())
    yield one("GET /v1/internal/ui/gateway-intentions/gate", before=_GATEWAY)
    exact = f"{_INTENTIONS}/exact?source=web&destination=job-{{n}}"
    write = request(f"PUT {exact}", {"Action": "allow"})
    yield from lifecycle(write, request(f"DELETE {exact}"), request(f"GET {exact}"))
    roots = request("GET /v1/connect/ca/roots", keep=("domain", "TrustDomain"))
    yield one("PUT /v1/internal/connect/sign", certificate_request, before=[roots], at_once=4)
    yield from _versions()
    yield from _traffic()
    yield one("PUT /v1/mesh/chaos/cluster", {"Enabled": False})
    yield one("GET /v1/mesh/chaos/cluster")
    yield one("GET /v1/mesh/chaos")
    yield one("PUT /v1/mesh/chaos/stop")


def _of_consul() -> Iterator[Call]:
    yield from lifecycle(_WRITE, _DELETE)
    yield one("GET /v1/config/service-resolver/svc-1")
    yield everything("GET /v1/config/service-resolver")
    yield one("GET /v1/discovery-chain/svc-1")
    yield one("POST /v1/discovery-chain/svc-1", {"OverrideProtocol": "http2"})
    body = {
        "SourceName": "web",
        "DestinationName": "job-{n}",
        "Action": "allow",
        "SourceType": "consul",
    }
    yield from lifecycle(
        request(f"POST {_INTENTIONS}", body, keep=("id", "ID")),
        request(f"DELETE {_INTENTIONS}/{{id}}"),
        request(f"GET {_INTENTIONS}/{{id}}"),
        request(f"PUT {_INTENTIONS}/{{id}}", body | {"Action": "deny"}),
    )
    yield one(f"GET {_INTENTIONS}/check?source=web&destination=svc-1")
    yield one(f"GET {_INTENTIONS}/match?by=destination&name=svc-1")
    yield one(f"GET {_INTENTIONS}/match?by=source&name=svc-1")
    yield everything(f"GET {_INTENTIONS}")
    yield one("GET /v1/connect/ca/roots")
    yield one("GET /v1/connect/ca/configuration", token=Token.MANAGEMENT)
    for target in (
        "catalog/gateway-services/gate",
        "internal/ui/gateway-services-nodes/gate",
        "health/ingress/svc-1",
    ):
        yield one(f"GET /v1/{target}", before=_GATEWAY)


def _versions() -> Iterator[Call]:
    yield one("PUT /v1/mesh/config", {"Operations": [{"Write": _ENTRY}]}, after=[_DELETE])
    yield one("PUT /v1/mesh/config?declared", {"Operations": [{"Write": _ENTRY}]}, after=[_DELETE])
    yield one(
        "PUT /v1/mesh/config?declared&plan&dry-run&warnings", {"Operations": [{"Write": _ENTRY}]}
    )
    yield one("GET /v1/config/service-resolver/svc-1?declared")
    yield everything("GET /v1/config/service-resolver?declared")
    versions = "/v1/mesh/config/proxy-defaults/global/versions"
    yield one(f"GET {versions}")
    yield one(f"GET {versions}/{{revision}}")
    yield one("GET /v1/mesh/config/versions?limit=20")
    twice = [
        _WRITE,
        request("GET /v1/config/service-defaults/job-{n}", keep=("first", "ModifyIndex")),
        request("PUT /v1/config", _ENTRY | {"Protocol": "http2"}),
    ]
    for line in (
        "GET /v1/mesh/config/warnings?revision={first}",
        "PUT /v1/mesh/config/service-defaults/job-{n}/restore?revision={first}",
    ):
        yield one(line, before=twice, after=[_DELETE])
    resolver = {"Kind": "service-resolver", "Name": "svc-3", "Subsets": {"v1": {}, "v2": {}}}
    changed = request("PUT /v1/config", resolver | {"ConnectTimeout": "1{n}ms"})
    yield one("PUT /v1/mesh/rollback/svc-3", before=[changed], at_once=1)
    yield everything("GET /v1/mesh/versions", token=Token.MANAGEMENT)
    yield everything("GET /v1/mesh/findings")


def _traffic() -> Iterator[Call]:
    yield one("PUT /v1/internal/mesh/report", REPORT, headers={AGENT_HEADER: "edge"})
    for target in ("traffic", "breakers", "rollouts"):
        yield everything(f"GET /v1/mesh/{target}")
    yield one("GET /v1/mesh/retries/svc-1")
    yield one("GET /v1/mesh/history/svc-1")
    path = "/v1/mesh/rollouts/job-{n}"
    instances = [
        request(
            "PUT /v1/catalog/register",
            {
                "Node": "host-{n}",
                "Address": "10.1.0.1",
                "Service": {
                    "Service": "job-{n}",
                    "ID": version,
                    "Meta": {"version": version},
                    "Connect": {"Native": True},
                },
            },
        )
        for version in ("v1", "v2")
    ]
    start = request(f"PUT {path}", {"New": "v2", "Filter": "Service.Meta.version == v2"})
    pause, undo = request(f"PUT {path}/pause"), request(f"PUT {path}/undo")
    delete = request(f"DELETE {path}?force")
    leave = request("PUT /v1/catalog/deregister", {"Node": "host-{n}"})
    for call, before, after in (
        (start, [], [undo, delete]),
        (request(f"GET {path}"), [start], [undo, delete]),
        (request(f"GET {path}/history"), [start], [undo, delete]),
        (pause, [start], [undo, delete]),
        (request(f"PUT {path}/resume"), [start, pause], [undo, delete]),
        (request(f"PUT {path}/promote"), [start], [undo, delete]),
        (undo, [start], [delete]),
        (delete, [start, undo], []),
    ):
        yield one(call, before=[*instances, *before], after=[*after, leave], at_once=2)
