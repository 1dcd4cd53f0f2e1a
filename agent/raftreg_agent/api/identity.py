"""`/v1/agent/self` and `/v1/agent/members`: identity of this agent and of others."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from operator import itemgetter
from typing import Any

from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Resource
from raftreg.core.catalog.table import Catalog
from raftreg.errors import Rejected
from raftreg.http.access.authorizer import AUTHORIZER
from raftreg.http.access.permissions import BY_HANDLER, authorization_of
from raftreg.http.operation import Flag, Param, route
from raftreg.http.request_options import query_of
from raftreg.model import SERVER_SERVICE
from raftreg.runtime import slices
from raftreg.schema.coordinate_json import coord_json
from raftreg.version import CONSUL_API_VERSION, build
from raftreg_agent.access.permissions import READ_AGENT
from raftreg_agent.api.common import json_response
from raftreg_agent.api.identity_json import (
    BUILD_DATE,
    FAILED,
    Json,
    Stats,
    access_config,
    access_stats,
    debug_config,
    member_json,
    member_stats,
    members,
    program_stats,
)
from raftreg_agent.local import LocalAgent

#: Longest wait for the servers of another datacenter, which an own server has in its copy.
REMOTE_S = 2.0
_MEMBER_TOPICS = (
    *reads.topics_nodes(),
    *reads.topics_service(SERVER_SERVICE),
    *reads.topics_checks_in_state(reads.ANY_STATE),
)


class IdentityRoutes:
    """Handlers of `/v1/agent/self` and `/v1/agent/members`.

    Args:
        local: The agent.
        catalog: Returns the catalog, for other hosts than this one.
        stats: Returns further groups of `Stats`.
    """

    def __init__(
        self, local: LocalAgent, catalog: Callable[[], Catalog], stats: Callable[[], Stats]
    ) -> None:
        self._local = local
        self._catalog = catalog
        self._stats = stats
        self._counted: tuple[int, Stats] = (0, {})  # the members, by their last change

    @route("GET /v1/agent/self", needs=READ_AGENT, answer=dict[str, Any])
    async def self_(self, request: web.Request) -> web.Response:
        """Shows the configuration and identity of this agent."""
        settings, node = self._local.settings, self._local.node
        authorizer = request.app.get(AUTHORIZER)
        config = {
            "Datacenter": settings.datacenter,
            "PrimaryDatacenter": settings.datacenter,
            "NodeName": node.name,
            "NodeID": node.id,
            "Revision": "",
            "BuildDate": BUILD_DATE,
            "Server": settings.server,
            "Version": CONSUL_API_VERSION,
            "RaftregVersion": build(),
        }
        body = {
            "Config": config,
            "DebugConfig": debug_config(settings, node) | access_config(authorizer),
            "Coord": coord_json(self._local.coordinates.coordinate),
            "Member": self._own_member(),
            "Stats": await self._agent_stats() | access_stats(authorizer) | self._stats(),
            "Meta": node.meta,
            "xDS": None,
        }
        return json_response(request, body)

    @route(
        "GET /v1/agent/members",
        needs=BY_HANDLER,
        query=[
            Param("wan", "only servers, of all datacenters", Flag),
            Param("segment", "`_all` or empty: there are no network segments"),
        ],
        answer=list[dict[str, Any]],
    )
    async def members(self, request: web.Request) -> web.Response:
        """Lists the hosts whose agent has a lease."""
        if query_of(request).get("segment", "") not in {"", "_all"}:
            raise Rejected("Network segments are not supported in this version of Consul")
        access = authorization_of(request)
        listed = access.only(Resource.NODE, await self._all_members(), itemgetter("Name"))
        if "wan" in query_of(request):
            others = sorted(self._local.remote.directory().peers)
            found = await asyncio.gather(*map(self._servers_of, others))
            for name, servers in zip(others, found, strict=True):
                there = access.in_datacenter(name)
                listed += there.only(Resource.NODE, servers, itemgetter("Name"))
                access.adopt(there.hidden())
            listed = [
                row | {"Name": f"{row['Name']}.{row['Tags']['dc']}"}
                for row in listed
                if row["Tags"]["role"] == "consul"
            ]
        return json_response(request, listed)

    async def _servers_of(self, datacenter: str) -> list[Json]:
        """Return the servers of a datacenter: failed while it is down, none without a copy."""
        found = None
        with suppress(TimeoutError):
            async with asyncio.timeout(REMOTE_S):
                found = await self._local.remote.fetch(datacenter, "service", SERVER_SERVICE)
        if found is None:
            return []
        rows = await slices.finish(slices.listed(members(found.catalog)))
        return [row | {"Status": FAILED} for row in rows] if found.is_down else rows

    async def _all_members(self) -> list[Json]:
        rows = await slices.finish(slices.listed(members(self._catalog())))
        known = [row for row in rows if row["Name"] != self._local.node.name]
        return sorted([*known, self._own_member()], key=lambda row: str(row["Name"]))

    def _own_member(self) -> Json:
        settings = self._local.settings
        port = settings.raft_port if settings.server else 0
        return member_json(self._local.node, raft_port=port, alive=True)

    async def _agent_stats(self) -> Stats:
        state = self._local.state
        own = {
            "agent": {
                "check_monitors": str(self._local.host.scheduler.running),
                "check_ttls": str(sum(c.definition.ttl_s > 0 for c in state.checks.values())),
                "checks": str(len(state.checks)),
                "services": str(len(state.services)),
                "lease_held": str(self._local.lease.held).lower(),
                "synced": str(self._local.ledger.settled).lower(),
                "refused": str(len(self._local.ledger.refused)),
            }
        }
        return own | program_stats() | await self._member_stats()

    async def _member_stats(self) -> Stats:
        """Count the members, unless the catalog is unchanged since the last count."""
        index = self._catalog().last_change(_MEMBER_TOPICS)
        if index != self._counted[0]:
            self._counted = index, member_stats(await self._all_members())
        return self._counted[1]
