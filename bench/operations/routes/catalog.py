"""Calls of the catalog, health, the web page, prepared queries and the routes for agents."""

from collections.abc import Iterator

from bench.holds.request import Token
from bench.operations.routes.calls import Call, everything, in_consul, lifecycle, one, request
from raftreg.http.reply import AGENT_HEADER

_OF_ONE = (
    *("catalog/service/svc-1", "catalog/connect/svc-1", "catalog/node/node-0"),
    *("catalog/node-services/node-0", "catalog/datacenters", "health/service/svc-1?passing"),
    *("health/connect/svc-1", "health/checks/svc-1", "health/node/node-0", "health/state/critical"),
)
_OF_ALL = ("catalog/nodes", "catalog/services", "health/service/big", "health/state/any")
_POINT = {"Vec": [0.0] * 8, "Error": 1.0, "Adjustment": 0.0, "Height": 1e-5}


def calls() -> Iterator[Call]:
    """Yield the calls."""
    yield from in_consul(_catalog())
    yield from in_consul(_queries())
    for agent in (False, True):
        yield everything("GET /v1/health/services", agent=agent)
        yield one("GET /ui", expect=(301,), token=Token.NONE, agent=agent)
        yield one("GET /ui/app.js", token=Token.NONE, agent=agent)
    yield one("GET /v1/internal/ui/caller", agent=True)
    for page in ("caller", "exported-services", "service-topology/svc-1?kind="):
        yield one(f"GET /v1/internal/ui/{page}")
    yield everything("GET /v1/internal/ui/catalog-overview")
    for target in ("view-index", "identity", "ping?node=edge"):
        yield one(f"GET /v1/internal/{target}", token=Token.NARROW, headers={AGENT_HEADER: "edge"})
    host = {"name": "host-{n}", "address": "10.1.0.3"}
    services = [{"node": "host-{n}", "id": "job", "name": "job"}]
    yield one(
        "PUT /v1/internal/node-sync",
        {"node": host, "full": True, "services": services},
        after=[request("PUT /v1/catalog/deregister", {"Node": "host-{n}"})],
    )


def _catalog() -> Iterator[Call]:
    for agent in (False, True):
        yield from (one(f"GET /v1/{target}", agent=agent) for target in _OF_ONE)
        yield from (everything(f"GET /v1/{each}", agent=agent, at_once=2) for each in _OF_ALL)
    yield one("GET /v1/health/service/svc-1?near=node-1")
    instance = {
        "Service": {"Service": "job", "Port": 80},
        "Check": {"Name": "alive", "ServiceID": "job"},
    }
    yield from lifecycle(
        request("PUT /v1/catalog/register", {"Node": "host-{n}", "Address": "10.1.0.1"} | instance),
        request("PUT /v1/catalog/deregister", {"Node": "host-{n}"}),
    )
    yield one("GET /v1/internal/ui/node/node-0")
    yield everything("GET /v1/internal/ui/nodes", at_once=2)
    yield everything("GET /v1/internal/ui/services", at_once=2)
    yield one("PUT /v1/coordinate/update", {"Node": "edge", "Coord": _POINT})
    yield one("GET /v1/coordinate/node/edge", expect=(200, 404))  # updates are written in batches
    yield one("GET /v1/coordinate/datacenters")
    yield everything("GET /v1/coordinate/nodes")


def _queries() -> Iterator[Call]:
    body = {"Name": "job-{n}", "Service": {"Service": "svc-1"}}
    yield from lifecycle(
        request("POST /v1/query", body, keep=("id", "ID")),
        request("DELETE /v1/query/{id}"),
        request("PUT /v1/query/{id}", body | {"Service": {"Service": "svc-2"}}),
        request("GET /v1/query/{id}"),
        request("GET /v1/query/job-{n}/execute"),
    )
    yield one("GET /v1/query/query-1/explain")
    yield everything("GET /v1/query", token=Token.MANAGEMENT)
