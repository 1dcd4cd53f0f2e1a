"""An entry that `raftreg kv import` writes, and its forms in a file. Pure."""

from typing import Annotated, Any, Final

import msgspec

from raftreg.core.kv.reserved_keys import check_not_reserved
from raftreg.durations import parse_duration
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.model import (
    KV_FLAGS_MAX,
    KV_KEY_BYTES_MAX,
    KV_TTL_MS_MAX,
    KV_TTL_MS_MIN,
    KV_VALUE_BYTES_MAX,
)
from raftreg.schema.fields import fold

_NAMES: Final = "key flags value ttl_ms TTL Session LockIndex CreateIndex ModifyIndex"
_FIELDS: Final = {fold(name): name for name in (*_NAMES.split(), "Namespace", "Partition")}
_KNOWN: Final = frozenset(_FIELDS.values())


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
    given = row
    if not _KNOWN.issuperset(row):
        given = {_FIELDS.get(fold(name), name): value for name, value in row.items()}
        if len(given) < len(row):
            raise InvalidRequest("it has a field twice, in different spellings")
        if unknown := [name for name, value in given.items() if value and name not in _KNOWN]:
            raise InvalidRequest(f"it has the unknown field {unknown[0][:64]!r}")
    fields = {name: value for name, value in given.items() if value is not None}
    if fields.get("TTL"):
        fields.setdefault("ttl_ms", round(parse_duration(str(fields["TTL"])) * 1000))
    # The API writes null for an empty value. Elsewhere it may be what jq makes of a wrong name.
    if "value" in (given if "ModifyIndex" in given else fields):
        return msgspec.convert(fields, Entry)
    return msgspec.convert(fields, BareKey)


def check_entry(entry: Entry) -> None:
    """Raise `InvalidRequest` or `TooLarge` for an entry that servers refuse in every state."""
    key = entry.key
    if not key:
        raise InvalidRequest("its name is empty")
    check_not_reserved(key)
    if len(key.encode()) > KV_KEY_BYTES_MAX:
        raise TooLarge(f"its name is longer than {KV_KEY_BYTES_MAX} bytes")
    if len(entry.value) > KV_VALUE_BYTES_MAX:
        raise TooLarge(f"its value is larger than {KV_VALUE_BYTES_MAX} bytes")
    if entry.flags > KV_FLAGS_MAX:
        raise InvalidRequest(f"its flags are above {KV_FLAGS_MAX}")
    if entry.ttl_ms and not KV_TTL_MS_MIN <= entry.ttl_ms <= KV_TTL_MS_MAX:
        raise InvalidRequest("its TTL is not between a second and a year")
