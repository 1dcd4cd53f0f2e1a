"""JSON objects of keys."""

from __future__ import annotations

from base64 import b64encode
from typing import NotRequired, TypedDict

from raftreg.durations import format_duration
from raftreg.model import KVEntry


class KVJson(TypedDict):
    """A key.

    `Value` is base64. `Session` is present while the key is locked, `TTL` if it has one.
    """

    LockIndex: int
    Key: str
    Flags: int
    Value: str | None
    CreateIndex: int
    ModifyIndex: int
    Session: NotRequired[str]
    TTL: NotRequired[str]


def kv_json(entry: KVEntry) -> KVJson:
    """Return a key for /v1/kv."""
    out: KVJson = {
        "LockIndex": entry.lock_index,
        "Key": entry.key,
        "Flags": entry.flags,
        "Value": b64encode(entry.value).decode("ascii") if entry.value else None,
        "CreateIndex": entry.create_index,
        "ModifyIndex": entry.modify_index,
    }
    if entry.session is not None:
        out["Session"] = entry.session
    if entry.ttl_ms:
        out["TTL"] = format_duration(entry.ttl_ms / 1000)
    return out
