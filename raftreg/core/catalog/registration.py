"""Registration of nodes, instances and checks, by catalog clients, agents and the leader.

Each command is validated completely before its first write, so a refusal changes nothing.
"""

from collections.abc import Iterable, Set
from typing import Any

import msgspec

from raftreg.core.access import host_writes
from raftreg.core.access import writes as access
from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.host_tokens import accessors_of
from raftreg.core.access.invitations import AbsentForget
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Cause, Changes
from raftreg.core.commands import Deregister, NodeSync, Register, SetLiveness
from raftreg.core.prepared_queries import operations as prepared_queries
from raftreg.core.results import Refused
from raftreg.core.sessions import writes as sessions
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Check, Node, ServiceInstance, Status

SERF_HEALTH_NAME = "Serf Health Status"
SERF_ALIVE_OUTPUT = "Agent alive and reachable"
SERF_FAILED_OUTPUT = "Agent not live or unreachable"
#: Levels of nested JSON objects. Comparing and encoding them is recursive.
NESTING_MAX = 64
_CONTAINERS = (dict, list, tuple)

NAME_TAKEN = "node_name_taken"
MISSING_NODE = Refused("missing_node", "Missing node registration")
MISSING_SERVICE = Refused("missing_service", "Missing service registration")


def register(state: State, command: Register, changes: Changes) -> bool | Refused:
    """Write a node, its instance and checks.

    Refused if a row is invalid or the instance of a check is missing. Sessions end if one of their
    checks is now critical.
    """
    name = command.node.name
    service = None if command.service is None else service_on_node(name, command.service)
    checks = [check_on_node(name, check) for check in command.checks]
    refused = (
        node_refusal(command.node)
        or (service_refusal(service) if service is not None else None)
        or _checks_refusal(state, name, checks, {service.id} if service is not None else set())
    )
    if refused is not None:
        return refused
    if not (command.skip_node_update and name in state.catalog.nodes):
        state.catalog.put_node(command.node, state.index, changes)
    _put_rows(state, [service] if service is not None else [], checks, changes)
    sessions.end_orphaned(state, changes)
    return True


def deregister(state: State, command: Deregister, changes: Changes) -> bool:
    """Delete the named instance, check or node, and end the sessions that need it.

    A missing row is no error.
    """
    catalog = state.catalog
    if command.service_id:
        catalog.delete_service(command.node, command.service_id, state.index, changes)
    elif command.check_id:
        catalog.delete_check(command.node, command.check_id, state.index, changes)
    else:
        if not state.former.tokens_outlast_hosts:
            host_writes.before_removal(state, command.node, changes)
        catalog.delete_node(command.node, state.index, changes)
    sessions.end_orphaned(state, changes)
    return True


def forget_absent(state: State, command: AbsentForget, changes: Changes) -> bool:
    """Delete the tokens of absent hosts, and their nodes unless those now have no agent."""
    for name in host_writes.absent(state, command):
        access.delete_tokens(state, AclTokenDelete(accessors=accessors_of(name)), changes)
        if state.catalog.check(name, SERF_HEALTH) is not None:
            state.catalog.delete_node(name, state.index, changes)
    sessions.end_orphaned(state, changes)
    return True


def node_sync(state: State, command: NodeSync, changes: Changes) -> bool | Refused:
    """Write and delete the rows of a host as its agent reports them.

    The first report of a host creates its `serfHealth` check. Sessions end if their check is
    deleted or critical, or if the report is from another host with the same name.

    Refused if a row is invalid, the instance of a check is missing, or the node name belongs to an
    agent that is alive.
    """
    name = command.node.name
    services = [service_on_node(name, service) for service in command.services]
    checks = [check_on_node(name, check) for check in command.checks]
    checks = [check for check in checks if check.check_id != SERF_HEALTH]
    removed = removed_services(state.catalog, command, services)
    refused = (
        node_refusal(command.node)
        or _name_refusal(state, command.node)
        or _first(map(service_refusal, services))
        or _checks_refusal(state, name, checks, {s.id for s in services}, removed)
    )
    if refused is not None:
        return refused
    catalog, index = state.catalog, state.index
    if _is_another_host(catalog.nodes.get(name), command.node):
        sessions.end_of_node(state, name, Cause("another host took the name of its host"), changes)
    catalog.put_node(command.node, index, changes)
    # Checks first: a check that moves from a deleted instance to another is written again below.
    for check_id in sorted(removed_checks(catalog, command, checks)):
        catalog.delete_check(name, check_id, index, changes)
    for service_id in sorted(removed):
        catalog.delete_service(name, service_id, index, changes)
    if catalog.check(name, SERF_HEALTH) is None:
        checks.insert(0, serf_health(name, alive=True))
    _put_rows(state, services, checks, changes)
    sessions.end_orphaned(state, changes)
    return True


def _name_refusal(state: State, reported: Node) -> Refused | None:
    """Refuse an agent whose node name belongs to another agent with a valid lease.

    A reinstalled host has a new id. It can take over its old name once the old lease has ended.
    """
    if state.former.shared_node_names:
        return None
    known = state.catalog.node_named(reported.name)
    if known is None or not _is_another_host(known, reported):
        return None
    lease = state.catalog.check(known.name, SERF_HEALTH)
    if lease is None or lease.status is not Status.PASSING:
        return None
    message = (
        f"node name {reported.name!r} belongs to another agent ({known.address}, id {known.id}), "
        "which is alive: give this one another --node"
    )
    return Refused(NAME_TAKEN, message, 409)


