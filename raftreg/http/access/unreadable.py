"""Marks lists whose emptiness says nothing, because of the caller's rights. Pure.

The mark depends on the request and the rights alone, so it reveals no row.
"""

from collections.abc import Container

from raftreg.core.access.rights import Level, Resource
from raftreg.core.kv.key_ranges import prefix_range, within
from raftreg.http.access.permissions import Authorization
from raftreg.http.reply import header
from raftreg.read_scopes import UNREADABLE_HEADER, Scope, scopes_of


def unreadable_line(access: Authorization, path: str, query: Container[str] = ()) -> bytes:
    """Return the header line for the response to a GET request; b"" if it needs none.

    Args:
        access: The caller.
        path: The decoded path.
        query: Names of the parameters.
    """
    if path.startswith("/v1/kv/") and "recurse" not in query and "keys" not in query:
        return b""  # a single key is refused instead
    for scope in scopes_of(path):
        if not _reads(access, scope):
            return header(UNREADABLE_HEADER, scope.resource)
    return b""


def _reads(access: Authorization, scope: Scope) -> bool:
    """Return whether a caller may read some of a scope.

    An anonymous caller needs all of it, since no other header reports hidden rows to that caller.
    """
    rights, resource = access.rights, Resource(scope.resource)
    if not scope.is_prefix:
        return rights.allows(resource, scope.name, Level.READ)
    if access.principal is not None and access.principal.is_anonymous and not scope.is_sparse:
        return rights.allows_below(resource, scope.name, Level.READ)
    if resource is Resource.KEY:
        return any(within(rights.readable_keys, prefix_range(scope.name)))
    return rights.allows_any(resource, Level.READ)
