"""/v1/coordinate: https://developer.hashicorp.com/consul/api-docs/coordinate."""

from collections.abc import Sequence

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.coordinates import operations as coordinates
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.operation import Param, route
from raftreg.http.reply import TEXT, Reply, json_reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import options_of, query_of
from raftreg.model import SERVER_SERVICE, NodeCoordinate
from raftreg.schema.bodies import convert
from raftreg.schema.coordinate_json import (
    CoordinateBody,
    DatacenterCoordinatesJson,
    NodeCoordinateJson,
    PingJson,
    coordinates_json,
    node_coordinate_of,
)
from raftreg.schema.json import dumps
from raftreg.server.context import Context
from raftreg.server.coordinates.updates import CoordinateQueue
from raftreg.server.fastpath.pings import PING_PATH, UPDATE_PATH, ping_body
from raftreg.server.handlers import Endpoints, ReadRequest

BODY_BYTES_MAX = 16 * 1024
_SEGMENT = Param("segment", "only coordinates of this network segment")


class CoordinateRoutes(Endpoints):
    """Endpoints of network coordinates.

    Args:
        context: The parts of the server.
        queue: Takes updates.
    """

    def __init__(self, context: Context, queue: CoordinateQueue) -> None:
        super().__init__(context)
        self._queue = queue

    @route(
        "GET /v1/coordinate/datacenters", needs=BY_HANDLER, answer=list[DatacenterCoordinatesJson]
    )
    async def datacenters(self, request: web.Request) -> Reply:
        """Lists the coordinates of the servers by datacenter."""
        options = options_of(request)
        await self._context.reads.ready(options)
        state = self._context.reads.state
        servers = {row.node for row in state.catalog.instances(SERVER_SERVICE)}
        rows = [row for node in sorted(servers) for row in state.coordinates.of_node(node)]
        rows = _readable(request, rows)
        body: list[DatacenterCoordinatesJson] = [
            {
                "Datacenter": self._datacenter,
                "AreaID": "wan",
                "Coordinates": coordinates_json(rows),
            }
        ]
        return json_reply(request, dumps(body, pretty=options.pretty))

    @route(
        "GET /v1/coordinate/nodes",
        needs=BY_HANDLER,
        reads=True,
        query=[_SEGMENT],
        answer=list[NodeCoordinateJson],
    )
    async def nodes(self, request: web.Request) -> Reply:
        """Lists the coordinates of all nodes."""
        reading = ReadRequest(self._context, request)
        found = await reading.find(coordinates.topics_coordinates(), coordinates.coordinates)
        rows = _readable(request, _of_segment(request, found.value))
        return reading.reply(found.index, (coordinates_json((row,))[0] for row in rows))

    @route(
        "GET /v1/coordinate/node/{node:.*}",
        needs=Need(Resource.NODE, Level.READ, "node"),
        reads=True,
        query=[_SEGMENT],
        answer=list[NodeCoordinateJson],
        also={404: "no such coordinate"},
    )
    async def node(self, request: web.Request) -> Reply:
        """Shows the coordinates of a node."""
        name = request.match_info["node"]
        if not name:
            raise InvalidRequest("Missing node name")
        reading = ReadRequest(self._context, request)
        found = await reading.find(
            coordinates.topics_coordinates_of_node(name),
            lambda state: coordinates.coordinates_of_node(state, name),
        )
        rows = _of_segment(request, found.value)
        if not rows:
            return Reply(b"", 404, TEXT, reading.head(found.index))
        return reading.reply(found.index, coordinates_json(rows))

    @route(
        f"PUT {UPDATE_PATH}",
        needs=BY_HANDLER,
        body=CoordinateBody,
    )
    async def update(self, request: web.Request) -> Reply:
        """Updates the coordinate of a node.

        Updates are written in batches, within about a second. An update for an unknown node is
        ignored.
        """
        body = convert(CoordinateBody, await json_body(request, BODY_BYTES_MAX))
        self._context.check_datacenter(body.get("Datacenter", ""))
        row = node_coordinate_of(body)
        authorization_of(request).require(Resource.NODE, row.node, Level.WRITE)
        self._queue.put(row)
        return Reply(b"", kind=TEXT)

    @route(
        f"GET {PING_PATH}",
        needs=BY_HANDLER,
        query=[Param("node", "the client's node")],
        answer=PingJson,
    )
    async def ping(self, request: web.Request) -> Reply:
        """Responds at once, for measuring the round-trip time."""
        client = query_of(request).get("node", "")
        sees_client = authorization_of(request).rights.allows(Resource.NODE, client, Level.READ)
        return Reply(ping_body(self._context, client, sees_client=sees_client))


def _readable(request: web.Request, rows: list[NodeCoordinate]) -> list[NodeCoordinate]:
    """Return the coordinates of nodes that the caller may read."""
    return authorization_of(request).only(Resource.NODE, rows, lambda row: row.node)


def _of_segment(request: web.Request, rows: Sequence[NodeCoordinate]) -> list[NodeCoordinate]:
    """Return the rows of the requested network segment; all rows if the request names none."""
    params = query_of(request)
    if "segment" not in params:
        return list(rows)
    return [row for row in rows if row.segment == params["segment"]]
