"""The catalog of another datacenter. Its rows are untrusted, and are applied in short steps."""

import heapq
from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import groupby
from typing import Final, cast

import msgspec
from msgspec.structs import replace

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Changes, Topic
from raftreg.core.limits.row_limits import row_refusal
from raftreg.core.limits.rules import NODE_CHECKS_MAX, NODE_INSTANCES_MAX
from raftreg.core.limits.sizes import ROW_BYTES
from raftreg.core.results import quoted
from raftreg.core.view.delta import CatalogDelta, Row, decode_delta
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import TooLarge
from raftreg.model import NAME_BYTES_MAX, Check, Node, ServiceInstance
from raftreg.runtime.steps import Steps

#: More than `row_limits` permits. It is checked before a row is decoded.
ROW_BYTES_MAX: Final = 768 * 1024
#: Rows and topics of one step. Readers never see a part of a smaller command.
_STEP: Final = 128
_USUAL_OBJECTS: Final = 32
_OBJECT_BYTES: Final = 64
_ASCII: Final = bytes(range(128))
#: msgpack: a list of more than 65,535 items.
_LONG_LIST: Final = 0xDD

_split = MsgpackDecoder[list[msgspec.Raw]](list[msgspec.Raw]).decode


class RemoteCatalog(Catalog):
    """A catalog that checks the rows that it receives.

    Attributes:
        size_bytes: As the quota counts it, but with `_objects_bytes` of each row.
    """

    @property
    def instance_count(self) -> int:
        """Number of instances."""
        return sum(map(len, self._instances.values()))

    def receive(
        self,
        data: msgspec.Raw,
        datacenter: str,
        bytes_max: int,
        publish: Callable[[Iterable[Topic]], None],
    ) -> Generator[None]:
        """Return the steps that apply the rows of a frame, and publish their topics.

        Raises:
            TooLarge: A row or the catalog would exceed a limit.
            msgspec.DecodeError: A row is malformed.
        """
        deltas = yield from self._decoded(data, bytes_max)
        for index, command in groupby(deltas, lambda delta: max(delta.index, self.index_floor)):
            changes, work = Changes(), 0
            for delta in self._at_wan_addresses(command, datacenter):
                work += 1 + self._check_place(delta) // 32
                self._apply_row(delta, changes)
                if work > _STEP:
                    yield
            for part in _parts(list(changes.topics)):
                self.commit(part, index)
                publish(part.topics)
                yield

    def scan_service(self, name: str) -> Iterator[ServiceInstance]:
        """Return the instances and mesh endpoints of a service, by node."""
        rows = self.instances(name), self.connected(name)
        return heapq.merge(*rows, key=lambda row: row.node)

    def _decoded(self, data: msgspec.Raw, bytes_max: int) -> Steps[list[CatalogDelta]]:
        if memoryview(data)[0] == _LONG_LIST:
            raise TooLarge("a frame has more than 65,535 rows")
        deltas, size_bytes = [], self.size_bytes
        for row in _split(data):
            deltas.append(delta := _checked(row, encoded_bytes := len(memoryview(row))))
            if delta.row is not None:
                size_bytes += ROW_BYTES + encoded_bytes + _objects_bytes(delta.row)
            if size_bytes > bytes_max:
                raise TooLarge(f"it is larger than datacenter_copy_bytes_max ({bytes_max})")
            yield
        return deltas

    def _at_wan_addresses(
        self, deltas: Iterable[CatalogDelta], datacenter: str
    ) -> Iterator[CatalogDelta]:
        """Translate rows as they are applied. Instances at a node's address follow its `wan`."""
        for delta in deltas:
            row, node = delta.row, self.nodes.get(delta.node)
            if isinstance(row, Node):
                yield replace(delta, row=(new := remote_node(row, datacenter)))
                if node and node.address != new.address and _lan(node) == row.address:
                    for each in self.services_of(node.name):
                        if each.address == node.address:
                            moved = replace(each, address=new.address)
                            yield replace(delta, kind="service", id=each.id, row=moved)
            elif (
                isinstance(row, ServiceInstance) and node and (row.address or row.tagged_addresses)
            ):
                yield replace(delta, row=remote_instance(row, node))
            else:
                yield delta

    def _check_place(self, delta: CatalogDelta) -> int:
        """Check that a row comes after its node, and is deleted after the rows that it owns.

        Returns:
            The number of instances on the node. A write may read all of them.
        """
        node = delta.node
        instances, checks = self.row_counts(node)
        if instances > NODE_INSTANCES_MAX or checks > NODE_CHECKS_MAX:
            raise TooLarge(f"node {quoted(node)} has too many instances or checks")
        if delta.row is not None:
            is_wrong = delta.kind != "node" and node not in self.nodes
        elif delta.kind == "node":
            is_wrong = instances + checks > 0
        else:
            is_wrong = delta.kind == "service" and self.check_count(node, delta.id) > 0
        if is_wrong:
            raise msgspec.DecodeError(f"the rows of node {quoted(node)} are out of order")
        return instances

    def _apply_row(self, delta: CatalogDelta, changes: Changes) -> None:
        super()._apply_row(delta, changes)
        while changes.replaced:
            old, new = cast("tuple[Row | None, Row | None]", changes.replaced.pop())
            self.size_bytes += _objects_bytes(new) - (_objects_bytes(old) if old else 0)


