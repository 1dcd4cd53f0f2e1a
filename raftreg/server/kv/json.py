"""JSON objects of keys."""

from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from raftreg.core.kv.sorted_entries import Selection
from raftreg.durations import format_duration
from raftreg.model import KVEntry
from raftreg.schema.json import Groups

#: Keys and values that are encoded in one step.
GROUP_BYTES: Final = 64 * 1024
#: Bytes or None. The type `bytes` would change the released schema, and so generated clients.
_Value = Annotated[
    Any, msgspec.Meta(extra_json_schema={"anyOf": [{"type": "string"}, {"type": "null"}]})
]


class KVJson(msgspec.Struct, gc=False):
    """A key.

    `Value` is base64. `Session` is present while the key is locked, `TTL` if it has one.
    """

    LockIndex: int
    Key: str
    Flags: int
    Value: _Value
    CreateIndex: int
    ModifyIndex: int
    Session: str | UnsetType = UNSET
    TTL: str | UnsetType = UNSET


def kv_json(entry: KVEntry) -> KVJson:
    """Return a key for /v1/kv."""
    return KVJson(
        entry.lock_index,
        entry.key,
        entry.flags,
        entry.value or None,
        entry.create_index,
        entry.modify_index,
        UNSET if entry.session is None else entry.session,
        format_duration(entry.ttl_ms / 1000) if entry.ttl_ms else UNSET,
    )


def kv_list_json(entries: Selection) -> Groups:
    """Return a list of keys, whose rows are made on demand."""
    return Groups(list(map(kv_json, group)) for group in entries.groups(GROUP_BYTES))
