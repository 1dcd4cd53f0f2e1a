"""Estimates by how much a command would grow the store, for its quota.

Commands that only delete count as 0. So do those that keep the cluster running or give an operator
a way out of a full store, and whose rows have limits of their own: access control, the authority of
the mesh, events, coordinates, the steps of rollouts and experiments, and restores.
"""

import enum
from collections.abc import Iterable, Iterator
from typing import Any, Final, NamedTuple

from msgspec.structs import replace

from raftreg.core.catalog.registration import (
    check_on_node,
    removed_checks,
    removed_services,
    service_on_node,
)
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    ConfigDelete,
    ConfigSet,
    IntentionSet,
    KeysCopy,
    KVOp,
    KVVerb,
    NodeOp,
    NodeSync,
    QuerySet,
    Register,
    ServiceOp,
    SessionCreate,
)
from raftreg.core.config import intentions
from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.identity import IDENTITY
from raftreg.core.kv.table import ENTRY_BYTES
from raftreg.core.limits.sizes import encoded_bytes, size_of
from raftreg.core.state import State
from raftreg.model import Check, Node, ServiceInstance, Status

_STORES: Final = frozenset({KVVerb.SET, KVVerb.CAS, KVVerb.LOCK, KVVerb.UNLOCK})
_DELETES: Final = frozenset({KVVerb.DELETE, KVVerb.DELETE_CAS})
#: A lock with a larger value counts as data.
_LOCK_VALUE_BYTES: Final = 16 * 1024


class Purpose(enum.IntEnum):
    """What a command stores. A full store refuses the lowest first."""

    DATA = 0
    LOCK = 1  #: keys of locks and semaphores
    DISCOVERY = 2  #: nodes, instances, checks and sessions


class Growth(NamedTuple):
    """Growth in bytes; negative if the store shrinks.

    Attributes:
        rows: Everything but `outputs`.
        outputs: The outputs of checks that exist already, which change with their health, and
            the checks that mark maintenance.
    """

    rows: int = 0
    outputs: int = 0


#: The key of a row, and its growth.
RowGrowth = tuple[tuple[str, ...], Growth]


def purpose_of(op: KVOp | NodeOp | ServiceOp | CheckOp) -> Purpose:
    """Return the purpose of a KV command, or of an operation of a transaction.

    An operation that stores no key does not lower the purpose of its transaction.
    """
    if not isinstance(op, KVOp) or op.verb not in _STORES:
        return Purpose.DISCOVERY
    # A semaphore has its holders in PREFIX/.lock, which no session locks.
    locks = op.verb in (KVVerb.LOCK, KVVerb.UNLOCK) or op.key.endswith("/.lock")
    return Purpose.LOCK if locks and len(op.value) <= _LOCK_VALUE_BYTES else Purpose.DATA


def _key(state: State, key: str, value: bytes | None) -> RowGrowth:
    """Return the change by a new value of a key; None deletes it."""
    old, fixed = state.kv.rows.get(key), ENTRY_BYTES + len(key)
    before = 0 if old is None else fixed + len(old.value)
    return ("kv", key), Growth((0 if value is None else fixed + len(value)) - before)


def _difference(new: Any, old: Any) -> Growth:
    """Return the growth by replacing a row. None means no row. The indexes do not count."""
    after, before = (row and replace(row, create_index=0, modify_index=0) for row in (new, old))
    return Growth(size_of(after) - size_of(before))


def _node(state: State, row: Node, *, deletes: bool = False) -> RowGrowth:
    old = state.catalog.nodes.get(row.name)
    return ("node", row.name), _difference(None if deletes else row, old)


def _service(state: State, node: str, row: ServiceInstance, *, deletes: bool = False) -> RowGrowth:
    row = service_on_node(node, row)
    old = state.catalog.service(node, row.id)
    return ("service", node, row.id), _difference(None if deletes else row, old)


