"""The table of network coordinates, estimates of round-trip times, and sorting by them.

Segments are matched as in Consul: a host in one segment is compared within that segment. A host in
several segments (a server) is compared within the other host's segment.
"""

import math
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.coordinates.vivaldi import is_valid, round_trip_s
from raftreg.core.limits.sizes import size_of
from raftreg.model import Coordinate, NodeCoordinate

SEGMENTS_MAX = 16
#: Values of `?near` that stand for the client's agent and address.
NEAR_AGENT, NEAR_IP = "_agent", "_ip"


class CoordinateRow(msgspec.Struct, frozen=True, kw_only=True):
    """A coordinate with the index of its last change."""

    node: str
    segment: str
    coordinate: Coordinate
    modify_index: int


class Coordinates:
    """Coordinates by node and segment.

    `raftreg.core.coordinates.operations` writes to it.

    Attributes:
        rows: Rows of each node by segment, in order of their first update.
        changed: Index of the last write or deletion.
        dropped: Index of the last deletion.
        size_bytes: Size of all rows (`raftreg.core.limits.sizes`).
    """

    def __init__(self) -> None:
        self.rows: dict[str, dict[str, CoordinateRow]] = {}
        self.changed = 0
        self.dropped = 0
        self.size_bytes = 0

    def load(self, rows: Iterable[CoordinateRow], *, changed: int, dropped: int) -> None:
        """Fill an empty table.

        Raises:
            ValueError: A coordinate is invalid.
        """
        for row in rows:
            if not is_valid(row.coordinate):
                raise ValueError(f"the coordinate of node {row.node!r} is invalid")
            self.rows.setdefault(row.node, {})[row.segment] = row
            self.size_bytes += size_of(row)
        self.changed, self.dropped = changed, dropped

    def all_rows(self) -> list[CoordinateRow]:
        """Return all rows, in table order."""
        return [row for rows in self.rows.values() for row in rows.values()]

    def of_node(self, node: str) -> list[NodeCoordinate]:
        """Return the coordinates of a node, by segment."""
        rows = self.rows.get(node, {})
        return [
            NodeCoordinate(node=node, segment=segment, coordinate=rows[segment].coordinate)
            for segment in sorted(rows)
        ]

    def put(self, row: NodeCoordinate, index: int) -> bool:
        """Write a coordinate.

        Returns:
            False if nothing changed: the coordinate is invalid or unchanged, or the node has too
                many segments.
        """
        rows = self.rows.get(row.node, {})
        old = rows.get(row.segment)
        if not is_valid(row.coordinate) or (old is None and len(rows) >= SEGMENTS_MAX):
            return False
        if old is not None and old.coordinate == row.coordinate:
            return False
        self.rows.setdefault(row.node, rows)[row.segment] = CoordinateRow(
            node=row.node, segment=row.segment, coordinate=row.coordinate, modify_index=index
        )
        self.size_bytes += size_of(rows[row.segment]) - size_of(old)
        self.changed = index
        return True

    def remove(self, node: str, index: int) -> bool:
        """Delete all coordinates of a node; False if there are none."""
        if node not in self.rows:
            return False
        self.size_bytes -= sum(map(size_of, self.rows.pop(node).values()))
        self.changed = self.dropped = index
        return True

    def distance_s(self, source: str, target: str) -> float:
        """Return the estimated round-trip time between two nodes; infinite if unknown."""
        return _distance_s(self.rows.get(source, {}), self.rows.get(target, {}))


def _distance_s(source: Mapping[str, CoordinateRow], target: Mapping[str, CoordinateRow]) -> float:
    """Return the round-trip time between hosts with these rows (by segment); infinite if unknown.

    A host in a single segment decides which segment is used. If both are, the target decides.
    """
    segment = ""
    for rows in (source, target):
        if len(rows) == 1:
            segment = next(iter(rows))
    a, b = source.get(segment), target.get(segment)
    return math.inf if a is None or b is None else round_trip_s(a.coordinate, b.coordinate)


def nearest_first[T](
    rows: Sequence[T], nodes: Sequence[str], source: str, coordinates: Coordinates
) -> list[T]:
    """Sort rows by the estimated round-trip time from a node; unknown ones come last.

    Rows with equal times keep their order. So do all rows if the source has no coordinate.

    Args:
        rows: The rows to sort.
        nodes: Node name of each row.
        source: The node to measure from.
        coordinates: Coordinates of the nodes.
    """
    if source not in coordinates.rows:
        return list(rows)
    known_s = {node: coordinates.distance_s(source, node) for node in dict.fromkeys(nodes)}
    order = sorted(range(len(rows)), key=lambda number: known_s[nodes[number]])
    return [rows[number] for number in order]


def source_node(catalog: Catalog, near: str, *, agent: str, address: str) -> str:
    """Return the node that a `?near` parameter refers to; "" if there is none.

    Args:
        catalog: Maps addresses to nodes.
        near: Value of the parameter: `_agent`, `_ip` or a node name. The name of an unknown node is
            returned as it is.
        agent: Node of the agent that received the request.
        address: IP address of the client; "" if unknown.
    """
    if near == NEAR_AGENT:
        return agent
    if near != NEAR_IP:
        node = catalog.node_named(near)
        return near if node is None else node.name
    if not address:
        return ""
    return next((node.name for node in catalog.nodes.values() if node.address == address), "")
