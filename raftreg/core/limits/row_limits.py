"""Limits of the fields of one row: a node, an instance, a check or a session.

A field may exceed its limit if it does not grow. So a row from before the limit can be written
again, for example with another status.
"""

import sys
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

from raftreg.core.limits.sizes import encoded_bytes
from raftreg.core.results import Refused
from raftreg.model import (
    META_PAIRS_MAX,
    NAME_BYTES_MAX,
    SERVICE_MAINTENANCE_PREFIX,
    Check,
    Node,
    ServiceInstance,
    Session,
)

TAGS_MAX: Final = 1_024
TAGGED_ADDRESSES_MAX: Final = 64
#: Of all tags, of all tagged addresses, and of the output, notes and definition of a check, each.
FIELD_BYTES_MAX: Final = 64 * 1024
#: Of `Proxy` and `Connect` together.
MESH_BYTES_MAX: Final = 256 * 1024
#: More than valid pairs can have.
META_BYTES_MAX: Final = 256 * 1024
#: Instances and checks that one command writes, or one transaction changes. A new name or new
#: tags of an instance write all its checks.
WRITTEN_ROWS_MAX: Final = 4_096
SESSION_CHECKS_MAX: Final = 64
#: Agents add up to three pairs to the metadata of their node.
NODE_META_PAIRS_MAX: Final = META_PAIRS_MAX + 3


class _Limit(NamedTuple):
    """A limit, with the function that measures a row."""

    name: str
    most: int
    measure: Callable[[Any], int]


def row_refusal[Row: (Node, ServiceInstance, Check, Session)](
    row: Row, stored: Row | None
) -> Refused | None:
    """Refuse a row with a field that is above its limit, and larger than in the stored row."""
    if is_small(row):
        return None
    for name, most, measure in _LIMITS[type(row)]:
        size = measure(row)
        if size > most and (stored is None or size > measure(stored)):
            return over_limit(name, size, most)
    return None


def is_small(row: Node | ServiceInstance | Check | Session) -> bool:
    """Return True for a usual row, which exceeds no limit. This is faster than all measures."""
    if isinstance(row, Session) or object_bytes(row) > NAME_BYTES_MAX:
        return False
    return isinstance(row, Check) or (
        len(row.meta) <= META_PAIRS_MAX and len(row.tagged_addresses) <= TAGGED_ADDRESSES_MAX
    )


def over_limit(name: str, size: int, most: int) -> Refused:
    """Return the refusal for a size above a limit."""
    return Refused("too_large", f"too many {name}: {size}, the limit is {most}", 413)


def _longest(*texts: str) -> int:
    """Return the bytes of the longest text."""
    return max(map(len, map(str.encode, texts)))


def object_bytes(value: object) -> int:
    """Return the encoded size of an object; the highest number if it is nested too deeply."""
    try:
        return encoded_bytes(value) if value else 0
    except RecursionError:
        return sys.maxsize


def _of_addresses_and_meta(owner: str, pairs_max: int) -> tuple[_Limit, ...]:
    """Return the limits that nodes and instances have in common."""
    return (
        _Limit(
            f"tagged addresses of {owner}",
            TAGGED_ADDRESSES_MAX,
            lambda row: len(row.tagged_addresses),
        ),
        _Limit(
            f"bytes in the tagged addresses of {owner}",
            FIELD_BYTES_MAX,
            lambda row: object_bytes(row.tagged_addresses),
        ),
        _Limit(f"Meta pairs of {owner}", pairs_max, lambda row: len(row.meta)),
        _Limit(f"bytes in Meta of {owner}", META_BYTES_MAX, lambda row: object_bytes(row.meta)),
    )


_LIMITS: Final[Mapping[type, tuple[_Limit, ...]]] = {
    Node: (
        _Limit(
            "bytes in the name, id, address or datacenter of a node",
            NAME_BYTES_MAX,
            lambda row: _longest(row.name, row.id, row.address, row.datacenter),
        ),
        *_of_addresses_and_meta("a node", NODE_META_PAIRS_MAX),
    ),
    ServiceInstance: (
        _Limit(
            "bytes in the name, id, address or kind of an instance",
            NAME_BYTES_MAX,
            lambda row: _longest(row.name, row.id, row.address, row.kind),
        ),
        _Limit("tags of an instance", TAGS_MAX, lambda row: len(row.tags)),
        _Limit(
            "bytes in the tags of an instance",
            FIELD_BYTES_MAX,
            lambda row: len("".join(row.tags).encode()),
        ),
        _Limit(
            "bytes in Proxy and Connect of an instance",
            MESH_BYTES_MAX,
            lambda row: object_bytes(row.proxy) + object_bytes(row.connect),
        ),
        *_of_addresses_and_meta("an instance", META_PAIRS_MAX),
    ),
    Check: (
        _Limit(
            "bytes in the name, id or type of a check",
            NAME_BYTES_MAX,
            lambda row: _longest(
                row.name, row.check_id.removeprefix(SERVICE_MAINTENANCE_PREFIX), row.type
            ),
        ),
        _Limit("bytes in the output of a check", FIELD_BYTES_MAX, lambda r: len(r.output.encode())),
        _Limit("bytes in the notes of a check", FIELD_BYTES_MAX, lambda r: len(r.notes.encode())),
        _Limit(
            "bytes in the definition of a check",
            FIELD_BYTES_MAX,
            lambda row: object_bytes(row.definition),
        ),
    ),
    Session: (
        _Limit(
            "bytes in the name or TTL of a session",
            NAME_BYTES_MAX,
            lambda row: _longest(row.name, row.ttl),
        ),
        _Limit(
            "checks of a session",
            SESSION_CHECKS_MAX,
            lambda row: len(row.node_checks) + len(row.service_checks),
        ),
    ),
}
