"""/v1/operator/usage: the size of the catalog."""

from typing import TypedDict

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.state import State
from raftreg.http.access.permissions import Need
from raftreg.http.operation import Flag, Param, route
from raftreg.http.params import Consistency
from raftreg.http.reply import Reply
from raftreg.http.request_options import options_of
from raftreg.schema.json import dumps
from raftreg.server.cluster.status import READ_PARAMS
from raftreg.server.handlers import Endpoints

_PROXY_KINDS = (
    "connect-proxy",
    "ingress-gateway",
    "mesh-gateway",
    "terminating-gateway",
    "api-gateway",
)


class ServiceUsageJson(TypedDict):
    """Size of the catalog in a datacenter."""

    Nodes: int
    Services: int
    ServiceInstances: int
    ConnectServiceInstances: dict[str, int]
    BillableServiceInstances: int


class UsageJson(TypedDict):
    """Size of the catalog, by datacenter."""

    Usage: dict[str, ServiceUsageJson]
    Index: int
    LastContact: int
    KnownLeader: bool
    ConsistencyLevel: str
    NotModified: bool
    Backend: int
    ResultsFilteredByACLs: bool


class Usage(Endpoints):
    """Endpoint that counts nodes, services and instances."""

    @route(
        "GET /v1/operator/usage",
        needs=Need(Resource.OPERATOR, Level.READ),
        query=[
            *READ_PARAMS,
            Param("global", "all datacenters; without effect, since a cluster has one", Flag),
        ],
        answer=UsageJson,
    )
    async def usage(self, request: web.Request) -> Reply:
        """Counts nodes, services and instances."""
        options = options_of(request)
        await self._context.reads.ready(options)
        state = self._context.machine.state
        stale = options.consistency is Consistency.STALE
        body: UsageJson = {
            "Usage": {self._datacenter: usage_json(state)},
            "Index": state.index,
            "LastContact": self._context.reads.head(options).last_contact_ms * 10**6,  # in ns
            "KnownLeader": self._context.replica.status().leader_id is not None,
            "ConsistencyLevel": "stale" if stale else "leader",
            "NotModified": False,
            "Backend": 0,
            "ResultsFilteredByACLs": False,
        }
        return Reply(dumps(body, pretty=options.pretty))


def usage_json(state: State) -> ServiceUsageJson:
    """Count nodes, services and instances, and the instances in the mesh by kind."""
    rows = state.catalog.all_services()
    by_kind = dict.fromkeys(("connect-native", *_PROXY_KINDS), 0)
    for row in rows:
        if row.kind in by_kind:
            by_kind[row.kind] += 1
        if row.connect.get("Native") is True:
            by_kind["connect-native"] += 1
    billable = sum(not row.kind and row.name != "consul" for row in rows)
    return {
        "Nodes": len(state.catalog.nodes),
        "Services": sum(1 for _ in state.catalog.service_names()),
        "ServiceInstances": len(rows),
        "ConnectServiceInstances": by_kind,
        "BillableServiceInstances": billable,
    }
