"""Refuse a write by the names in it, before its body is validated.

Validating a body can cost a thousand times as much as reading it. These checks only refuse what the
complete check of the handler would refuse later. They count nothing in audit mode, which leaves
each denial to that check.
"""

from raftreg.core.access.rights import Level, Resource
from raftreg.http.access.permissions import Authorization


def refuse_early(
    access: Authorization, resource: Resource, name: str, level: Level = Level.WRITE
) -> None:
    """Refuse a caller who lacks a permission for an object.

    Raises:
        PermissionDenied: The caller may not, and the mode is `ENFORCE`.
    """
    if not access.rights.allows(resource, name, level):
        access.require(resource, name, level)


def writes_on_node(access: Authorization, node: str) -> bool:
    """Return whether a caller may write anything on a node: the node, or some service."""
    rights = access.rights
    return rights.allows_any(Resource.SERVICE, Level.WRITE) or rights.allows(
        Resource.NODE, node, Level.WRITE
    )
