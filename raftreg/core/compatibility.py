"""Views of commands at an older feature level (`raftreg.core.levels`)."""

import functools
from collections.abc import Mapping
from typing import Any, Final

import msgspec

from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclToken
from raftreg.core.commands import RestoreChunk
from raftreg.core.former_rules import FORMER_FIELDS
from raftreg.core.levels import FIRST, LASTING_REVOCATIONS, PEOPLE, ROTATION

_NESTED = (tuple, msgspec.Struct)

#: New fields of commands and of replicated rows, by type and name, each with its level.
FIELDS: Final[Mapping[tuple[type, str], int]] = {
    **FORMER_FIELDS,
    (Invitation, "person"): PEOPLE,
    (AclToken, "former"): ROTATION,
    (RestoreChunk, "keep_entries"): LASTING_REVOCATIONS,
}
#: From this level on, `at_level` changes nothing.
ALL_FIELDS: Final = max(FIELDS.values())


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
    changes: dict[str, Any] = {}
    for name in value.__struct_fields__:
        old = new = getattr(value, name)
        if FIELDS.get((type(value), name), FIRST) > level:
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
