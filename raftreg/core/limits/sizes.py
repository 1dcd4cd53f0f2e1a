"""Sizes of rows, as the quota of the store counts them (`State.size_bytes`).

A size depends only on the content of a row, so it is the same on all servers and after a restore.
"""

from typing import Final

import msgspec

from raftreg.model import Check

#: Memory of a row besides its content: the object, and its entries in tables and indexes.
ROW_BYTES: Final = 512

_encode = msgspec.msgpack.Encoder().encode


def encoded_bytes(value: object) -> int:
    """Return the length of a value as msgpack."""
    return len(_encode(value))


def size_of(row: msgspec.Struct | None) -> int:
    """Return the approximate memory of a row in bytes; 0 for None.

    The tags of a check do not count: it shares them with its instance.
    """
    if row is None:
        return 0
    return ROW_BYTES + len(_encode(without_tags(row) if isinstance(row, Check) else row))


def without_tags(row: Check) -> Check:
    """Return a check without the tags of its instance, which the catalog adds again."""
    return msgspec.structs.replace(row, service_tags=()) if row.service_tags else row
