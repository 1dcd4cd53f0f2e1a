"""Transactions: each operation sees the writes before it, and all take effect or none.

As in Consul, a failed transaction reports every failed operation, not only the first.
"""

from collections.abc import Callable, Iterable
from itertools import chain
from typing import assert_never

import msgspec

from raftreg.core.catalog import registration
from raftreg.core.changes import Changes
from raftreg.core.commands import CatalogVerb, CheckOp, KVOp, KVVerb, NodeOp, ServiceOp, Txn
from raftreg.core.former_rules import FormerRules
from raftreg.core.kv import writes as kv
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.results import Refused, TxnItem, TxnResult, quoted
from raftreg.core.sessions import writes as sessions
from raftreg.core.state import State
from raftreg.model import TXN_OPERATIONS_MAX, Check, KVEntry, Node, ServiceInstance

#: Limit of all rows in the response to a transaction.
ANSWER_BYTES_MAX = 8 * 1024 * 1024
_ROW_BYTES = 128
OPERATIONS_MAX = 128

Operation = KVOp | NodeOp | ServiceOp | CheckOp
_Rows = tuple[TxnItem, ...] | Selection
#: Rows for the response, or an error text.
Answer = _Rows | str


def run(state: State, command: Txn, changes: Changes) -> TxnResult | Refused:
    """Run a transaction. `changes` must be reversible: a failed operation reverts all of them.

    Refused if there are too many operations.
    """
    count = len(command.operations)
    count_max = TXN_OPERATIONS_MAX if state.former.short_transactions else OPERATIONS_MAX
    if count > count_max:
        message = f"Transaction contains too many operations ({count} > {count_max})"
        return Refused("too_large", message, 413)
    answers: list[_Rows] = []
    errors: list[tuple[int, str]] = []
    left_bytes = ANSWER_BYTES_MAX
    for number, operation in enumerate(command.operations):
        answer = _run(state, operation, changes)
        if not isinstance(answer, str):
            left_bytes -= _size_bytes(answer, state.former) if left_bytes >= 0 else 0
            if left_bytes < 0:
                answer = f"the rows read hold more than {ANSWER_BYTES_MAX} bytes"
        if isinstance(answer, str):
            errors.append((number, answer))
        elif not errors:
            answers.append(answer)
    if errors:
        changes.roll_back()
        return TxnResult(ok=False, errors=tuple(errors))
    return TxnResult(ok=True, results=tuple(chain.from_iterable(map(_items, answers))))


def _size_bytes(rows: _Rows, former: FormerRules) -> int:
    """Return the approximate size of rows in the response. Those of a tree are not read for it."""
    size = _ROW_BYTES * len(rows)
    if isinstance(rows, Selection):
        return size + rows.text_bytes
    for item in rows:
        if item.kv is not None:
            size += len(item.kv.key) + len(item.kv.value)
        elif not former.unlimited_catalog_reads:
            size += len(msgspec.msgpack.encode(item))
    return size


def _items(rows: _Rows) -> Iterable[TxnItem]:
    return (TxnItem(kv=entry) for entry in rows) if isinstance(rows, Selection) else rows


def _run(state: State, operation: Operation, changes: Changes) -> Answer:
    """Run an operation, and return the rows for the response or an error text."""
    match operation:
        case KVOp():
            read = _KV_READS.get(operation.verb)
            if read is not None:
                return read(state, operation)
            return _kv_write(state, operation, changes)
        case NodeOp():
            return _node(state, operation, changes)
        case ServiceOp():
            return _service(state, operation, changes)
        case CheckOp():
            return _check(state, operation, changes)
        case _:
            assert_never(operation)


# -- keys ------------------------------------------------------------------------------------------

_KV_FAILURES = {
    KVVerb.CAS: "failed to set key {}, index is stale",
    KVVerb.LOCK: "failed to lock key {}, lock is already held",
    KVVerb.UNLOCK: "failed to unlock key {}, lock isn't held, or is held by another session",
    KVVerb.DELETE_CAS: "failed to delete key {}, index is stale",
    KVVerb.RENEW: "failed to renew key {}, it doesn't exist or its index is stale",
}
_KV_DELETES = {KVVerb.DELETE, KVVerb.DELETE_CAS, KVVerb.DELETE_TREE}


