"""/v1/mesh: traffic between services, breakers, and learned retry delays. Not in Consul."""

import msgspec
from aiohttp import web

from raftreg.core.access.rights import EVERYTHING, Level, Resource, Rights
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import (
    BY_HANDLER,
    UNCHECKED,
    Authorization,
    Need,
    authorization_of,
)
from raftreg.http.operation import Flag, Param, internal_route, route
from raftreg.http.params import ReadOptions
from raftreg.http.reply import Reply, json_reply
from raftreg.http.request_body import read_body
from raftreg.http.request_options import options_of, query_of
from raftreg.http.request_origin import agent_of
from raftreg.mesh.stats.breaker_view import BreakerCountJson, BreakerJson, BreakersJson
from raftreg.mesh.stats.history import HistoryJson
from raftreg.mesh.stats.own_rows import of_agent, own_rows
from raftreg.mesh.stats.report import REPORT_BYTES_MAX, decode_unchecked
from raftreg.mesh.stats.traffic import OTHERS
from raftreg.mesh.stats.traffic_json import (
    InstanceCallsJson,
    LearnedJson,
    LegJson,
    TrafficJson,
    TrafficRowJson,
)
from raftreg.runtime import slices
from raftreg.schema import json
from raftreg.schema.fields import name_of
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.mesh.service_history import ServiceHistory

_PRETTY = Param("pretty", "indent the JSON", Flag)


class CallRecordRoutes(Endpoints):
    """Endpoints of call statistics.

    Args:
        context: The parts of the server.
        records: Sends reports and queries to the leader.
        history: Gets the history of services from the leader.
    """

    def __init__(self, context: Context, records: CallRecords, history: ServiceHistory) -> None:
        super().__init__(context)
        self._records = records
        self._history = history

    @route(
        "GET /v1/mesh/traffic",
        needs=BY_HANDLER,
        query=[
            _PRETTY,
            Param("service", "only calls from and to this service"),
            Param("denied", "only `Edges` with denied calls, of all services", Flag),
            Param("paths", "only the slowest `Paths` of `service`, which needs `write`", Flag),
        ],
        answer=TrafficJson,
    )
    async def traffic(self, request: web.Request) -> Reply:
        """Shows the traffic between services: calls, errors and latency.

        Not in Consul. Totals of the last 20 seconds from the reports of proxies, the largest first.
        They are in the leader's memory, so a new leader starts without any.
        """
        options = options_of(request)
        service = query_of(request).get("service", "")
        access, paths = authorization_of(request), "paths" in query_of(request)
        if paths and not service:
            raise InvalidRequest("paths needs the parameter service")
        if service:
            name_of(service, "service name")
        if paths:  # they may hold names of people, which the service's owner sees anyway
            access.require(Resource.SERVICE, service, Level.WRITE)
        body = await self._records.traffic(
            service, denied="denied" in query_of(request), paths=paths
        )
        if access is not UNCHECKED:
            body = _readable_traffic(access, body)
        return _reply(request, body, options)

    @route("GET /v1/mesh/breakers", needs=BY_HANDLER, query=[_PRETTY], answer=BreakersJson)
    async def breakers(self, request: web.Request) -> Reply:
        """Shows the circuit breakers and bulkheads of all proxies, the open ones first.

        Not in Consul. Proxies report the state of each service that they call every two seconds.
        The leader has the reports in memory, so a new leader starts without any.
        """
        options = options_of(request)
        body, access = await self._records.breakers(), authorization_of(request)
        if access is not UNCHECKED:
            body = _readable_breakers(access, body)
        return _reply(request, body, options)

    @route(
        "GET /v1/mesh/retries/{service:(?s:.+)}",
        needs=Need(Resource.SERVICE, Level.READ, "service"),
        query=[_PRETTY],
        answer=LearnedJson,
    )
    async def retries(self, request: web.Request) -> Reply:
        """Shows the learned retry backoff of a service, with the data behind it.

        Not in Consul. Proxies measure how long failures last. From their reports the leader
        computes the delays that recover the most calls with the least load.
        """
        options = options_of(request)
        service = request.match_info["service"]
        name_of(service, "service name")
        return _reply(request, await self._records.retries(service), options)

    @route(
        "GET /v1/mesh/history/{service:(?s:.+)}",
        needs=Need(Resource.SERVICE, Level.READ, "service"),
        query=[_PRETTY],
        answer=HistoryJson,
    )
    async def history(self, request: web.Request) -> Reply:
        """Shows the last 15 minutes of a service: calls, errors, latency and healthy instances.

        Not in Consul. The leader has them in memory, so the time before its election is null. The
        numbers of instances need the permission to read all nodes.
        """
        options = options_of(request)
        service = request.match_info["service"]
        name_of(service, "service name")
        found = await self._history.of(service)
        if not authorization_of(request).rights.reads_nodes:
            for point in found["Points"]:
                point["Healthy"] = point["Instances"] = None
        return _reply(request, json.dumps(found), options)

    @internal_route("PUT /v1/internal/mesh/report", needs=BY_HANDLER)
    async def report(self, request: web.Request) -> Reply:
        """Take the report of an agent's proxies.

        The response holds the retry plans that it asks for.
        """
        node, access = agent_of(request), authorization_of(request)
        access.require(Resource.NODE, node, Level.WRITE)
        data = await read_body(request, REPORT_BYTES_MAX, "report")
        # The agent inside a server sends no name.
        node = name_of(node, "node name") if node else self._context.settings.node
        if access.rights is not EVERYTHING:
            data = await self._own_part(data, node, access.rights)
        return Reply(await self._records.report(data, node))

    async def _own_part(self, data: bytes, node: str, rights: Rights) -> bytes:
        """Return an agent's report without the rows of callers on other hosts."""
        state = self._context.machine.state
        speaks_for = of_agent(
            state.catalog, node, lambda name: rights.allows(Resource.SERVICE, name, Level.WRITE)
        )
        steps = own_rows(decode_unchecked(data), speaks_for, state.catalog, state.config)
        return (await slices.finish(steps)).encode()


