"""An entry that `raftreg kv import` writes, and its forms in a file. Pure."""

from typing import Annotated, Any, Final

import msgspec

from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest
from raftreg.schema.fields import fold

_NAMES: Final = "key flags value ttl_ms TTL Session LockIndex CreateIndex ModifyIndex"
_FIELDS: Final = {fold(name): name for name in (*_NAMES.split(), "Namespace", "Partition")}


class Entry(msgspec.Struct, frozen=True):
    """An entry of an export file. `ttl_ms` is an extension of raftreg, only for keys with a TTL."""

    key: str
    flags: Annotated[int, msgspec.Meta(ge=0)] = 0
    value: bytes = b""
    ttl_ms: int | msgspec.UnsetType = msgspec.UNSET


class BareKey(Entry, frozen=True):
    """An entry for which the file gives no value, not even an empty one."""


def entry_of(row: dict[str, Any]) -> Entry:
    """Read a row of an export or of `/v1/kv/?recurse`, with field names in any letter case.

    Raises:
        InvalidRequest, msgspec.ValidationError: The row is invalid or ambiguous.
    """
    given = {_FIELDS.get(fold(name), name): value for name, value in row.items()}
    if len(given) < len(row):
        raise InvalidRequest("it has a field twice, in different spellings")
    fields = {name: value for name, value in given.items() if value is not None}
    if unknown := [name for name, value in row.items() if value and fold(name) not in _FIELDS]:
        raise InvalidRequest(f"it has the unknown field {unknown[0][:64]!r}")
    if fields.get("TTL"):
        fields.setdefault("ttl_ms", round(parse_duration(str(fields["TTL"])) * 1000))
    # The API writes null for an empty value. Elsewhere it may be what jq makes of a wrong name.
    if "value" in (given if "ModifyIndex" in given else fields):
        return msgspec.convert(fields, Entry)
    return msgspec.convert(fields, BareKey)
