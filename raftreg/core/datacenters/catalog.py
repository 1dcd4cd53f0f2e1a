"""The catalog of another datacenter. Its rows are untrusted, and are applied in short steps."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import groupby
from typing import Final

import msgspec
from msgspec.structs import replace

from raftreg.core.catalog.rows import mesh_service
from raftreg.core.changes import Changes, Topic
from raftreg.core.limits.row_limits import object_bytes, row_refusal
from raftreg.core.limits.rules import NODE_CHECKS_MAX, NODE_INSTANCES_MAX
from raftreg.core.limits.sizes import ROW_BYTES
from raftreg.core.results import quoted
from raftreg.core.view.delta import CatalogDelta, Row, decode_delta
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import TooLarge
from raftreg.model import Check, Node, ServiceInstance

#: More than `row_limits` permits. It is checked before a row is decoded.
ROW_BYTES_MAX: Final = 768 * 1024
#: Rows and topics of one step. Readers never see a part of a smaller command.
_STEP: Final = 128
#: Memory of a string in a table, and of a byte of JSON, in rows that are not packed.
_ENTRY_BYTES: Final = 64
#: msgpack: a list of more than 65,535 items.
_LONG_LIST: Final = 0xDD

_split = MsgpackDecoder[list[msgspec.Raw]](list[msgspec.Raw]).decode


class RemoteCatalog(PackedCatalog):
    """A packed catalog that checks and counts its rows.

    Attributes:
        counted_bytes: Size of all rows, about as the quota counts it.
        instance_count: Number of instances.
    """

    def __init__(self, index_floor: int = 0) -> None:
        super().__init__(index_floor)
        self.counted_bytes = self.instance_count = 0
        #: Number of instances by node, and then by their name and `mesh_service`.
        self._names_on: dict[str, dict[tuple[str, str], int]] = {}

    def receive(
        self,
        data: msgspec.Raw,
        datacenter: str,
        bytes_max: int,
        publish: Callable[[Iterable[Topic]], None],
    ) -> Generator[None, None, None]:
        """Return the steps that apply the rows of a frame, and publish their topics.

        Raises:
            TooLarge: A row or the catalog would exceed a limit.
            msgspec.DecodeError: A row is malformed.
        """
        if memoryview(data)[0] == _LONG_LIST:
            raise TooLarge("a frame has more than 65,535 rows")
        deltas, size_bytes = [], self.counted_bytes
        for row in _split(data):
            deltas.append(_checked(row, datacenter))
            size_bytes += _size_of(deltas[-1].row)
            if size_bytes > bytes_max:
                raise TooLarge(f"it is larger than datacenter_copy_bytes_max ({bytes_max})")
            yield
        for index, command in groupby(deltas, lambda delta: max(delta.index, self.index_floor)):
            changes = Changes()
            for number, delta in enumerate(command):
                self._apply_checked(delta, changes)
                if number + len(changes.topics) > _STEP:
                    yield
            for part in _parts(list(changes.topics)):
                self.commit(part, index)
                publish(part.topics)
                yield

    def _apply_checked(self, delta: CatalogDelta, changes: Changes) -> None:
        """Apply a row. Servers send a node before its rows, and delete them in reverse order."""
        instances, checks = self.packed_instances, self.packed_checks
        node = delta.node
        if instances.count(node) > NODE_INSTANCES_MAX or checks.count(node) > NODE_CHECKS_MAX:
            raise TooLarge(f"node {quoted(node)} has too many instances or checks")
        self._caches = False
        try:
            if self._is_out_of_order(delta):
                raise msgspec.DecodeError(f"the rows of node {quoted(node)} are out of order")
            self._apply_row(delta, changes)
        finally:
            self._caches = True

    def _is_out_of_order(self, delta: CatalogDelta) -> bool:
        if delta.row is not None:
            return delta.kind != "node" and delta.node not in self.nodes
        if delta.kind == "node":
            return delta.node in self._names_on or delta.node in self.packed_checks.nodes
        return delta.kind == "service" and bool(self.checks_of_instance(delta.node, delta.id))

    def _set_node(self, name: str, row: Node | None) -> None:
        self.counted_bytes += _size_of(row) - _size_of(self.nodes.get(name))
        super()._set_node(name, row)

    def _count_check(self, row: Check | None, by: int) -> None:
        self.counted_bytes += by * _size_of(row)

    def _index_instance(self, node: str, row: ServiceInstance, by: int) -> bool:
        self.counted_bytes += by * _size_of(row)
        self.instance_count += by
        names, key = self._names_on.setdefault(node, {}), (row.name, mesh_service(row))
        if count := names.pop(key, 0) + by:
            names[key] = count
        elif not names:
            del self._names_on[node]
        return super()._index_instance(node, row, by)

    def _served_on(self, node: str) -> Iterable[tuple[str, str]]:
        """Unpack nothing: a few bytes about a node must not cost the time for all its rows."""
        return self._names_on.get(node, ())


def _parts(topics: list[Topic]) -> Iterator[Changes]:
    for start in range(0, len(topics), _STEP):
        part = Changes()
        part.topics = dict.fromkeys(topics[start : start + _STEP])
        yield part


def _size_of(row: Row | None) -> int:
    if row is None:
        return 0
    if isinstance(row, Check):
        entries = 0 if row.service_id else object_bytes(row.definition)
    elif isinstance(row, Node):
        entries = 2 * (len(row.meta) + len(row.tagged_addresses))
    else:
        entries = len(row.tags)
    return ROW_BYTES + object_bytes(row) + entries * _ENTRY_BYTES


def _checked(data: msgspec.Raw, datacenter: str) -> CatalogDelta:
    """Decode a row of a datacenter; see `RemoteCatalog.receive` for the errors."""
    if len(memoryview(data)) > ROW_BYTES_MAX:
        raise TooLarge(f"a row has more than {ROW_BYTES_MAX} bytes")
    delta = decode_delta(data)
    row = delta.row
    if row is None:
        return delta
    if refused := row_refusal(row, None):  # type: ignore[type-var]
        raise TooLarge(f"node {quoted(delta.node)}: {refused.message}")
    if isinstance(row, Check):
        key = row.node, row.check_id
    elif isinstance(row, Node):
        key, row = (row.name, ""), remote_node(row, datacenter)
    else:
        key, row = (row.node, row.id), remote_instance(row)
    if key != (delta.node, delta.id):
        raise msgspec.DecodeError(f"a row of node {quoted(delta.node)} has another key")
    return delta if row is delta.row else replace(delta, row=row)


def remote_node(row: Node, datacenter: str) -> Node:
    """Return a node as other datacenters see it: with a public name, and at its address `wan`."""
    address = row.tagged_addresses.get("wan") or row.address
    return replace(row, datacenter=datacenter, address=address)


def remote_instance(row: ServiceInstance) -> ServiceInstance:
    """Return an instance at its tagged address `wan`, if it has one."""
    if (wan := row.tagged_addresses.get("wan")) is None:
        return row
    return replace(row, address=wan.address or row.address, port=wan.port or row.port)
