"""Permissions for services and checks of this host, as in Consul (`agent/acl.go`).

A caller who may write the host may also remove its services, and update or remove their checks. So
a service can still be removed after its token was deleted.
"""

from __future__ import annotations

from typing import Final

from aiohttp import web

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.http.access import OWN_NODE as _NODE
from raftreg.http.access import Need, authorization_of
from raftreg.schema.checks import CheckDefinition, CheckKind
from raftreg_agent.local import LocalAgent
from raftreg_agent.registration.state import LocalCheck, LocalState

READ_AGENT: Final = Need(Resource.AGENT, Level.READ, _NODE)
WRITE_AGENT: Final = Need(Resource.AGENT, Level.WRITE, _NODE)
WRITE_NODE: Final = Need(Resource.NODE, Level.WRITE, _NODE)
# Attributes of an enum are slow in Python 3.11.
_NODES: Final = Resource.NODE
_SERVICES: Final = Resource.SERVICE
_WRITE: Final = Level.WRITE


def require_service(request: web.Request, name: str, level: Level) -> None:
    """Check a permission on a service.

    Raises:
        PermissionDenied: The caller does not have it.
    """
    authorization_of(request).require(Resource.SERVICE, name, level)


def require_service_or_node(request: web.Request, name: str, node: str) -> None:
    """Check that the caller may write a service or its host.

    Raises:
        PermissionDenied: The caller may write neither.
    """
    found = authorization_of(request)
    if not found.has(Resource.NODE, node, Level.WRITE):
        found.require(Resource.SERVICE, name, Level.WRITE)


def require_new_check(request: web.Request, state: LocalState, service_id: str) -> None:
    """Check that the caller may add a check to a service, or to the host if `service_id` is empty.

    Raises:
        PermissionDenied: The caller does not have the permission.
    """
    if not service_id:
        authorization_of(request).require(Resource.NODE, state.node.name, Level.WRITE)
    elif service := state.services.get(service_id):  # otherwise the handler refuses the check
        require_service(request, service.row.name, Level.WRITE)


def require_alias_target(request: web.Request, local: LocalAgent, check: CheckDefinition) -> None:
    """Check that the caller may read the service or other host whose health a check copies.

    The output of such a check shows that of failing checks there.

    Raises:
        PermissionDenied: The caller may not.
    """
    if check.kind is not CheckKind.ALIAS:
        return
    found, service_id = authorization_of(request), check.alias_service
    if check.alias_node in ("", local.node.name):
        service = local.state.services.get(service_id)
        row = None if service is None else service.row
    else:
        found.require(Resource.NODE, check.alias_node, Level.READ)
        row = local.catalog().service(check.alias_node, service_id)
    if row is not None:
        found.require(Resource.SERVICE, row.name, Level.READ, (Resource.SERVICE, service_id))


def require_check(request: web.Request, state: LocalState, check: LocalCheck | None) -> None:
    """Check that the caller may update or remove a check. An unknown one needs no permission.

    Raises:
        PermissionDenied: The caller does not have the permission.
    """
    if check is None:
        return
    service = state.services.get(check.definition.service_id)
    if service is None:
        authorization_of(request).require(Resource.NODE, state.node.name, Level.WRITE)
    else:
        require_service_or_node(request, service.row.name, state.node.name)


def may_change_check(rights: Rights, state: LocalState, check_id: str) -> bool:
    """Return whether `require_check` would pass, without counting a denial."""
    check = state.checks.get(check_id)
    if check is None:
        return True
    service = state.services.get(check.definition.service_id)
    if service is not None and rights.allows(_SERVICES, service.row.name, _WRITE):
        return True
    return rights.allows(_NODES, state.node.name, _WRITE)
