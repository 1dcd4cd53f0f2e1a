"""Permissions for operations on keys, alone or in a transaction. The rules are Consul's."""

from collections.abc import Iterable
from typing import Final

from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import KVOp, KVVerb
from raftreg.http.access.permissions import Authorization

_CHECKS: Final = (KVVerb.CHECK_INDEX, KVVerb.CHECK_SESSION, KVVerb.CHECK_NOT_EXISTS)
#: These need no permission: their results leave out the keys that the caller may not read.
_GETS: Final = (KVVerb.GET, KVVerb.GET_OR_EMPTY, KVVerb.GET_TREE)
#: The verbs that need a permission for exactly their key, with its level.
KEY_LEVELS: Final[dict[KVVerb, Level]] = {
    verb: Level.READ if verb in _CHECKS else Level.WRITE
    for verb in KVVerb
    if verb not in (*_GETS, KVVerb.DELETE_TREE)
}


def require_key(access: Authorization, verb: KVVerb, key: str) -> None:
    """Check the permission for an operation.

    Raises:
        PermissionDenied: The caller does not have it.
    """
    if verb in KEY_LEVELS:
        access.require(Resource.KEY, key, KEY_LEVELS[verb])
    elif verb not in _GETS:
        access.require_below(Resource.KEY, key, Level.WRITE)


def has_keys(access: Authorization, operations: Iterable[KVOp]) -> bool:
    """Return whether a caller may run operations with verbs of `KEY_LEVELS`; count no denial."""
    return all(access.has(Resource.KEY, each.key, KEY_LEVELS[each.verb]) for each in operations)
