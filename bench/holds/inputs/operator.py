"""Inputs of the routes for operators, of documents that do not change, and of snapshots."""

from collections.abc import Iterator

from bench.holds.request import Request, Token
from bench.holds.store import Size

_READS = (
    *("status/leader", "status/peers", "operator/raft/configuration", "operator/usage"),
    *("status/ready", "operator/autopilot/configuration", "operator/autopilot/state"),
    *("agent/metrics", "agent/metrics?format=prometheus", "agent/mesh/sidecars"),
    *("internal/cluster", "status/cluster"),
)
#: Changes of the members, which would change the term. They name no server that exists.
_OF_MEMBERS = (
    *("DELETE peer?id=none", "PUT add", "PUT transfer-leader?id=none"),
    "POST transfer-leader?id=none",
)


def inputs(size: Size) -> Iterator[Request]:
    """Yield the inputs."""
    del size
    for target in _READS:
        yield Request(f"GET /v1/{target}")
    yield Request("GET /v1/operator/autopilot/health", expect=(200, 429))
    yield Request("PUT /v1/operator/autopilot/configuration", {})
    for line in _OF_MEMBERS:
        yield Request(line.replace(" ", " /v1/operator/raft/"), expect=(400, 404, 500))
    for method in ("GET", "POST", "PUT", "DELETE"):
        yield Request(f"{method} /v1/operator/keyring", {"Key": "x"}, expect=(400, 500))
    public = {"token": Token.NONE, "headers": {"Accept-Encoding": "gzip"}}
    yield Request("GET /v1/openapi.json?pretty").but(**public)
    for agent in (False, True):
        yield Request("GET /ui", agent=agent).but(**public)
        yield Request("GET /ui/app.js", agent=agent).but(**public)
    save = Request("GET /v1/snapshot", keep=("snapshot", ""))
    yield save
    yield save.but(agent=True)
    yield Request("PUT /v1/snapshot", lambda kept: kept["snapshot"], before=[save])
