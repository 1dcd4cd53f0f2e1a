"""Estimate of the work of `apply` for a command, so that a log entry gets only few heavy ones.

The unit is the write of one catalog row. A small command can be heavy: the removal of a node
deletes all its rows and ends its sessions. No result depends on the estimate.
"""

from collections.abc import Iterable
from typing import Final

from raftreg.core.access.invitations import AbsentForget, AbsentSuspend
from raftreg.core.commands import (
    CheckOp,
    Deregister,
    KVOp,
    KVVerb,
    NodeOp,
    NodeSync,
    Register,
    ServiceOp,
    SessionDestroy,
    SetLiveness,
    Txn,
)
from raftreg.core.state import State
from raftreg.model import Check, Node

#: Effort of all commands in one log entry, unless there is only one.
ENTRY_MAX: Final = 2_000
_UNKNOWN: Final = ENTRY_MAX // 4
_TREE_VERBS: Final = (KVVerb.DELETE_TREE, KVVerb.GET_TREE)
#: Locks that are released in the time of one row.
_LOCKS_OF_ROW: Final = 4


def unknown(state: State, command: object) -> int:
    """Return the effort of a command whose work only `apply` finds out, such as new chains."""
    del state, command
    return _UNKNOWN


def of_operation(state: State, op: KVOp | NodeOp | ServiceOp | CheckOp) -> int:
    """Return the effort of a KV command, or of an operation of a transaction."""
    if isinstance(op, KVOp):
        return _UNKNOWN if op.verb in _TREE_VERBS else 1
    if isinstance(op, ServiceOp):
        return 1 + _of_rows(state, op.service.node, [op.service.id or op.service.name])
    if isinstance(op, CheckOp):
        return 1 + _of_rows(state, op.check.node, [], [op.check])
    return 1 + _of_host(state, op.node.name)


def of_txn(state: State, command: Txn) -> int:
    """Return the effort of all operations of a transaction."""
    return 1 + sum(of_operation(state, op) for op in command.operations)


def of_session_end(state: State, command: SessionDestroy) -> int:
    """Return the effort of releasing the locks of a session."""
    return 1 + len(state.kv.held.get(command.id, ())) // _LOCKS_OF_ROW


def of_sync(state: State, command: NodeSync) -> int:
    """Return the effort of a sync. A full one may delete all rows of its node."""
    node = command.node
    ids = [*(row.id or row.name for row in command.services), *command.remove_services]
    rows = _of_rows(state, node.name, ids, command.checks, command.remove_checks)
    return 1 + rows + (_of_host(state, node.name) if command.full else _of_node(state, node))


def of_register(state: State, command: Register) -> int:
    """Return the effort of a registration."""
    node, service = command.node, command.service
    ids = [] if service is None else [service.id or service.name]
    return 1 + _of_node(state, node) + _of_rows(state, node.name, ids, command.checks)


def of_deregister(state: State, command: Deregister) -> int:
    """Return the effort of removing an instance, a check or a whole node."""
    if not (command.service_id or command.check_id):
        return 1 + _of_host(state, command.node)
    ids = [command.service_id] if command.service_id else []
    return 1 + _of_rows(state, command.node, ids, (), [command.check_id])


def of_absent(state: State, command: AbsentForget | AbsentSuspend) -> int:
    """Estimate the work for some hosts, each with two tokens."""
    return 1 + sum(2 + of_deregister(state, Deregister(node=name)) for name in command.nodes)


def of_liveness(state: State, command: SetLiveness) -> int:
    """Return the effort of a change of a lease, which concerns all rows of its node."""
    return 1 + _of_host(state, command.node)


def _of_rows(
    state: State,
    node: str,
    service_ids: Iterable[str],
    checks: Iterable[Check] = (),
    gone_checks: Iterable[str] = (),
) -> int:
    """Return the effort of writing or deleting instances and checks.

    A check of the node concerns all its instances, and a check with sessions may end them.
    """
    catalog = state.catalog
    total = sum(1 + catalog.check_count(node, service_id) for service_id in service_ids)
    rows = [*checks, *filter(None, (catalog.check(node, check_id) for check_id in gone_checks))]
    bound = state.sessions.of_check
    is_wide = any(not row.service_id or (node, row.check_id) in bound for row in rows)
    return total + len(rows) + (_of_host(state, node) if is_wide else 0)


def _of_node(state: State, row: Node) -> int:
    """Return the effort of writing a node. It replaces another one that has its id."""
    old = state.catalog.node_by_id(row.id) or state.catalog.nodes.get(row.name)
    return 0 if old is None or _content(old) == _content(row) else _of_host(state, old.name)


def _content(row: Node) -> object:
    return row.name, row.id, row.address, row.datacenter, row.tagged_addresses, row.meta


def _of_host(state: State, node: str) -> int:
    """Return the effort of deleting a node, which is the most that a change of it can take."""
    sessions = len(state.sessions.of_node.get(node, ()))
    locks = state.sessions.locks.get(node, 0)
    return sum(state.catalog.row_counts(node)) + sessions + locks // _LOCKS_OF_ROW
