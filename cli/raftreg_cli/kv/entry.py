"""An entry that `raftreg kv import` writes."""

from __future__ import annotations

import msgspec


class Entry(msgspec.Struct, frozen=True):
    """An entry of an export file. `ttl_ms` is an extension of raftreg, only for keys with a TTL."""

    key: str
    flags: int = 0
    value: bytes = b""
    ttl_ms: int | msgspec.UnsetType = msgspec.UNSET