def _parts(topics: list[Topic]) -> Iterator[Changes]:
    for start in range(0, len(topics), _STEP):
        part = Changes()
        part.topics = dict.fromkeys(topics[start : start + _STEP])
        yield part


def _objects_bytes(row: Row | None) -> int:
    """Return the memory for unusually many objects in a row: one byte can encode a dict."""
    if row is None:
        return 0
    if isinstance(row, Check):
        count = _objects_in(row.definition) if row.definition else 0
    else:
        count = 2 * (len(row.meta) + len(row.tagged_addresses))
    if isinstance(row, ServiceInstance):
        count += 2 * len(row.tags)
        count += _objects_in((row.proxy, row.connect)) if row.proxy or row.connect else 0
    return (count - _USUAL_OBJECTS) * _OBJECT_BYTES if count > _USUAL_OBJECTS else 0


def _objects_in(value: object) -> int:
    """Estimate the objects in JSON. In msgpack, each begins with a byte that is not ASCII."""
    return len(msgspec.msgpack.encode(value).translate(None, _ASCII))


def _checked(data: msgspec.Raw, size_bytes: int) -> CatalogDelta:
    """Decode a row; see `RemoteCatalog.receive` for the errors."""
    if size_bytes > ROW_BYTES_MAX:
        raise TooLarge(f"a row has more than {ROW_BYTES_MAX} bytes")
    delta = decode_delta(data)
    row = delta.row
    if row is None:
        return delta
    is_small = size_bytes <= NAME_BYTES_MAX  # such a row is harmless
    if not is_small and (refused := row_refusal(row, None)):  # type: ignore[type-var]
        raise TooLarge(f"node {quoted(delta.node)}: {refused.message}")
    if isinstance(row, Check):
        key = row.node, row.check_id
    elif isinstance(row, Node):
        key = row.name, ""
    else:
        key = row.node, row.id
    if key != (delta.node, delta.id):
        raise msgspec.DecodeError(f"a row of node {quoted(delta.node)} has another key")
    return delta


def remote_node(row: Node, datacenter: str) -> Node:
    """Return a node as other datacenters see it: with a public name, and at its address `wan`."""
    address = row.tagged_addresses.get("wan") or row.address
    lan = {} if address == row.address else {"lan": row.address}
    tagged = row.tagged_addresses | lan
    return replace(row, datacenter=datacenter, address=address, tagged_addresses=tagged)


def _lan(node: Node) -> str:
    """Return the address that a `remote_node` has in its own datacenter."""
    tagged = node.tagged_addresses
    return tagged.get("lan", node.address) if tagged.get("wan") else node.address


def remote_instance(row: ServiceInstance, node: Node) -> ServiceInstance:
    """Return an instance at its tagged address `wan`, or else at that of its `remote_node`."""
    if (wan := row.tagged_addresses.get("wan")) is None:
        return replace(row, address=node.address) if row.address == _lan(node) else row
    return replace(row, address=wan.address or row.address, port=wan.port or row.port)
