"""Writes and reads of network coordinates.

Coordinates have their own indexes and topics, so a change wakes no watcher of the catalog.
"""

from raftreg.core.changes import Changes, Topic, fold
from raftreg.core.commands import CoordinateUpdate
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.model import NodeCoordinate


def update(state: State, command: CoordinateUpdate, changes: Changes) -> bool:
    """Write coordinates.

    Invalid ones and those of unknown nodes are ignored; the result is True.
    """
    for row in command.rows:
        known = row.node in state.catalog.nodes
        if known and state.coordinates.put(row, state.index):
            _publish(row.node, changes)
    return True


def forget(state: State, node: str, changes: Changes) -> None:
    """Delete the coordinates of a removed node."""
    if state.coordinates.remove(node, state.index):
        _publish(node, changes)


def _publish(node: str, changes: Changes) -> None:
    changes.topics["coordinate", fold(node)] = None
    changes.topics["coordinates", ""] = None


def coordinates(state: State) -> Found[list[NodeCoordinate]]:
    """Return all coordinates, by node and segment."""
    table = state.coordinates
    rows = [row for node in sorted(table.rows) for row in table.of_node(node)]
    return Found(max(table.changed, state.index_floor, 1), rows)


def topics_coordinates() -> tuple[Topic, ...]:
    """Return the topics of `coordinates`."""
    return (("coordinates", ""),)


def coordinates_of_node(state: State, node: str) -> Found[list[NodeCoordinate]]:
    """Return the coordinates of a node, by segment."""
    table = state.coordinates
    if node not in table.rows:
        node = next((one for one in state.catalog.spellings(node) if one in table.rows), node)
    changed = [row.modify_index for row in table.rows.get(node, {}).values()]
    return Found(max(*changed, table.dropped, state.index_floor, 1), table.of_node(node))


def topics_coordinates_of_node(node: str) -> tuple[Topic, ...]:
    """Return the topics of `coordinates_of_node`."""
    return (("coordinate", fold(node)),)
