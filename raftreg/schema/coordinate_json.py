"""JSON objects of network coordinates. Pure.

See https://developer.hashicorp.com/consul/api-docs/coordinate.
"""

from collections.abc import Iterable
from typing import Annotated, NotRequired, TypedDict

from msgspec import Meta

from raftreg.core.coordinates.vivaldi import DIMENSIONS, PART_MAX_S, is_valid
from raftreg.errors import InvalidRequest
from raftreg.model import Coordinate, NodeCoordinate
from raftreg.schema.bodies import also_accepts
from raftreg.schema.fields import Fields, name_of

_Part = Annotated[float, Meta(ge=-PART_MAX_S, le=PART_MAX_S)]
_Length = Annotated[float, Meta(ge=0, le=PART_MAX_S)]


class CoordJson(TypedDict):
    """A network coordinate. All values but `Error` are in seconds."""

    Vec: Annotated[list[_Part], Meta(min_length=DIMENSIONS, max_length=DIMENSIONS)]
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


@also_accepts("Datacenter")
class CoordinateBody(TypedDict):
    """Update of the coordinate of a node."""

    Node: Annotated[str, Meta(min_length=1, max_length=128)]
    Segment: NotRequired[Annotated[str, Meta(max_length=128)]]
    Coord: CoordJson


class PingJson(TypedDict):
    """Response of a server to an agent that measures the round-trip time.

    `Known`: the server has a coordinate of the agent's node.
    """

    Node: str
    Coord: CoordJson
    Known: bool


def node_coordinate_of(fields: Fields) -> NodeCoordinate:
    """Read an update.

    Raises:
        InvalidRequest: The node is missing, or the coordinate is invalid.
    """
    node = fields.text("Node")
    if not node:
        raise InvalidRequest("Must provide node")
    return NodeCoordinate(
        node=name_of(node, "node name"),
        segment=name_of(fields.text("Segment"), "segment"),
        coordinate=coordinate_of(fields.fields("Coord") or Fields({}, "Coord")),
    )


def coordinate_of(fields: Fields) -> Coordinate:
    """Read a coordinate.

    Raises:
        InvalidRequest: It has the wrong number of dimensions, or a value that is infinite or too
            large.
    """
    vec = [_number(part) for part in fields.items("Vec")]
    if len(vec) != DIMENSIONS:
        raise InvalidRequest(
            f"incompatible coordinate: it has {len(vec)} dimensions, {DIMENSIONS} are needed"
        )
    coordinate = Coordinate(
        vec=tuple(vec),
        error=_number(fields.get("Error")),
        adjustment=_number(fields.get("Adjustment")),
        height=_number(fields.get("Height")),
    )
    if not is_valid(coordinate):
        raise InvalidRequest(
            "invalid coordinate: a part of it is not finite, negative or too large"
        )
    return coordinate


def _number(value: object) -> float:
    """Return a number. A missing one is 0, as in Go."""
    if value is None:
        return 0.0
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise InvalidRequest("Request decode failed: a part of a coordinate must be a number")
    try:
        return float(value)
    except OverflowError:
        raise InvalidRequest("invalid coordinate: a part of it is too large") from None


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
