"""An ordinary call of each route. A test fails for a route that has neither a call nor a reason."""

from bench.operations.operation import Operation
from bench.operations.routes import access, agent, catalog, cluster, keys, mesh
from bench.operations.routes.calls import Call

#: The calls of the agent are late, since their proxies follow later changes.
TABLES = (keys, catalog, mesh, access, agent, cluster)
#: Routes without a call, by the reason.
LEFT_OUT = {
    "a feature of Consul that raftreg lacks; the response is constant": (
        *("POST /v1/acl/rules/translate", "GET /v1/acl/rules/translate/{id}", "GET /v1/acl/list"),
        *("PUT /v1/acl/create", "PUT /v1/acl/update", "PUT /v1/acl/destroy/{id}"),
        *("GET /v1/acl/info/{id}", "PUT /v1/acl/clone/{id}"),
        *(f"{method} /v1/operator/keyring" for method in ("GET", "POST", "PUT", "DELETE")),
        "GET /v1/internal/ui/metrics-proxy/{path}",
    ),
    "refuses unknown paths": ("* /v1/agent/{tail}", "* /v1/internal/{tail}"),
    "a stream; see the scenario view for the feed": (
        *("GET /v1/internal/view", "GET /v1/agent/metrics/stream", "GET /v1/agent/monitor"),
    ),
    "changes the members or the CAs of the cluster, which is rare": (
        *("PUT /v1/operator/raft/add", "DELETE /v1/operator/raft/peer", "PUT /v1/acl/bootstrap"),
        *("PUT /v1/operator/raft/transfer-leader", "POST /v1/operator/raft/transfer-leader"),
        *("PUT /v1/agent/leave", "PUT /v1/agent/force-leave/{node}", "PUT /v1/acl/authority"),
        *("PUT /v1/connect/ca/configuration", "PUT /v1/connect/ca/trust-domain"),
    ),
    "needs a host that joins by an invitation, which each host does once": (
        *("PUT /v1/acl/invitations", "DELETE /v1/acl/invitations/{id}"),
        *("PUT /v1/acl/join", "DELETE /v1/acl/join", "DELETE /v1/acl/hosts/{node}/grants/{user}"),
        *("PUT /v1/acl/hosts/{node}/grants", "GET /v1/acl/hosts/{node}/grants"),
    ),
    "needs a second datacenter; see the scenario datacenters": (
        *("PUT /v1/datacenters/invite", "PUT /v1/datacenters/join"),
        *("PUT /v1/datacenter/{name}", "DELETE /v1/datacenter/{name}"),
        *("PUT /v1/internal/datacenter/admit", "POST /v1/internal/remote-rows/{datacenter}"),
        *("GET /v1/internal/datacenter/feed", "GET /v1/internal/datacenter/poll"),
    ),
    "needs a migration from Consul": (
        *("PUT /v1/internal/shared-keys", "PUT /v1/internal/shared-keys/copies"),
    ),
    "needs a chaos experiment, and so real calls between services": (
        *("PUT /v1/mesh/chaos", "GET /v1/mesh/chaos/{id}", "PUT /v1/mesh/chaos/{id}/stop"),
        "GET /v1/mesh/chaos/{id}/report.svg",
    ),
    "waits until a real Envoy has taken its clusters": ("POST /v3/discovery:routes",),
    "is turned off by default": ("PUT /v1/health/external/{verb}/{node}/{check}",),
}


def calls() -> list[Call]:
    """Return the calls."""
    return [each for table in TABLES for each in table.calls()]


def operations() -> list[Operation]:
    """Return an operation for each call."""
    return [each.operation() for each in calls()]
