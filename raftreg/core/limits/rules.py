"""Limits of what commands can make grow: the same for all routes, agents and `apply`.

Servers check a command before they propose it. `apply` checks it again, since commands that are
proposed together may exceed a limit together. Only growth is refused: rows and counts above a limit
stay valid. `raftreg.core.limits.row_limits` has the limits of single rows.

The counts bound the work of one command: a node is removed with all its rows, sessions and locks.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence, Set
from typing import Final, Protocol

from raftreg.core.catalog.registration import (
    check_on_node,
    removed_checks,
    removed_services,
    service_on_node,
)
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    ConfigBatch,
    ConfigSet,
    IntentionSet,
    KVOp,
    KVVerb,
    NodeOp,
    NodeSync,
    Register,
    ServiceOp,
    SessionCreate,
    Txn,
)
from raftreg.core.config.entries import SERVICE_INTENTIONS
from raftreg.core.config.entries.access import SOURCES_MAX
from raftreg.core.config.intentions import peer_of
from raftreg.core.limits.row_limits import (
    WRITTEN_ROWS_MAX,
    is_small,
    object_bytes,
    over_limit,
    row_refusal,
)
from raftreg.core.results import Refused
from raftreg.core.state import State
from raftreg.model import (
    NODE_MAINTENANCE,
    SERF_HEALTH,
    SERVICE_MAINTENANCE_PREFIX,
    Check,
    Node,
    ServiceInstance,
)

NODE_INSTANCES_MAX: Final = 10_000
#: Checks of a node together with those of its instances.
NODE_CHECKS_MAX: Final = 20_000
#: Checks of one instance, and checks of a node itself.
OWN_CHECKS_MAX: Final = 256
SESSIONS_MAX: Final = 100_000
NODE_SESSIONS_MAX: Final = 20_000
#: Locks of all sessions of a node.
NODE_LOCKS_MAX: Final = 20_000
#: The entry of a destination grows with each intention that is written by itself.
INTENTIONS_BYTES_MAX: Final = 1536 * 1024

_WRITES: Final = (CatalogVerb.SET, CatalogVerb.CAS)


class StoredRows(Protocol):
    """The rows that a write replaces: those of the catalog, or the registrations of an agent."""

    def service(self, node: str, service_id: str, /) -> ServiceInstance | None:
        """Return an instance; None if there is none."""
        ...

    def check(self, node: str, check_id: str, /) -> Check | None:
        """Return a check; None if there is none."""
        ...

    def check_count(self, node: str, service_id: str, /) -> int:
        """Return the number of checks of an instance; for the id "", of the node itself."""
        ...

    def row_counts(self, node: str, /) -> tuple[int, int]:
        """Return the number of instances on a node, and that of all checks on it."""
        ...


def rows_refusal(
    stored: StoredRows,
    node: str,
    services: Sequence[ServiceInstance],
    checks: Sequence[Check],
    gone_services: Set[str] = frozenset(),
    gone_checks: Set[str] = frozenset(),
) -> Refused | None:
    """Refuse a write of instances and checks on one node that would exceed a limit.

    Args:
        stored: The present rows.
        node: Name of the node.
        services: Instances to write, with their ids.
        checks: Checks to write, with their ids.
        gone_services: Ids of other instances, which are deleted in the same step.
        gone_checks: The same for checks.
    """
    written = len(services) + len(checks)
    if written <= WRITTEN_ROWS_MAX:
        written += sum(_copies_written(stored, node, service) for service in services)
    return (
        _growth_refusal("instances and checks written at once", 0, written, WRITTEN_ROWS_MAX)
        or _services_refusal(stored, node, services, gone_services)
        or _checks_refusal(stored, node, checks, gone_checks)
    )


def _copies_written(stored: StoredRows, node: str, service: ServiceInstance) -> int:
    """Return the number of checks to which a write of an instance copies its name and tags."""
    old = stored.service(node, service.id)
    if old is None or (old.name, old.tags) == (service.name, service.tags):
        return 0
    return stored.check_count(node, service.id)


def _services_refusal(
    stored: StoredRows, node: str, services: Sequence[ServiceInstance], gone: Set[str]
) -> Refused | None:
    """Refuse instances that are too large, or too many for their node."""
    new: set[str] = set()
    for service in services:
        old = stored.service(node, service.id)
        if refused := row_refusal(service, old):
            return refused
        if old is None:
            new.add(service.id)
    if not new:
        return None
    added = len(new) - sum(stored.service(node, each) is not None for each in gone)
    count = stored.row_counts(node)[0]
    return _growth_refusal("instances of a node", count, added, NODE_INSTANCES_MAX)


def _checks_refusal(
    stored: StoredRows, node: str, checks: Sequence[Check], gone: Set[str]
) -> Refused | None:
    """Refuse checks that are too large, or too many for their node or their instance."""
    new: set[str] = set()
    arriving: dict[str, set[str]] = {}
    for check in checks:
        old = stored.check(node, check.check_id)
        if refused := row_refusal(check, old):
            return refused
        if (old is None or old.service_id != check.service_id) and not _is_builtin(check):
            arriving.setdefault(check.service_id, set()).add(check.check_id)
            if old is None:
                new.add(check.check_id)
    if not arriving:
        return None
    leaving = Counter(row.service_id for each in gone if (row := stored.check(node, each)))
    for owner, ids in arriving.items():
        name = "checks of an instance" if owner else "checks of a node itself"
        count, added = stored.check_count(node, owner), len(ids) - leaving[owner]
        if refused := _growth_refusal(name, count, added, OWN_CHECKS_MAX):
            return refused
    count, added = stored.row_counts(node)[1], len(new) - leaving.total()
    return _growth_refusal("checks on a node", count, added, NODE_CHECKS_MAX)


def _is_builtin(check: Check) -> bool:
    """Return True for the checks of leases and maintenance, which must work at any count."""
    if check.service_id:
        return check.check_id == SERVICE_MAINTENANCE_PREFIX + check.service_id
    return check.check_id in (SERF_HEALTH, NODE_MAINTENANCE)


def _growth_refusal(name: str, count: int, added: int, most: int) -> Refused | None:
    """Refuse a count that grows to more than its limit."""
    return over_limit(name, count + added, most) if added > 0 and count + added > most else None


def register_refusal(state: State, command: Register | NodeSync) -> Refused | None:
    """Check the rows of a registration or a sync."""
    catalog, name = state.catalog, command.node.name
    if isinstance(command, NodeSync):
        given = command.services
    else:
        given = () if command.service is None else (command.service,)
    if _is_usual(catalog, command.node, given, command.checks):
        return None
    services = [service_on_node(name, service) for service in given]
    checks = [check_on_node(name, check) for check in command.checks]
    gone: tuple[set[str], ...] = ()
    if isinstance(command, NodeSync):
        gone = (
            removed_services(catalog, command, services),
            removed_checks(catalog, command, checks),
        )
    return row_refusal(command.node, catalog.nodes.get(name)) or rows_refusal(
        catalog, name, services, checks, *gone
    )


def _is_usual(
    stored: StoredRows, node: Node, services: Sequence[ServiceInstance], checks: Sequence[Check]
) -> bool:
    """Return True if a write would exceed no limit even if all of its rows were new.

    This is for speed: the exact rules take as long as a third of `apply`.
    """
    name, written = node.name, len(services) + len(checks)
    for service in services:
        written += stored.check_count(name, service.id or service.name)
        if written > WRITTEN_ROWS_MAX or not is_small(service):
            return False
    for check in checks:
        own = stored.check_count(name, check.service_id) + len(checks)
        if own > OWN_CHECKS_MAX or not is_small(check):
            return False
    instances, all_checks = stored.row_counts(name)
    return (
        instances + len(services) <= NODE_INSTANCES_MAX
        and all_checks + len(checks) <= NODE_CHECKS_MAX
        and is_small(node)
    )


def txn_refusal(state: State, command: Txn) -> Refused | None:
    """Check the writes of a transaction together. Its deletions make no room for them."""
    keys = [op for op in command.operations if isinstance(op, KVOp)]
    refused = _locks_refusal(state, keys)
    if refused is not None or len(keys) == len(command.operations):
        return refused
    catalog = state.catalog
    changes = [op for op in command.operations if not isinstance(op, KVOp)]
    writes = [op for op in changes if op.verb in _WRITES]
    nodes = [op.node for op in writes if isinstance(op, NodeOp)]
    rows: dict[str, tuple[list[ServiceInstance], list[Check]]] = defaultdict(lambda: ([], []))
    for op in writes:
        if isinstance(op, ServiceOp):
            rows[op.service.node][0].append(service_on_node(op.service.node, op.service))
        elif isinstance(op, CheckOp):
            rows[op.check.node][1].append(check_on_node(op.check.node, op.check))
    # Over all nodes, and with deletions: a failed transaction can be repeated without end.
    reached = sum(_rows_reached(catalog, op) for op in changes if op.verb is not CatalogVerb.GET)
    refusals = [
        _growth_refusal("rows changed by a transaction", 0, reached, WRITTEN_ROWS_MAX),
        *(row_refusal(node, catalog.nodes.get(node.name)) for node in nodes),
        *(rows_refusal(catalog, name, *written) for name, written in rows.items()),
    ]
    return next(filter(None, refusals), None)


def _rows_reached(catalog: Catalog, op: NodeOp | ServiceOp | CheckOp) -> int:
    """Return the number of rows that a write or a deletion changes at most."""
    if isinstance(op, CheckOp):
        return 1
    if isinstance(op, ServiceOp):
        return 1 + catalog.check_count(op.service.node, op.service.id or op.service.name)
    if op.verb not in _WRITES:
        return 1 + sum(catalog.row_counts(op.node.name))
    replaced = catalog.node_by_id(op.node.id)
    if replaced is None or replaced.name == op.node.name:
        return 1
    return 1 + sum(catalog.row_counts(replaced.name))


def kv_refusal(state: State, op: KVOp) -> Refused | None:
    """Refuse a lock above the limit of its node."""
    return _locks_refusal(state, (op,)) if op.verb is KVVerb.LOCK else None


def _locks_refusal(state: State, operations: Iterable[KVOp]) -> Refused | None:
    """Refuse operations that would give the sessions of a node too many locks."""
    added: Counter[str] = Counter()
    for op in operations:
        if op.verb is KVVerb.LOCK and (session := state.sessions.get(op.session)):
            entry = state.kv.rows.get(op.key)
            added[session.node] += entry is None or entry.session is None
    for node, count in added.items():
        held = state.sessions.locks.get(node, 0)
        if refused := _growth_refusal("locks of a node's sessions", held, count, NODE_LOCKS_MAX):
            return refused
    return None


def session_refusal(state: State, command: SessionCreate) -> Refused | None:
    """Refuse a session that is too large, or one too many."""
    of_node = len(state.sessions.of_node.get(command.session.node, ()))
    return (
        row_refusal(command.session, None)
        or _growth_refusal("sessions of a node", of_node, 1, NODE_SESSIONS_MAX)
        or _growth_refusal("sessions", len(state.sessions), 1, SESSIONS_MAX)
    )


def entry_refusal(state: State, command: ConfigSet) -> Refused | None:
    """Refuse an entry with too many intentions."""
    entry = command.entry
    sources = entry.body.get("Sources")
    if entry.kind != SERVICE_INTENTIONS or not isinstance(sources, list):
        return None
    count = len((state.config.body(entry.kind, entry.name) or {}).get("Sources", ()))
    return _growth_refusal("intentions of a service", count, len(sources) - count, SOURCES_MAX)


def batch_refusal(state: State, command: ConfigBatch) -> Refused | None:
    """Refuse a batch if any of its entries has too many intentions."""
    writes = (op for op in command.operations if isinstance(op, ConfigSet))
    return next(filter(None, (entry_refusal(state, op) for op in writes)), None)


def intention_refusal(state: State, command: IntentionSet) -> Refused | None:
    """Refuse an intention that makes the entry of its destination too large."""
    name = command.destination
    named = state.config.sources.named(command.source).get(name, ())
    replaced = [each for each in named if peer_of(each) == command.peer]
    added = object_bytes(command) - object_bytes(replaced)
    entry = state.config.body(SERVICE_INTENTIONS, name) and state.config.packed(
        (SERVICE_INTENTIONS, name)
    )
    stored = object_bytes(entry and entry.body)
    return _growth_refusal(
        "bytes in the intentions of a service", stored, added, INTENTIONS_BYTES_MAX
    )
