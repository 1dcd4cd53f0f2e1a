"""Transactions that turn a registered copy into the wanted one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftreg.model import TXN_OPERATIONS_MAX
from raftreg_cli.bridge.hosts import HOST_CHECK, Host, Row

Operation = dict[str, Any]
_OPERATIONS_MAX: Final = TXN_OPERATIONS_MAX - 1  #: `Registry.write` adds one


class Transaction(msgspec.Struct, frozen=True):
    """Operations on one node that take effect together or not at all.

    Attributes:
        node: Name of the node.
        operations: Operations as JSON for /v1/txn.
        deletes: Deletes the node.
    """

    node: str
    operations: tuple[Operation, ...]
    deletes: bool = False


def change(old: Host | None, new: Host) -> Transaction | None:
    """Return the transaction that writes a copy; None if it is registered as wanted.

    A host with many instances needs several transactions. This is the first one; the next
    comparison returns the next. An instance and its checks stay together.

    Args:
        old: The registered copy; None if there is none.
        new: The wanted copy.
    """
    groups = list(_groups(old, new))
    if old is not None and old.row == new.row and not groups:
        return None
    operations = [_node("cas" if old is None else "set", new)]
    if old is not None:
        operations.insert(0, _still_a_copy(old))
    for group in groups:
        if len(operations) + len(group) > _OPERATIONS_MAX and len(operations) > 2:
            break
        operations += group
    return Transaction(new.name, tuple(operations[:_OPERATIONS_MAX]))


def deletion(old: Host) -> Transaction:
    """Return the transaction that deletes a copy."""
    return Transaction(old.name, (_still_a_copy(old), _node("delete", old)), deletes=True)


def _groups(old: Host | None, new: Host) -> Iterator[list[Operation]]:
    """Yield the operations for the rows that differ, those of each instance together."""
    old_checks = {} if old is None else old.all_checks()
    old_instances = {} if old is None else old.instances
    yield from ([_check("set", new, row)] for row in _differing(old_checks, new.checks))
    for key, instance in new.instances.items():
        if key not in old_instances or old_instances[key].row != instance.row:
            # Checks hold name and tags of their service.
            checks: Iterable[Row] = instance.checks.values()
            yield [_service("set", new, instance.row), *(_check("set", new, c) for c in checks)]
        elif checks := _differing(old_checks, instance.checks):
            yield [_check("set", new, row) for row in checks]
    ids = {"", *(service_id for service_id, _ in new.instances)}
    for (service_id, _), instance in old_instances.items():
        if service_id not in ids:  # deletes its checks, too
            yield [_service("delete", new, instance.row)]
    kept = new.all_checks()
    for check_id, check in old_checks.items():
        if check_id not in kept and check["ServiceID"] in ids:
            yield [_check("delete", new, check)]


def _differing(old: Mapping[str, Row], new: Mapping[str, Row]) -> list[Row]:
    return [row for check_id, row in new.items() if old.get(check_id) != row]


def _still_a_copy(host: Host) -> Operation:
    """Return an operation that fails if an agent has replaced the copy meanwhile."""
    return _check("get", host, {"CheckID": HOST_CHECK})


def _node(verb: str, host: Host) -> Operation:
    return {"Node": {"Verb": verb, "Node": {"Node": host.name, **host.row}}}


def _service(verb: str, host: Host, row: Row) -> Operation:
    return {"Service": {"Verb": verb, "Node": host.name, "Service": row}}


def _check(verb: str, host: Host, row: Row) -> Operation:
    return {"Check": {"Verb": verb, "Check": {"Node": host.name, **row}}}