def _kv_write(state: State, op: KVOp, changes: Changes) -> Answer:
    """Run a write and return the row without its value, nothing for a deletion, or an error."""
    outcome = kv.write(state, op, changes)
    if isinstance(outcome, Refused):
        return outcome.message
    if not outcome:
        if op.verb is KVVerb.LOCK and kv.is_lock_delayed(state, op.key):
            return f"failed to lock key {quoted(op.key)} due to lock delay"
        return _KV_FAILURES[op.verb].format(quoted(op.key))
    if op.verb in _KV_DELETES:
        return ()
    return (_without_value(state.kv.rows[op.key]),)


def _without_value(entry: KVEntry) -> TxnItem:
    return TxnItem(kv=msgspec.structs.replace(entry, value=b""))


def _kv_get(state: State, op: KVOp) -> Answer:
    """Return the entry of a key. A missing key is an error."""
    entry = state.kv.rows.get(op.key)
    return f"key {quoted(op.key)} doesn't exist" if entry is None else (TxnItem(kv=entry),)


def _kv_get_or_empty(state: State, op: KVOp) -> Answer:
    """Return the entry of a key; for a missing key, an entry without a value and with index 0."""
    return (TxnItem(kv=state.kv.rows.get(op.key) or KVEntry(key=op.key, value=b"")),)


def _kv_get_tree(state: State, op: KVOp) -> Answer:
    """Return the entries with a prefix in the operation's ranges; there may be none."""
    return state.kv.under(op.key) if op.ranges is None else state.kv.select(op.ranges)


def _kv_check_session(state: State, op: KVOp) -> Answer:
    """Check which session holds the lock of a key; "" in the operation: none may hold it."""
    entry = state.kv.rows.get(op.key)
    if entry is None:
        return f"failed to check session, key {quoted(op.key)} doesn't exist"
    if (entry.session or "") != op.session:
        current, wanted = quoted(entry.session or ""), quoted(op.session)
        key = quoted(op.key)
        return f"failed session check for key {key}, current session {current} != {wanted}"
    return (_without_value(entry),)


def _kv_check_index(state: State, op: KVOp) -> Answer:
    """Check the ModifyIndex of a key. A missing key is an error."""
    entry = state.kv.rows.get(op.key)
    if entry is None:
        return f"failed to check index, key {quoted(op.key)} doesn't exist"
    if entry.modify_index != op.index:
        key = quoted(op.key)
        return (
            f"failed index check for key {key}, current modify index "
            f"{entry.modify_index} != {op.index}"
        )
    return (_without_value(entry),)


def _kv_check_not_exists(state: State, op: KVOp) -> Answer:
    """Check that a key does not exist."""
    return () if state.kv.rows.get(op.key) is None else f"key {quoted(op.key)} exists"


_KV_READS: dict[KVVerb, Callable[[State, KVOp], Answer]] = {
    KVVerb.GET: _kv_get,
    KVVerb.GET_OR_EMPTY: _kv_get_or_empty,
    KVVerb.GET_TREE: _kv_get_tree,
    KVVerb.CHECK_SESSION: _kv_check_session,
    KVVerb.CHECK_INDEX: _kv_check_index,
    KVVerb.CHECK_NOT_EXISTS: _kv_check_not_exists,
}

# -- catalog rows ----------------------------------------------------------------------------------