def _is_another_host(known: Node | None, reported: Node) -> bool:
    """Return True if a known and a reported node with the same name have different ids.

    The host was reinstalled, or belongs to another cluster than the restored snapshot. Its former
    sessions no longer exist on the host, so their locks must be released.
    """
    return known is not None and known.id != reported.id and bool(known.id and reported.id)


def set_liveness(state: State, command: SetLiveness, changes: Changes) -> bool:
    """Set the `serfHealth` check of a node with a lease; False if there is no such check."""
    old = state.catalog.check(command.node, SERF_HEALTH)
    if old is None:
        return False
    row = serf_health(command.node, alive=command.alive, output=command.output)
    state.catalog.put_check(row, state.index, changes)
    sessions.end_orphaned(state, changes)
    return True


def end_leases(state: State) -> None:
    """Make the hosts in a copy of another cluster critical, and end their sessions.

    Otherwise callers would reach the original's services until the leases end. Nothing is
    published.
    """
    changes, output = Changes(), "This host is of the cluster whose snapshot was restored"
    for name in list(state.catalog.nodes):
        if state.catalog.check(name, SERF_HEALTH) is not None:
            row = serf_health(name, alive=False, output=output)
            state.catalog.put_check(row, state.index, changes)
    sessions.end_orphaned(state, changes)
    state.catalog.commit(changes, state.index)
    for query in list(state.queries.rows.values()):
        if query.session and query.session not in state.sessions:
            prepared_queries.delete_of_session(state, query.session, changes)


def serf_health(node: str, *, alive: bool, output: str = "") -> Check:
    """Return the check that shows whether the lease of a host is valid."""
    return Check(
        node=node,
        check_id=SERF_HEALTH,
        name=SERF_HEALTH_NAME,
        status=Status.PASSING if alive else Status.CRITICAL,
        output=output or (SERF_ALIVE_OUTPUT if alive else SERF_FAILED_OUTPUT),
    )


# -- rows as they are stored -------------------------------------------------------------------


def service_on_node(node: str, row: ServiceInstance) -> ServiceInstance:
    """Return an instance with its node set; its id defaults to its name."""
    if row.node == node and row.id:
        return row
    return msgspec.structs.replace(row, node=node, id=row.id or row.name)


def check_on_node(node: str, row: Check) -> Check:
    """Return a check with its node set; its id defaults to its name."""
    if row.node == node and row.check_id:
        return row
    return msgspec.structs.replace(row, node=node, check_id=row.check_id or row.name)


def node_refusal(row: Node) -> Refused | None:
    """Return the reason why a node is invalid by itself; None if it is valid."""
    return None if row.name else Refused("invalid_request", "Must provide node and address", 400)


def service_refusal(row: ServiceInstance) -> Refused | None:
    """Return the reason why an instance is invalid by itself; None if it is valid."""
    if not row.name:
        return Refused("invalid_request", "Must provide service name with ID", 400)
    return nesting_refusal(row.proxy, row.connect)


def check_refusal(row: Check) -> Refused | None:
    """Return the reason why a check is invalid by itself; None if it is valid."""
    if not row.check_id:
        return Refused("invalid_request", "Must provide check ID or name", 400)
    return nesting_refusal(row.definition)


def nesting_refusal(*objects: dict[str, Any]) -> Refused | None:
    """Refuse JSON objects with more than `NESTING_MAX` levels."""
    if any(objects) and not _fits(list(objects)):
        message = f"objects may be nested at most {NESTING_MAX} deep"
        return Refused("invalid_request", message, 400)
    return None


def _fits(containers: list[Any]) -> bool:
    """Return True if these objects and lists have at most `NESTING_MAX` levels."""
    for _ in range(NESTING_MAX):
        containers = [
            item
            for each in containers
            for item in (each.values() if isinstance(each, dict) else each)
            if isinstance(item, _CONTAINERS)
        ]
        if not containers:
            return True
    return False


# -- parts ---------------------------------------------------------------------------------------


def _first(refusals: Iterable[Refused | None]) -> Refused | None:
    """Return the first refusal; None if there is none."""
    return next((refused for refused in refusals if refused is not None), None)


def _checks_refusal(
    state: State,
    node: str,
    checks: list[Check],
    added: Set[str],
    removed: Set[str] = frozenset(),
) -> Refused | None:
    """Refuse invalid checks, and checks of instances that will not exist.

    Args:
        state: The state.
        node: Name of the node.
        checks: Checks to write.
        added: Ids of instances that the command writes.
        removed: Ids of instances that the command deletes.
    """
    for check in checks:
        refused = check_refusal(check)
        if refused is not None:
            return refused
        service_id = check.service_id
        if not service_id or service_id in added:
            continue
        if service_id in removed or state.catalog.service(node, service_id) is None:
            return MISSING_SERVICE
    return None


def _put_rows(
    state: State, services: list[ServiceInstance], checks: list[Check], changes: Changes
) -> None:
    """Write instances, then checks, which copy fields of their instances."""
    for service in services:
        state.catalog.put_service(service, state.index, changes)
    for check in checks:
        state.catalog.put_check(check, state.index, changes)


def removed_services(
    catalog: Catalog, command: NodeSync, kept: Iterable[ServiceInstance]
) -> set[str]:
    """Return the ids of the instances that a report deletes."""
    removed = set(command.remove_services)
    if command.full:
        removed.update(row.id for row in catalog.services_of(command.node.name))
    return removed and removed - {row.id for row in kept}


def removed_checks(catalog: Catalog, command: NodeSync, kept: Iterable[Check]) -> set[str]:
    """Return the ids of the checks that a report deletes."""
    removed = set(command.remove_checks)
    if command.full:
        removed.update(row.check_id for row in catalog.checks_of(command.node.name))
    return removed and removed - {row.check_id for row in kept} - {SERF_HEALTH}
