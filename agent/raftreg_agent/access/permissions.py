"""Permissions for services and checks of this host, as in Consul (`agent/acl.go`).

A caller who may write the host may also remove its services, and update or remove their checks. So
a service can still be removed after its token was deleted.

Errors repeat the ids of the request, and do not name the service behind an id. A caller who may
write nothing on this host is refused whether or not an id exists.
"""

from collections.abc import Collection, Iterator
from contextlib import contextmanager
from typing import Final

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.access.visible import visible
from raftreg.core.catalog.reserved_checks import is_reserved_for_other
from raftreg.core.catalog.rows import written_services
from raftreg.errors import NotFound
from raftreg.http.access.early_refusal import refuse_early, writes_on_node
from raftreg.http.access.permissions import OWN_NODE as _NODE
from raftreg.http.access.permissions import Authorization, Need
from raftreg.http.unknown_ids import Kind, why_unknown, with_cause
from raftreg.model import ServiceInstance
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.node_sync import RowCause
from raftreg.schema.catalog.service_definition import ServiceDefinition, with_port
from raftreg_agent.local import LocalAgent
from raftreg_agent.registration.causes import REQUEST
from raftreg_agent.registration.state import LocalState, Source

READ_AGENT: Final = Need(Resource.AGENT, Level.READ, _NODE)
WRITE_AGENT: Final = Need(Resource.AGENT, Level.WRITE, _NODE)
WRITE_NODE: Final = Need(Resource.NODE, Level.WRITE, _NODE)


def cause_of(access: Authorization) -> RowCause:
    """Return the caller as the cause of a change: the accessor of its token, if it has a token."""
    principal = access.principal
    if principal is None or principal.is_anonymous or not principal.accessor:
        return REQUEST
    return RowCause(accessor=principal.accessor)


def readable_service(
    access: Authorization, state: LocalState, service_id: str
) -> ServiceInstance | None:
    """Return an instance; None if it is missing, hidden, or the server's own service.

    Raises:
        PermissionDenied: The caller may read no service at all.
    """
    if not access.rights.allows_any(Resource.SERVICE, Level.READ):
        access.require(Resource.SERVICE, service_id, Level.READ)
    service = state.services.get(service_id)
    if service is None or service.source is Source.BUILTIN:
        return None
    return service.row if access.allows(Resource.SERVICE, service.row.name, Level.READ) else None


@contextmanager
def naming_cause(access: Authorization, local: LocalAgent, kind: Kind, id_: str) -> Iterator[None]:
    """Add the cause to a block's `NotFound` for an id, from the rows that the caller may read.

    Hidden rows count as no denial.
    """
    try:
        yield
    except NotFound as error:
        state, known = local.state, dict[str, str]()
        for owner in ("", *state.services):
            name = state.services[owner].row.name if owner else state.node.name
            if access.rights.allows(Resource.SERVICE if owner else Resource.NODE, name, Level.READ):
                if kind == "check":
                    known |= {row.check_id: row.name for row in state.checks_of(owner)}
                elif owner:
                    known[owner] = name
        shown = visible(local.catalog(), access.rights)
        cause = why_unknown(kind, id_, state.node.name, known, shown)
        raise NotFound(with_cause(error.message, cause)) from None


def require_registration(
    access: Authorization, local: LocalAgent, definition: ServiceDefinition
) -> None:
    """Check that the caller may write a service, its sidecar and their checks.

    The same goes for the instances and checks that they replace, which may be of others.

    Raises:
        PermissionDenied: The caller may not.
    """
    parts = [definition]
    if definition.sidecar is not None:  # with the checks that it gets by default
        parts.append(with_port(definition.sidecar, definition.sidecar.service.port))
    written = {part.service.id: part.service for part in parts}
    for row in written.values():
        for name in written_services(row):
            access.require(Resource.SERVICE, name, Level.WRITE)
    access.require_placement(local.node.name)
    for row in written.values():
        replaced = local.state.services.get(row.id)
        if replaced is not None and replaced.row.name != row.name:
            _require_instance(access, local.state, row.id)
    for check in (check for part in parts for check in part.checks):
        if check.service_id not in written:
            require_check_owner(access, local.state, check.service_id)
        require_check_content(access, local, check, written)


