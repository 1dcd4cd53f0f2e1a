"""Views of commands at an older feature level (`raftreg.core.levels`)."""

import functools
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from raftreg.core.access.invitations import HostAdmit, Invitation
from raftreg.core.access.records import AclToken
from raftreg.core.commands import IntentionDelete, IntentionSet, KVOp, RestoreChunk
from raftreg.core.datacenters.records import Terms
from raftreg.core.levels import (
    ABSENCES,
    DATACENTERS,
    GRANTS,
    INVITATION_ADDRESSES,
    LASTING_REVOCATIONS,
    NAMED_REPLACEMENTS,
    OWN_IDENTITY,
    READABLE_TREES,
    ROOT_DEADLINES,
    SESSION_OWNERS,
    SOURCE_PEERS,
)
from raftreg.core.mesh.connect_ca import AuthoritySet, Root
from raftreg.model import Session

_NESTED = (tuple, msgspec.Struct)

#: New fields of commands and of replicated rows, by type and name, each with its level.
FIELDS: Final[Mapping[type[msgspec.Struct], Mapping[str, int]]] = {
    AclToken: {"origin": GRANTS, "dormant": ABSENCES},
    AuthoritySet: {
        "passive": 1,
        "now_s": ROOT_DEADLINES,
        "replaced_s": ROOT_DEADLINES,
        "new_domain": OWN_IDENTITY,
    },
    HostAdmit: {"keys_policy": GRANTS},
    IntentionDelete: {"peer": SOURCE_PEERS},
    IntentionSet: {"peer": SOURCE_PEERS},
    Invitation: {
        "keys": GRANTS,
        "user": GRANTS,
        "read_only": GRANTS,
        "datacenter": DATACENTERS,
        "addresses": INVITATION_ADDRESSES,
    },
    KVOp: {"ranges": READABLE_TREES},
    RestoreChunk: {
        "keep_acl": 1,
        "keep_entries": LASTING_REVOCATIONS,
        **dict.fromkeys(("take_mesh_ca", "is_copy", "caller", "caller_until_ms"), OWN_IDENTITY),
    },
    Root: {"trusted_until": ROOT_DEADLINES},
    Session: {"owner": SESSION_OWNERS},
    Terms: dict.fromkeys(("replaced", "keeps_services", "keeps_policies"), NAMED_REPLACEMENTS),
}
#: From this level on, `at_level` changes nothing.
ALL_FIELDS: Final = max(level for fields in FIELDS.values() for level in fields.values())


def at_level[T](value: T, level: int) -> T:
    """Return a command, or a part of one, without the fields that are newer than a feature level.

    Newer fields get their defaults, at any depth. If nothing changes, the result is the same
    object.
    """
    if isinstance(value, tuple):
        items = tuple(at_level(item, level) for item in value)
        same = all(new is old for new, old in zip(items, value, strict=True))
        return value if same else items  # type: ignore[return-value]
    if not isinstance(value, msgspec.Struct):
        return value
    levels = FIELDS.get(type(value), {})
    changes: dict[str, Any] = {}
    for name in value.__struct_fields__:
        old = new = getattr(value, name)
        if name in levels and levels[name] > level:
            new = _default(type(value), name)
        elif isinstance(old, _NESTED):
            new = at_level(old, level)
        if new is not old:
            changes[name] = new
    return msgspec.structs.replace(value, **changes) if changes else value


@functools.cache
def _default(kind: type[msgspec.Struct], name: str) -> Any:
    """Return the default of a field of a struct. Cached, since `fields` evaluates annotations."""
    field = next(field for field in msgspec.structs.fields(kind) if field.name == name)
    if field.default_factory is not msgspec.NODEFAULT:
        return field.default_factory()
    return field.default
