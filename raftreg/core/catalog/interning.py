"""Memory saving: rows with equal values share the same objects.

Each row is decoded by itself and brings its own copies of names, tags and metadata, and an empty
dict for each unset field. Sharing equal values saves a third of a large catalog's memory, for one
comparison per field. A row only shares with rows next to it in the tables, so there is no pool of
values to clean up.
"""

from typing import Any

from msgspec.structs import force_setattr

from raftreg.model import Check, Node, ServiceInstance

_Row = Node | ServiceInstance | Check
_NOTHING: dict[str, Any] = {}
_NODE = ("name", "datacenter", "tagged_addresses", "meta")
_INSTANCE = ("node", "id", "name", "tags", "meta", "tagged_addresses", "weights")
_CHECK = ("node", "check_id", "name", "notes", "output", "service_id", "service_name", "type")
#: Arbitrary JSON. Only empty objects are shared, and definitions that only contain text: other
#: equal values may still differ (1 and True, or the order of keys).
_JSON_OF_INSTANCE = ("proxy", "connect")
_JSON_OF_CHECK = ("definition",)


def intern_node(row: Node, like: Node | None) -> None:
    """Replace values of a node by equal ones of another row, or by its own address."""
    _share(row, like, _NODE)
    for tag, address in row.tagged_addresses.items():
        if address == row.address:
            row.tagged_addresses[tag] = row.address


def intern_instance(row: ServiceInstance, node: Node | None, like: ServiceInstance | None) -> None:
    """Replace values of an instance by equal ones of its node and of an instance of its service."""
    _share(row, like, _INSTANCE)
    _share(row, None, _JSON_OF_INSTANCE)
    if node is not None:
        _share_text(row, "node", node.name)


def intern_check(row: Check, instance: ServiceInstance | None, like: Check | None) -> None:
    """Replace values of a check by equal ones of its instance and of a similar check."""
    _share(row, like, _CHECK)
    _share(row, like if _holds_texts_alone(row.definition) else None, _JSON_OF_CHECK)
    if instance is not None:
        _share_text(row, "node", instance.node)
        _share_text(row, "service_id", instance.id)
        _share_text(row, "service_name", instance.name)


def _share(row: _Row, like: _Row | None, fields: tuple[str, ...]) -> None:
    """Replace fields by equal objects of a similar row, and empty dicts by a single one."""
    if row.modify_index == row.create_index:
        force_setattr(row, "modify_index", row.create_index)
    for field in fields:
        value = getattr(row, field)
        if value.__class__ is dict and not value:
            # Rows are immutable, so all can share one empty dict.
            force_setattr(row, field, _NOTHING)
        elif like is not None:
            other = getattr(like, field)
            # Snapshots and responses preserve the order of a dict.
            if (
                other is not value
                and other == value
                and (value.__class__ is not dict or list(value) == list(other))
            ):
                force_setattr(row, field, other)


def _holds_texts_alone(table: dict[str, Any]) -> bool:
    return not table or all(value.__class__ is str for value in table.values())


def _share_text(row: _Row, field: str, text: str) -> None:
    if getattr(row, field) == text:
        force_setattr(row, field, text)
