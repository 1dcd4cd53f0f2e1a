"""Transactions that turn a registered copy into the wanted one."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from raftreg.model import TXN_OPERATIONS_MAX
from raftreg_cli.batches import BATCH_BYTES_MAX, batches, json_bytes
from raftreg_cli.migration.hosts import HOST_CHECK, VERSION_META, Host, Row, rank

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

    A host with many or large rows needs several transactions. This is the first one; the next
    comparison returns the next. An instance and its checks stay together. If they are too much for
    one transaction, the least healthy checks come first.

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
    first = len(operations)
    for group in groups:
        longer = [*operations, *group]
        if len(longer) > _OPERATIONS_MAX or json_bytes(longer) > BATCH_BYTES_MAX:
            if len(operations) == first:
                operations += next(batches(group, _OPERATIONS_MAX - first))
            break
        operations = longer
    return Transaction(new.name, tuple(operations))


def for_consul(operation: Operation) -> Operation:
    """Return an operation that gives a written node the metadata `VERSION_META`.

    Otherwise Consul 1.16.1 and newer adds it to the stored node while it lists nodes, without a
    lock: two lists at once can crash its leader. See hashicorp/consul#17754.
    """
    if "Node" not in operation:
        return operation
    node = operation["Node"]["Node"]
    meta = {**node["Meta"], VERSION_META: "0.0.0"}  # no agent of Consul runs on a copy
    return {"Node": {**operation["Node"], "Node": {**node, "Meta": meta}}}


def deletion(old: Host) -> Transaction:
    """Return the transaction that deletes a node; a copy only while it is one."""
    guard = [_still_a_copy(old)] if old.bridge else []
    return Transaction(old.name, (*guard, _node("delete", old)), deletes=True)


def _groups(old: Host | None, new: Host) -> Iterator[list[Operation]]:
    """Yield the operations for the rows that differ, those of each instance together."""
    old_checks = {} if old is None else old.all_checks()
    old_instances = {} if old is None else old.instances
    yield from ([_check("set", new, row)] for row in _differing(old_checks, new.checks))
    for key, instance in new.instances.items():
        if key not in old_instances or old_instances[key].row != instance.row:
            # Checks hold name and tags of their service.
            checks = _differing({}, instance.checks)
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
    """Return the new and changed checks, the least healthy first."""
    rows = (row for check_id, row in new.items() if old.get(check_id) != row)
    return sorted(rows, key=rank, reverse=True)


def _still_a_copy(host: Host) -> Operation:
    """Return an operation that fails if an agent has replaced the copy meanwhile."""
    return _check("get", host, {"CheckID": HOST_CHECK})


def _node(verb: str, host: Host) -> Operation:
    return {"Node": {"Verb": verb, "Node": {"Node": host.name, **host.row}}}


def _service(verb: str, host: Host, row: Row) -> Operation:
    return {"Service": {"Verb": verb, "Node": host.name, "Service": row}}


def _check(verb: str, host: Host, row: Row) -> Operation:
    return {"Check": {"Verb": verb, "Check": {"Node": host.name, **row}}}
