"""Permissions that writes need, by what they change. The rules are Consul's.

Error texts have no names that only the state knows, such as the service of an instance id. A
missing row needs the same permission as a hidden one, so an error does not tell whether it exists.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog import Catalog
from raftreg.core.commands import (
    CatalogVerb,
    CheckOp,
    Deregister,
    KVOp,
    KVVerb,
    NodeOp,
    Register,
    ServiceOp,
)
from raftreg.core.config.entries import (
    INGRESS_GATEWAY,
    MESH,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
    TERMINATING_GATEWAY,
)
from raftreg.core.config.entry_table import referenced_services
from raftreg.core.rows import written_services
from raftreg.http.access import UNCHECKED, Authorization
from raftreg.model import Check, ConfigEntry, Node, ServiceInstance

READ, WRITE = Level.READ, Level.WRITE
Operation = KVOp | NodeOp | ServiceOp | CheckOp
_DELETES: Final = frozenset({CatalogVerb.DELETE, CatalogVerb.DELETE_CAS})
_OF_SERVICES: Final = frozenset(
    {SERVICE_DEFAULTS, SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER}
)
_OF_GATEWAYS: Final = frozenset({INGRESS_GATEWAY, TERMINATING_GATEWAY, "api-gateway"})
#: Everybody may read these, since all proxies need them.
_SHARED: Final = frozenset({PROXY_DEFAULTS, MESH})


# -- catalog ---------------------------------------------------------------------------------------


def require_registration(access: Authorization, catalog: Catalog, command: Register) -> None:
    """Check a registration. Repeating the data of a node needs no permission for the node.

    Raises:
        PermissionDenied: A permission is missing.
    """
    if access is UNCHECKED:
        return
    name, service = command.node.name, command.service
    known = catalog.nodes.get(name)
    if known is None or not (command.skip_node_update or _is_same(known, command.node)):
        require_node(access, catalog, command.node)
    if service is not None:
        require_instance(access, catalog, replace(service, node=name))
    for check in command.checks:
        require_check(
            access, catalog, replace(check, node=name), () if service is None else (service,)
        )


def require_deregistration(access: Authorization, catalog: Catalog, command: Deregister) -> None:
    """Check a deregistration.

    Raises:
        PermissionDenied: A permission is missing.
    """
    if command.service_id:
        require_instance_removal(access, catalog, command.node, command.service_id)
    elif command.check_id:
        require_check_removal(access, catalog, command.node, command.check_id)
    else:
        access.require(Resource.NODE, command.node, WRITE)


def require_node(access: Authorization, catalog: Catalog, row: Node) -> None:
    """Check the write of a node. A new name for a known id also deletes the node's former name."""
    access.require(Resource.NODE, row.name, WRITE)
    former = catalog.node_by_id(row.id) if row.id else None
    if former is not None and former.name != row.name:
        access.require(Resource.NODE, former.name, WRITE, (Resource.NODE, row.id))


def require_instance(access: Authorization, catalog: Catalog, row: ServiceInstance) -> None:
    """Check the write of an instance, which may replace one of another service."""
    for name in written_services(row):
        access.require(Resource.SERVICE, name, WRITE)
    old = catalog.service(row.node, row.id or row.name)
    if old is not None and old.name != row.name:
        access.require(Resource.SERVICE, old.name, WRITE, (Resource.SERVICE, old.id))


def require_instance_removal(
    access: Authorization, catalog: Catalog, node: str, service_id: str
) -> None:
    """Check the removal of an instance: `service:write`, or `node:write` on its node."""
    if not access.has(Resource.NODE, node, WRITE):
        old = catalog.service(node, service_id)
        name = service_id if old is None else old.name
        access.require(Resource.SERVICE, name, WRITE, (Resource.SERVICE, service_id))


def require_check(
    access: Authorization, catalog: Catalog, row: Check, services: Iterable[ServiceInstance] = ()
) -> None:
    """Check the write of a check: the permission for its instance, or else for its node.

    `node:write` also suffices to update a check, so that an agent can do it after the token of the
    service was deleted.

    Args:
        access: The caller.
        catalog: The present rows.
        row: The check.
        services: Instances that are written together with it.
    """
    old = catalog.check(row.node, row.check_id or row.name)
    if old is not None and old.service_id != row.service_id:
        require_check_removal(access, catalog, row.node, old.check_id)
    elif old is not None and access.has(Resource.NODE, row.node, WRITE):
        return
    if not row.service_id:
        access.require(Resource.NODE, row.node, WRITE)
        return
    owner = catalog.service(row.node, row.service_id)
    written = (each for each in services if (each.id or each.name) == row.service_id)
    service = next(written, owner)
    name = row.service_id if service is None else service.name
    access.require(Resource.SERVICE, name, WRITE, (Resource.SERVICE, row.service_id))


def require_check_removal(
    access: Authorization, catalog: Catalog, node: str, check_id: str
) -> None:
    """Check the removal of a check: `node:write`, or `service:write` if it has a service."""
    if not access.has(Resource.NODE, node, WRITE):
        old = catalog.check(node, check_id)
        if old is not None and old.service_name:
            access.require(Resource.SERVICE, old.service_name, WRITE, (Resource.NODE, node))
        else:
            access.require(Resource.NODE, node, WRITE)


def _is_same(known: Node, row: Node) -> bool:
    """Return whether a node would not change; a missing id keeps the known one."""
    return known == replace(
        row,
        id=row.id or known.id,
        create_index=known.create_index,
        modify_index=known.modify_index,
    )