def _readable[Row: (TrafficRowJson, LegJson, BreakerCountJson, BreakerJson)](
    access: Authorization, rows: list[Row]
) -> list[Row]:
    """Return the rows of services that the caller may read both.

    Sums of small rows have the name `*`, so they need the permission for it.
    """
    return [
        row
        for row in rows
        if access.shows(Resource.SERVICE, row["Source"])
        and access.shows(Resource.SERVICE, row["Destination"])
    ]


def _readable_traffic(access: Authorization, body: bytes) -> bytes:
    traffic = msgspec.json.decode(body, type=TrafficJson)
    if "Paths" in traffic:
        for row in traffic["Paths"]:
            row["Instance"] = row["Instance"] if _shows_node_of(access, row["Instance"]) else OTHERS
        return json.dumps(traffic)
    return json.dumps(
        TrafficJson(
            Edges=_readable(access, traffic["Edges"]),
            Rows=_readable(access, traffic["Rows"]),
            Legs=_readable(access, traffic.get("Legs", [])),
            Instances=_readable_instances(access, traffic.get("Instances", [])),
        )
    )


def _readable_instances(
    access: Authorization, rows: list[InstanceCallsJson]
) -> list[InstanceCallsJson]:
    """Return the calls to readable services, without names of instances on other nodes."""
    shown = [row for row in rows if access.shows(Resource.SERVICE, row["Destination"])]
    for row in shown:
        if not _shows_node_of(access, row["Instance"]):
            row["Instance"] = OTHERS
    return shown


def _shows_node_of(access: Authorization, instance: str) -> bool:
    """Return whether the caller may read the node of an instance, "node/id"."""
    node, slash, _ = instance.partition("/")
    return not slash or access.shows(Resource.NODE, node)


def _readable_breakers(access: Authorization, body: bytes) -> bytes:
    """Return the breakers of readable services, without names of nodes that are not readable."""
    found = msgspec.json.decode(body, type=BreakersJson)
    rows = _readable(access, found["Rows"])
    for row in rows:
        if row["Node"] and not access.shows(Resource.NODE, row["Node"]):
            row["Node"] = row["SourceInstance"] = ""
        row["EjectedInstances"] = [
            key for key in row["EjectedInstances"] if _shows_node_of(access, key)
        ]
    return json.dumps(BreakersJson(Edges=_readable(access, found["Edges"]), Rows=rows))


def _reply(request: web.Request, body: bytes, options: ReadOptions) -> Reply:
    """Return a response with JSON from the leader, which is indented with `?pretty`."""
    body = json.prettified(body) if options.pretty else body
    return json_reply(request, body, authorization_of(request).head())
