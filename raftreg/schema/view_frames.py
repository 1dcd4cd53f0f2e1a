"""Frames from which agents build their views: a msgpack map behind its length (big-endian u32).

Servers stream them (`raftreg.server.view`), and the saved view of an agent consists of them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import Any

import msgspec

from raftreg.core.access.feed import AclDelta, all_rows, encode_delta
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entries import OF_THE_MESH
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.view.delta import CatalogDelta, ConfigDelta, encode_config, encode_row
from raftreg.errors import TooLarge
from raftreg.model import Check, Node, ServiceInstance

#: Query parameter of a view's stream; its value is `acl_rows`.
ACL_ROWS = "acl"
#: Further query parameters. A server of 0.5 takes an agent without them for an outdated one.
CAPABILITIES = {"uses": "", "gateways": ""}
#: Rows in a frame of the whole content.
ROWS_PER_FRAME = 256
#: A frame of entries, of ACL rows or of the whole content ends with the row that reaches this size.
ENTRIES_BYTES = 256 * 1024
#: Of the catalog rows of one log entry. Agents refuse frames of twice this size.
DELTAS_BYTES_MAX = 8 * 1024 * 1024

_encode = msgspec.msgpack.Encoder().encode


def acl_rows(table: AclTable) -> int:
    """Return the number of tokens, policies and roles."""
    return len(table.tokens) + len(table.policies) + len(table.roles)


def frame(fields: Mapping[str, Any]) -> bytes:
    """Encode one frame."""
    payload = _encode(fields)
    return len(payload).to_bytes(4, "big") + payload


def reset_frame(index: int, epoch: str, *, is_complete: bool = True) -> bytes:
    """Encode the frame before the whole content. See `CatalogView.is_complete`."""
    parts = {"config": True, "acl": True, "gateways": is_complete}
    return frame({"kind": "reset", "index": index, "epoch": epoch, **parts})


def deltas_frame(index: int, deltas: Iterable[CatalogDelta]) -> bytes:
    """Encode catalog rows as one frame.

    Raises:
        TooLarge: They have more than `DELTAS_BYTES_MAX`.
    """
    rows, left_bytes = [], DELTAS_BYTES_MAX
    for row in map(encode_row, deltas):
        rows.append(row)
        left_bytes -= len(memoryview(row))
        if left_bytes < 0:
            raise TooLarge(f"the changed rows have more than {DELTAS_BYTES_MAX} bytes")
    return frame({"kind": "deltas", "index": index, "deltas": rows})


def config_frames(index: int, deltas: Iterable[ConfigDelta]) -> Iterator[bytes]:
    """Encode configuration entries as frames of limited size."""
    return _frames("config", index, map(encode_config, deltas))


def acl_frames(index: int, deltas: Iterable[AclDelta]) -> Iterator[bytes]:
    """Encode rows of access control as frames of limited size."""
    return _frames("acl", index, map(encode_delta, deltas))


def content_frames(
    index: int, catalog: Catalog, config: ConfigTable, acl: AclTable
) -> Iterator[bytes]:
    """Encode a whole content.

    The rows are listed at once, since the tables change. They are encoded as the result is read.
    """
    entries = [ConfigDelta(e.kind, e.name, e) for kind in OF_THE_MESH for e in config.of_kind(kind)]
    return chain(
        _frames("acl", index, map(encode_delta, all_rows(acl)), ROWS_PER_FRAME),
        catalog_frames(index, catalog),
        _frames("config", index, map(encode_config, entries), ROWS_PER_FRAME),
    )


def catalog_frames(
    index: int,
    catalog: Catalog,
    select: Callable[[Iterator[CatalogDelta]], Iterator[CatalogDelta]] = lambda rows: rows,
) -> Iterator[bytes]:
    """Encode only the catalog, in the same way. `select` may filter its rows."""
    rows = _catalog_rows(
        list(catalog.nodes.values()), list(catalog.all_services()), list(catalog.all_checks())
    )
    encoded = batches(map(encode_row, select(rows)), ROWS_PER_FRAME)
    return (frame({"kind": "deltas", "index": index, "deltas": batch}) for batch in encoded)


def _catalog_rows(
    nodes: list[Node], services: list[ServiceInstance], checks: list[Check]
) -> Iterator[CatalogDelta]:
    for node in nodes:
        yield CatalogDelta(kind="node", node=node.name, row=node, index=node.modify_index)
    for service in services:
        index = service.modify_index
        yield CatalogDelta(
            kind="service", node=service.node, id=service.id, row=service, index=index
        )
    for check in checks:
        index = check.modify_index
        yield CatalogDelta(kind="check", node=check.node, id=check.check_id, row=check, index=index)


def _frames(
    kind: str, index: int, entries: Iterable[msgspec.Raw], count_max: int = 0
) -> Iterator[bytes]:
    for batch in batches(entries, count_max):
        yield frame({"kind": kind, "index": index, "entries": batch})


def batches(rows: Iterable[msgspec.Raw], count_max: int) -> Iterator[list[msgspec.Raw]]:
    """Divide rows by `ENTRIES_BYTES`, and by their number unless `count_max` is 0."""
    batch: list[msgspec.Raw] = []
    size_bytes = 0
    for row in rows:
        batch.append(row)
        size_bytes += len(memoryview(row))
        if size_bytes >= ENTRIES_BYTES or len(batch) == count_max:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch
