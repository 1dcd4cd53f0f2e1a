"""The permission to change a session."""

from msgspec import UNSET

from raftreg.core.access.rights import EVERYTHING, Level, Resource
from raftreg.http.access.permissions import Authorization, PermissionDenied
from raftreg.model import Session


def owner_of(access: Authorization) -> str:
    """Return `Session.owner` for the sessions that a caller creates."""
    principal = access.principal
    return principal.accessor if principal and principal.only_own_sessions else ""


def require_session(
    access: Authorization, session: Session, told: tuple[Resource, str] | None = None
) -> None:
    """Check the permission to renew or end a session, or to write its prepared queries.

    A grant has that permission only for its own sessions, and for those with an unknown creator.
    The error names the session's id or `told`, since the node may be hidden.
    """
    access.require(
        Resource.SESSION, session.node, Level.WRITE, told or (Resource.SESSION, session.id)
    )
    own = access.rights is not EVERYTHING and owner_of(access)
    if own and session.owner not in (own, UNSET):
        raise PermissionDenied(
            "Permission denied: another token has created this session, and a grant changes only "
            "its own sessions"
        )
