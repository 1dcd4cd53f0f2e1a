"""Calls of the routes for operators, and of snapshots."""

from collections.abc import Iterator

from bench.holds.request import Token
from bench.operations.routes.calls import Call, everything, in_consul, one, request
from raftreg.http.reply import AGENT_HEADER


def calls() -> Iterator[Call]:
    """Yield the calls."""
    for target in ("status/ready", "operator/autopilot/state", "openapi.json", "datacenters"):
        yield one(f"GET /v1/{target}")
    yield one("GET /v1/status/cluster")
    for target in ("cluster", "shared-keys"):
        yield one(f"GET /v1/internal/{target}", token=Token.MANAGEMENT)
    yield everything("GET /v1/internal/shared-keys/copies", token=Token.MANAGEMENT, at_once=1)
    yield one("PUT /v1/datacenters/resume")
    problem = {"code": "c", "fact": "{n}", "remedy": "x"}
    yield one("PUT /v1/internal/problems", [problem], headers={AGENT_HEADER: "edge"})
    for target in ("problems", "operator/usage", "agent/metrics?format=prometheus"):
        yield everything(f"GET /v1/{target}")
    yield from in_consul(_of_consul())


def _of_consul() -> Iterator[Call]:
    for target in ("status/leader", "status/peers", "operator/raft/configuration"):
        yield one(f"GET /v1/{target}")
    yield one("GET /v1/operator/autopilot/health", expect=(200, 429))
    path = "/v1/operator/autopilot/configuration"
    read = request(f"GET {path}", keep=("settings", ""))
    yield one(read)
    yield one(f"PUT {path}", lambda kept: kept["settings"], before=[read])
    yield everything("GET /v1/snapshot", token=Token.MANAGEMENT, at_once=1)
    save = request("GET /v1/snapshot", token=Token.MANAGEMENT, keep=("snapshot", ""))
    yield everything("PUT /v1/snapshot", lambda kept: kept["snapshot"], before=[save], at_once=1)