def _check(state: State, node: str, row: Check, *, deletes: bool = False) -> RowGrowth:
    row = check_on_node(node, row)
    key, old = ("check", node, row.check_id), state.catalog.check(node, row.check_id)
    if old is None and not deletes and is_maintenance(row.check_id):
        return key, Growth(outputs=size_of(row))
    if deletes or old is None:
        return key, _difference(None if deletes else row, old)
    # The catalog fills in the name of the service.
    same = (replace(each, status=Status.PASSING, output="", service_name="") for each in (row, old))
    outputs = encoded_bytes(row.output) - encoded_bytes(old.output)
    return key, Growth(_difference(*same).rows, outputs)


def of_operations(
    state: State, operations: Iterable[KVOp | NodeOp | ServiceOp | CheckOp]
) -> Iterator[RowGrowth]:
    """Yield the changes by the operations of a transaction."""
    for op in operations:
        deletes = op.verb in _DELETES or op.verb in (CatalogVerb.DELETE, CatalogVerb.DELETE_CAS)
        match op:
            case KVOp() if deletes or op.verb in _STORES:
                yield _key(state, op.key, None if deletes else op.value)
            case NodeOp() if op.verb is not CatalogVerb.GET:
                yield _node(state, op.node, deletes=deletes)
            case ServiceOp() if op.verb is not CatalogVerb.GET:
                yield _service(state, op.service.node, op.service, deletes=deletes)
            case CheckOp() if op.verb is not CatalogVerb.GET:
                yield _check(state, op.check.node, op.check, deletes=deletes)


def of_register(state: State, command: Register) -> Iterator[RowGrowth]:
    """Yield the changes by a registration."""
    node = command.node.name
    if not (command.skip_node_update and node in state.catalog.nodes):
        yield _node(state, command.node)
    if command.service is not None:
        yield _service(state, node, command.service)
    yield from (_check(state, node, row) for row in command.checks)


def of_sync(state: State, command: NodeSync) -> Iterator[RowGrowth]:
    """Yield the changes by a sync, with the rows that it removes."""
    node = command.node.name
    for row_id in removed_checks(state.catalog, command, command.checks):
        yield ("check", node, row_id), _difference(None, state.catalog.check(node, row_id))
    for row_id in removed_services(state.catalog, command, command.services):
        yield ("service", node, row_id), _difference(None, state.catalog.service(node, row_id))
    yield _node(state, command.node)
    yield from (_service(state, node, row) for row in command.services)
    yield from (_check(state, node, row) for row in command.checks)


def of_entries(state: State, operations: Iterable[ConfigSet | ConfigDelete]) -> list[RowGrowth]:
    """Return the changes by writes of configuration entries; none for those that always go on."""
    changes: list[RowGrowth] = []
    for op in operations:
        new = op.entry if isinstance(op, ConfigSet) else None
        key = (op.entry.kind, op.entry.name) if isinstance(op, ConfigSet) else (op.kind, op.name)
        old = state.config.get(key)
        if key[0] == IDENTITY[0] or (key[0] in (ROLLOUT, EXPERIMENT) and old is not None):
            return []
        changes.append((key, _difference(new, old)))
    return changes


def of_intention(state: State, command: IntentionSet) -> Iterator[RowGrowth]:
    """Yield the change by an intention. A new action of an existing one is no growth."""
    old = intentions.exact(state.config, command.source, command.destination, command.peer)
    if old is None:
        yield (), Growth(size_of(command))
        return
    after, before = (
        encoded_bytes((each.permissions, each.description, each.meta)) for each in (command, old)
    )
    yield (), Growth(after - before)


def of_copies(state: State, command: KeysCopy) -> Iterator[RowGrowth]:
    """Yield the changes by copies of Consul's keys."""
    yield from (_key(state, row.key, row.value) for row in command.copies.written)
    yield from (_key(state, key, None) for key in command.copies.deleted)


def of_session(state: State, command: SessionCreate) -> Iterator[RowGrowth]:
    """Yield the change by a new session."""
    del state
    yield (), Growth(size_of(command.session))


def of_query(state: State, command: QuerySet) -> Iterator[RowGrowth]:
    """Yield the change by a prepared query."""
    yield (), _difference(command.query, state.queries.rows.get(command.query.id))
