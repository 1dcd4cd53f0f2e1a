"""Changed rows and configuration entries that servers stream to the views of agents."""

from collections.abc import Iterator
from typing import Literal

import msgspec

from raftreg.core.limits.sizes import without_tags
from raftreg.decoding import MsgpackDecoder
from raftreg.model import Check, ConfigEntry, Node, ServiceInstance

#: Largest tags that the delta of a check repeats. Without the copy, an agent must unpack the
#: instance for each change of the check (`PackedCatalog`).
COPY_CHARS_MAX = 1024
COPY_TAGS_MAX = 64

DeltaKind = Literal["node", "service", "check"]
Row = Node | ServiceInstance | Check


class CatalogDelta(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The present state of a catalog row.

    Attributes:
        kind: The table.
        node: Name of the row's node.
        id: Service or check id; "" for a node.
        row: The row with its indexes; None if it was deleted.
        index: Registry index of the change.
    """

    kind: DeltaKind
    node: str
    id: str = ""
    row: Row | None = None
    index: int = 0


class ConfigDelta(msgspec.Struct, frozen=True, array_like=True):
    """The present state of a configuration entry.

    Attributes:
        kind, name: Its key.
        entry: The entry with its indexes; None if it was deleted.
    """

    kind: str
    name: str
    entry: ConfigEntry | None = None


class _Wire(msgspec.Struct, frozen=True, array_like=True):
    """A delta as it is encoded. The row is decoded later, when `kind` is known."""

    kind: DeltaKind
    node: str
    id: str
    index: int
    row: msgspec.Raw


_encoder = msgspec.msgpack.Encoder()
_config_decoder = MsgpackDecoder[list[ConfigDelta]](list[ConfigDelta])
_wire_decoder = MsgpackDecoder[list[_Wire]](list[_Wire])
_one_decoder = MsgpackDecoder[_Wire](_Wire)
_row_decoders: dict[str, MsgpackDecoder[Row | None]] = {
    "node": MsgpackDecoder(Node | None),
    "service": MsgpackDecoder(ServiceInstance | None),
    "check": MsgpackDecoder(Check | None),
}


def encode_row(delta: CatalogDelta) -> msgspec.Raw:
    """Encode one catalog delta; a check without its tags if they are many or long."""
    row = delta.row
    if isinstance(row, Check) and _are_large(row.service_tags):
        row = without_tags(row)
    return msgspec.Raw(_encoder.encode((delta.kind, delta.node, delta.id, delta.index, row)))


def _are_large(tags: tuple[str, ...]) -> bool:
    return len(tags) > COPY_TAGS_MAX or sum(map(len, tags)) > COPY_CHARS_MAX


def encode_config(delta: ConfigDelta) -> msgspec.Raw:
    """Encode a configuration delta as msgpack. `decode_config` reads a list of them."""
    return msgspec.Raw(_encoder.encode(delta))


def decode_config(data: bytes) -> list[ConfigDelta]:
    """Decode a list of configuration deltas.

    Raises:
        msgspec.DecodeError: The bytes are invalid.
    """
    return _config_decoder.decode(data)


def decode_deltas(data: bytes) -> Iterator[CatalogDelta]:
    """Decode a list of the results of `encode_row`, each row when it is read.

    Raises:
        msgspec.DecodeError: The bytes are invalid.
    """
    return map(_decoded, _wire_decoder.decode(data))


def decode_delta(data: bytes) -> CatalogDelta:
    """Decode one result of `encode_row`; see `decode_deltas` for the error."""
    return _decoded(_one_decoder.decode(data))


def _decoded(wire: _Wire) -> CatalogDelta:
    row = _row_decoders[wire.kind].decode(wire.row)
    return CatalogDelta(kind=wire.kind, node=wire.node, id=wire.id, row=row, index=wire.index)