def _node(state: State, op: NodeOp, changes: Changes) -> Answer:
    """Run an operation on a node. Sessions that lose their node or a check end.

    Deleting a missing node is no error.
    """
    catalog, index = state.catalog, state.index
    name = op.node.name
    old = catalog.nodes.get(name)
    stale = _stale(op.verb, op.index, old)
    what = f"node {quoted(name)}"
    match op.verb:
        case _ if stale is not None:
            return f"failed to {stale} {what}, index is stale"
        case CatalogVerb.GET:
            found = catalog.node_by_id(op.node.id) if op.node.id else old
            return f"{what} doesn't exist" if found is None else (TxnItem(node=found),)
        case CatalogVerb.DELETE | CatalogVerb.DELETE_CAS:
            mark = len(changes.deltas)
            catalog.delete_node(name, index, changes)
            sessions.end_orphaned(state, changes, mark)
            return ()
        case CatalogVerb.SET | CatalogVerb.CAS:
            refused = registration.node_refusal(op.node)
            if refused is not None:
                return refused.message
            mark = len(changes.deltas)
            row = catalog.put_node(op.node, index, changes)
            sessions.end_orphaned(state, changes, mark)
            return (TxnItem(node=row),)
        case _:
            assert_never(op.verb)


def _service(state: State, op: ServiceOp, changes: Changes) -> Answer:
    """Run an operation on an instance, as `_node` does. Its node must exist."""
    catalog, index = state.catalog, state.index
    row = registration.service_on_node(op.service.node, op.service)
    old = catalog.service(row.node, row.id)
    stale = _stale(op.verb, op.index, old)
    what = f"service {quoted(row.id)} on node {quoted(row.node)}"
    match op.verb:
        case _ if stale is not None:
            return f"failed to {stale} {what}, index is stale"
        case CatalogVerb.GET:
            return f"{what} doesn't exist" if old is None else (TxnItem(service=old),)
        case CatalogVerb.DELETE | CatalogVerb.DELETE_CAS:
            mark = len(changes.deltas)
            catalog.delete_service(row.node, row.id, index, changes)
            sessions.end_orphaned(state, changes, mark)
            return ()
        case CatalogVerb.SET | CatalogVerb.CAS:
            refused = registration.service_refusal(row)
            if row.node not in catalog.nodes:
                refused = registration.MISSING_NODE
            if refused is not None:
                return refused.message
            return (TxnItem(service=catalog.put_service(row, index, changes)),)
        case _:
            assert_never(op.verb)


def _check(state: State, op: CheckOp, changes: Changes) -> Answer:
    """Run an operation on a check, as `_node` does. Its node and instance must exist.

    Sessions also end if one of their checks is now critical.
    """
    catalog, index = state.catalog, state.index
    row = registration.check_on_node(op.check.node, op.check)
    old = catalog.check(row.node, row.check_id)
    stale = _stale(op.verb, op.index, old)
    what = f"check {quoted(row.check_id)} on node {quoted(row.node)}"
    match op.verb:
        case _ if stale is not None:
            return f"failed to {stale} {what}, index is stale"
        case CatalogVerb.GET:
            return f"{what} doesn't exist" if old is None else (TxnItem(check=old),)
        case CatalogVerb.DELETE | CatalogVerb.DELETE_CAS:
            mark = len(changes.deltas)
            catalog.delete_check(row.node, row.check_id, index, changes)
            sessions.end_orphaned(state, changes, mark)
            return ()
        case CatalogVerb.SET | CatalogVerb.CAS:
            refused = registration.check_refusal(row)
            if row.node not in catalog.nodes:
                refused = registration.MISSING_NODE
            elif row.service_id and catalog.service(row.node, row.service_id) is None:
                refused = registration.MISSING_SERVICE
            if refused is not None:
                return refused.message
            mark = len(changes.deltas)
            written = catalog.put_check(row, index, changes)
            sessions.end_orphaned(state, changes, mark)
            return (TxnItem(check=written),)
        case _:
            assert_never(op.verb)


def _stale(
    verb: CatalogVerb, wanted: int, old: Node | ServiceInstance | Check | None
) -> str | None:
    """Return the verb for the error text if the ModifyIndex does not match; None if it does."""
    current = None if old is None else old.modify_index
    if verb is CatalogVerb.CAS:
        return "set" if (current or 0) != wanted else None
    if verb is CatalogVerb.DELETE_CAS:
        return "delete" if current is not None and current != wanted else None
    return None
