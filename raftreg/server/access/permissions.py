"""Permissions that depend on present rows, and those for configuration entries and intentions.

The rules are Consul's. Those of the catalog are in `raftreg.server.access.catalog_permissions`.
"""

from collections.abc import Callable
from typing import Final

from aiohttp import web

from raftreg.core.access.rights import EVERYTHING, Level, Resource
from raftreg.core.config.entries import (
    INGRESS_GATEWAY,
    KINDS,
    MESH,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
    SERVICE_ROUTER,
    SERVICE_SPLITTER,
    TERMINATING_GATEWAY,
)
from raftreg.core.config.entry_rules import ONLY_NAMES
from raftreg.core.config.entry_table import referenced_services
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.early_refusal import refuse_early
from raftreg.http.access.permissions import UNCHECKED, Authorization, authorization_of
from raftreg.http.params import DEFAULT_READ, ReadOptions
from raftreg.model import ConfigEntry
from raftreg.schema.bodies import text_in
from raftreg.server.reads import Reads

READ, WRITE = Level.READ, Level.WRITE
_OF_SERVICES: Final = frozenset(
    {SERVICE_DEFAULTS, SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER}
)
_OF_GATEWAYS: Final = frozenset({INGRESS_GATEWAY, TERMINATING_GATEWAY, "api-gateway"})
#: Everybody may read these, since all proxies need them.
_SHARED: Final = frozenset({PROXY_DEFAULTS, MESH})


async def require_by_state(
    reads: Reads,
    request: web.Request,
    require: Callable[[Authorization], None],
    options: ReadOptions = DEFAULT_READ,
    *,
    is_likely: bool = False,
) -> None:
    """Check a write whose permission depends on the present rows.

    A refusal waits for nothing: `Authorizer.admit` has brought the state up to date. An allowed
    request is checked again after a majority has confirmed the state.

    Args:
        reads: Confirms the state.
        request: The request.
        require: Checks the permissions of a caller against the present state.
        options: How new the state must be.
        is_likely: The caller has the permission for the names in the request. It is then checked
            only after the wait.

    Raises:
        AclNotFound, PermissionDenied: The request is refused.
        NoLeader: No majority confirmed the state in time.
    """
    access = authorization_of(request)
    if access is UNCHECKED:
        return
    if access.rights is not EVERYTHING and not is_likely:  # audit mode counts each denial once
        require(access)
    await reads.ready(options)
    require(WaitingCaller(request).check())


def unwritten_head(reads: Reads) -> bytes:
    """Return the header line of a write that was not proposed, since it would change nothing.

    Such a write needs no permission, so it must not grow the log.
    """
    return b"X-Consul-Index: %d\r\n" % reads.state.index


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


def require_entry_plan(access: Authorization, kind: str, name: str) -> None:
    """Check the permission to try a write of an entry: write, or read on all that it concerns.

    Raises:
        PermissionDenied: The caller does not have it.
    """
    needed = entry_permission(kind, name, WRITE)
    if needed is not None and not access.has(*needed, WRITE):
        access.require(*needed, READ)
        require_entry(access, kind, name, READ)


def refuse_entry_early(access: Authorization, body: object, *, is_plan: bool = False) -> None:
    """Refuse the write or the plan of an entry by kind and name in its body; see `refuse_early`."""
    kind = text_in(body, "Kind")
    if kind in KINDS:
        name = text_in(body, "Name") or ONLY_NAMES.get(kind, "")
        if name and (needed := entry_permission(kind, name, WRITE)) is not None:
            refuse_early(access, *needed, READ if is_plan else WRITE)


def require_entry_write(access: Authorization, entry: ConfigEntry) -> None:
    """Check the permission to write an entry; see also `require_destinations`.

    Raises:
        PermissionDenied: A permission is missing.
    """
    require_entry(access, entry.kind, entry.name, WRITE)
    require_destinations(access, entry)


def require_destinations(access: Authorization, entry: ConfigEntry) -> None:
    """Check the permission to read the services that an entry sends calls to.

    Otherwise the proxies of its service would show the instances of hidden services.

    Raises:
        PermissionDenied: A permission is missing.
    """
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