def require_service_change(access: Authorization, state: LocalState, service_id: str) -> None:
    """Check that the caller may remove an instance, or change its maintenance.

    Raises:
        PermissionDenied: The caller may write neither its service nor the host.
    """
    if not access.has(Resource.NODE, state.node.name, Level.WRITE):
        _require_instance(access, state, service_id)


def require_check_owner(access: Authorization, state: LocalState, service_id: str) -> None:
    """Check that the caller may add a check to an instance, or to the host if the id is empty.

    Raises:
        PermissionDenied: The caller does not have the permission.
    """
    if service_id:
        _require_instance(access, state, service_id)
    else:
        access.require(Resource.NODE, state.node.name, Level.WRITE)


def _require_instance(access: Authorization, state: LocalState, service_id: str) -> None:
    """Check `service:write` for an instance. A missing one is left to the handler."""
    service = state.services.get(service_id)
    if service is not None:
        name = service.row.name
        told = (
            None
            if access.has(Resource.SERVICE, name, Level.READ)
            else (Resource.SERVICE, service_id)
        )
        access.require(Resource.SERVICE, name, Level.WRITE, told)
    elif not writes_on_node(access, state.node.name):
        refuse_early(access, Resource.SERVICE, service_id)


def require_check_content(
    access: Authorization,
    local: LocalAgent,
    check: CheckDefinition,
    written: Collection[str] = (),
) -> None:
    """Check the id of a new check, the check that it replaces, and the target of an alias.

    Args:
        access: The caller.
        local: The agent.
        check: The check.
        written: Ids of the instances that are registered together with it.

    Raises:
        PermissionDenied: A permission is missing.
    """
    access.require_placement(local.node.name)
    if is_reserved_for_other(check.check_id, check.service_id):
        access.require(Resource.NODE, local.node.name, Level.WRITE)
    if check.kind is CheckKind.ALIAS:
        _require_alias_target(access, local, check, written)
    if check.check_id in local.state.checks:
        require_check_change(access, local.state, check.check_id)


def _require_alias_target(
    access: Authorization, local: LocalAgent, check: CheckDefinition, written: Collection[str]
) -> None:
    """Check that the caller may read the service or other host whose health a check copies.

    The output of such a check shows that of failing checks there. The id of a missing instance
    counts as its name, since the instance may come later.
    """
    service_id = check.alias_service
    if check.alias_node in ("", local.node.name):
        if service_id in written:
            return
        service = local.state.services.get(service_id)
        row = None if service is None else service.row
    else:
        access.require(Resource.NODE, check.alias_node, Level.READ)
        row = local.catalog().service(check.alias_node, service_id)
    if service_id:
        name = service_id if row is None else row.name
        access.require(Resource.SERVICE, name, Level.READ, (Resource.SERVICE, service_id))


def require_check_change(access: Authorization, state: LocalState, check_id: str) -> None:
    """Check that the caller may update or remove a check.

    Raises:
        PermissionDenied: The caller may write neither its service nor the host.
    """
    node, check = state.node.name, state.checks.get(check_id)
    if access.has(Resource.NODE, node, Level.WRITE):
        return
    if check is None:
        if not writes_on_node(access, node):
            refuse_early(access, Resource.NODE, node)
    elif service := state.services.get(check.definition.service_id):
        access.require(Resource.SERVICE, service.row.name, Level.WRITE, (Resource.NODE, node))
    else:
        access.require(Resource.NODE, node, Level.WRITE)


def may_change_check(rights: Rights, state: LocalState, check_id: str) -> bool:
    """Return whether a check exists and `require_check_change` would pass. Count no denial."""
    check = state.checks.get(check_id)
    if check is None:
        return False
    service = state.services.get(check.definition.service_id)
    if service is not None and rights.allows(Resource.SERVICE, service.row.name, Level.WRITE):
        return True
    return rights.allows(Resource.NODE, state.node.name, Level.WRITE)