# -- operations of transactions --------------------------------------------------------------------


def is_hidden(access: Authorization, catalog: Catalog, operation: Operation) -> bool:
    """Return whether an operation only reads a row that the caller may not see.

    As in Consul, the results of a transaction lack such rows, and those of a service need no
    permission for its node.
    """
    match operation:
        case KVOp(verb=KVVerb.GET):
            return not access.shows(Resource.KEY, operation.key)
        case NodeOp(verb=CatalogVerb.GET):
            row = operation.node
            node = catalog.nodes.get(row.name) if row.name else catalog.node_by_id(row.id)
            return not access.shows(Resource.NODE, node.name if node else row.name or row.id)
        case ServiceOp(verb=CatalogVerb.GET):
            named = operation.service
            service = catalog.service(named.node, named.id) or named
            return not access.shows(Resource.SERVICE, service.name)
        case CheckOp(verb=CatalogVerb.GET):
            check = catalog.check(operation.check.node, operation.check.check_id)
            if check is not None and check.service_name:
                return not access.shows(Resource.SERVICE, check.service_name)
            return not access.shows(Resource.NODE, operation.check.node)
        case _:
            return False


def require_operation(
    access: Authorization,
    catalog: Catalog,
    operation: Operation,
    services: Iterable[ServiceInstance] = (),
) -> None:
    """Check an operation of a transaction. Rows in its result are not checked.

    Args:
        access: The caller.
        catalog: The present rows.
        operation: The operation.
        services: Instances that the same transaction writes.

    Raises:
        PermissionDenied: A permission is missing.
    """
    deletes = operation.verb in _DELETES
    match operation:
        case KVOp():
            _require_key(access, operation)
        case _ if operation.verb is CatalogVerb.GET:
            pass
        case NodeOp():
            _require_node_write(access, catalog, operation.node, deletes=deletes)
        case ServiceOp(service=row):
            if deletes:
                require_instance_removal(access, catalog, row.node, row.id)
            else:
                require_instance(access, catalog, row)
        case CheckOp(check=check):
            if deletes:
                require_check_removal(access, catalog, check.node, check.check_id or check.name)
            else:
                require_check(access, catalog, check, services)


def _require_node_write(
    access: Authorization, catalog: Catalog, row: Node, *, deletes: bool
) -> None:
    """Check a write of a node, which may be named by its id only."""
    if row.name and not deletes:
        require_node(access, catalog, row)
        return
    node = None if row.name else catalog.node_by_id(row.id)
    told = row.name or row.id
    access.require(Resource.NODE, told if node is None else node.name, WRITE, (Resource.NODE, told))


def _require_key(access: Authorization, operation: KVOp) -> None:
    match operation.verb:
        case KVVerb.GET | KVVerb.GET_TREE:
            pass
        case KVVerb.CHECK_INDEX | KVVerb.CHECK_SESSION | KVVerb.CHECK_NOT_EXISTS:
            access.require(Resource.KEY, operation.key, READ)
        case KVVerb.DELETE_TREE:
            access.require_below(Resource.KEY, operation.key, WRITE)
        case _:
            access.require(Resource.KEY, operation.key, WRITE)


# -- configuration entries -------------------------------------------------------------------------


def entry_permission(kind: str, name: str, level: Level) -> tuple[Resource, str] | None:
    """Return the resource whose permission a configuration entry needs; None if it needs none."""
    if kind in _OF_SERVICES or (kind in _OF_GATEWAYS and level is READ):
        return Resource.SERVICE, name
    if kind == SERVICE_INTENTIONS:
        return Resource.INTENTION, name
    if kind in _SHARED and level is READ:
        return None
    if kind == "control-plane-request-limit":
        return Resource.OPERATOR, ""
    return Resource.MESH, ""


def require_entry(access: Authorization, kind: str, name: str, level: Level) -> None:
    """Check the permission for a configuration entry.

    Raises:
        PermissionDenied: The caller does not have it.
    """
    if (needed := entry_permission(kind, name, level)) is not None:
        access.require(*needed, level)


def require_entry_write(access: Authorization, entry: ConfigEntry) -> None:
    """Check the permission to write an entry, and to read the services that it sends calls to.

    Otherwise the proxies of its service would show the instances of hidden services.

    Raises:
        PermissionDenied: A permission is missing.
    """
    require_entry(access, entry.kind, entry.name, WRITE)
    for service in referenced_services(entry):
        access.require(Resource.SERVICE, service, READ)


def shows_entry(access: Authorization, kind: str, name: str) -> bool:
    """Return whether a list shows a configuration entry to the caller."""
    needed = entry_permission(kind, name, READ)
    return needed is None or access.shows(*needed)


def shows_intention(access: Authorization, source: str, destination: str) -> bool:
    """Return whether the caller sees an intention: by its source or its destination."""
    return access.has(Resource.INTENTION, source, READ) or access.shows(
        Resource.INTENTION, destination
    )


def require_intention(
    access: Authorization, source: str, destination: str, intention_id: str = ""
) -> None:
    """Check the permission to read an intention: for its source or its destination.

    Args:
        access: The caller.
        source: The calling service.
        destination: The called service.
        intention_id: Id by which the caller has named the intention; "" for the two names.

    Raises:
        PermissionDenied: The caller has neither.
    """
    if not access.has(Resource.INTENTION, source, READ):
        told = (Resource.INTENTION, intention_id or destination)
        access.require(Resource.INTENTION, destination, READ, told)
