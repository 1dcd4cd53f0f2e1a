"""JSON objects of network coordinates. Pure.

See https://developer.hashicorp.com/consul/api-docs/coordinate.
"""

from collections.abc import Iterable
from typing import Annotated, NotRequired, TypedDict

from raftreg.core.coordinates.vivaldi import DIMENSIONS, PART_MAX_S, is_valid
from raftreg.errors import InvalidRequest
from raftreg.model import Coordinate, NodeCoordinate
from raftreg.schema.fields import Unlisted, documented, name_of

_Part = Annotated[float, documented(minimum=-PART_MAX_S, maximum=PART_MAX_S)]
_Length = Annotated[float, documented(minimum=0, maximum=PART_MAX_S)]


class CoordJson(TypedDict):
    """A network coordinate. All values but `Error` are in seconds."""

    Vec: Annotated[list[_Part], documented(minItems=DIMENSIONS, maxItems=DIMENSIONS)]
    Error: _Length
    Adjustment: _Part
    Height: _Length


class NodeCoordinateJson(TypedDict):
    """The coordinate of a node in a network segment."""

    Node: str
    Segment: str
    Coord: CoordJson


class DatacenterCoordinatesJson(TypedDict):
    """The coordinates of the servers of a datacenter."""

    Datacenter: str
    AreaID: str
    Coordinates: list[NodeCoordinateJson]


class CoordinateBody(TypedDict):
    """Update of the coordinate of a node."""

    Node: Annotated[str, documented(minLength=1, maxLength=128)]
    Segment: NotRequired[Annotated[str, documented(maxLength=128)]]
    Coord: CoordJson
    Datacenter: NotRequired[Unlisted[str]]


class PingJson(TypedDict):
    """Response of a server to an agent that measures the round-trip time.

    `Known`: the server has a coordinate of the agent's node.
    """

    Node: str
    Coord: CoordJson
    Known: bool


def node_coordinate_of(body: CoordinateBody) -> NodeCoordinate:
    """Read an update.

    Raises:
        InvalidRequest: The node is missing, or the coordinate is invalid.
    """
    node = body["Node"]
    if not node:
        raise InvalidRequest("Must provide node")
    return NodeCoordinate(
        node=name_of(node, "node name"),
        segment=name_of(body.get("Segment", ""), "segment"),
        coordinate=coordinate_of(body["Coord"]),
    )


def coordinate_of(body: CoordJson) -> Coordinate:
    """Read a coordinate.

    Raises:
        InvalidRequest: It has the wrong number of dimensions, or a value that is infinite or too
            large.
    """
    vec = body["Vec"]
    if len(vec) != DIMENSIONS:
        raise InvalidRequest(
            f"incompatible coordinate: it has {len(vec)} dimensions, {DIMENSIONS} are needed"
        )
    coordinate = Coordinate(
        vec=tuple(vec),
        error=body["Error"],
        adjustment=body["Adjustment"],
        height=body["Height"],
    )
    if not is_valid(coordinate):
        raise InvalidRequest(
            "invalid coordinate: a part of it is not finite, negative or too large"
        )
    return coordinate


def coord_json(coordinate: Coordinate) -> CoordJson:
    """Return a coordinate as JSON."""
    return {
        "Vec": list(coordinate.vec),
        "Error": coordinate.error,
        "Adjustment": coordinate.adjustment,
        "Height": coordinate.height,
    }


def coordinates_json(rows: Iterable[NodeCoordinate]) -> list[NodeCoordinateJson]:
    """Return the coordinates of nodes as JSON."""
    return [
        {"Node": row.node, "Segment": row.segment, "Coord": coord_json(row.coordinate)}
        for row in rows
    ]
