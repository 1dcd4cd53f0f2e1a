"""A packed catalog as frames of the kind `packed`, which only saved views have.

The `entries` of a frame are a compressed list. All nodes come first, then the dictionaries and
pages of the checks, then those of the instances.
"""

import zlib
from collections.abc import Iterator
from copy import copy
from itertools import chain
from typing import Any, Final

import msgspec

from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.core.view.packed_table import PackedTable
from raftreg.model import Node
from raftreg.schema.view_frames import batches, frame

_ENTRIES_PER_FRAME: Final = 32


class _Node(msgspec.Struct, array_like=True, tag=0):
    row: Node


class _Dictionary(msgspec.Struct, array_like=True, tag=1):
    of_checks: bool
    data: bytes


class _Page(msgspec.Struct, array_like=True, tag=2):
    of_checks: bool
    node: str
    data: bytes


_decode = msgspec.msgpack.Decoder(list[_Node | _Dictionary | _Page]).decode


def packed_frames(catalog: PackedCatalog) -> Iterator[bytes]:
    """Encode the present rows as the result is read, which another thread may do."""
    entries = chain(
        map(_Node, list(catalog.nodes.values())),
        _entries(copy(catalog.packed_checks), of_checks=True),
        _entries(copy(catalog.packed_instances), of_checks=False),
    )
    encode = msgspec.msgpack.encode
    return (
        frame({"kind": "packed", "entries": zlib.compress(encode(batch), 1)})
        for batch in batches((msgspec.Raw(encode(each)) for each in entries), _ENTRIES_PER_FRAME)
    )


def _entries(table: PackedTable[Any], *, of_checks: bool) -> Iterator[_Dictionary | _Page]:
    dictionaries, pages = table.exported()
    yield from (_Dictionary(of_checks, data) for data in dictionaries)
    yield from (_Page(of_checks, node, page) for node, page in pages)


def restore_frame(catalog: PackedCatalog, entries: msgspec.Raw) -> None:
    """Add the entries of a frame to a catalog.

    Raises:
        msgspec.DecodeError: The frame or a row in it is invalid. Each row is unpacked once.
    """
    try:
        for entry in _decode(zlib.decompress(msgspec.msgpack.decode(entries, type=bytes))):
            if isinstance(entry, _Node):
                catalog.restore_node(entry.row)
            elif isinstance(entry, _Dictionary):
                table = catalog.packed_checks if entry.of_checks else catalog.packed_instances
                table.dictionaries.append(entry.data)
            else:
                restore = catalog.restore_checks if entry.of_checks else catalog.restore_instances
                restore(entry.node, entry.data)
    except (zlib.error, IndexError, ValueError) as error:
        raise msgspec.DecodeError(f"invalid packed rows: {error}") from error
