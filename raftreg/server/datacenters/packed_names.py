"""Packs the rows of one service or node of a copy, once for all agents that follow the name."""

import asyncio
import hashlib
import zlib
from collections.abc import Hashable, Iterator
from itertools import islice
from typing import Final, NamedTuple

import msgspec
import structlog
from msgspec.structs import replace

from raftreg.caches import Cache
from raftreg.core.catalog.frozen import frozen
from raftreg.core.changes import Topic
from raftreg.core.datacenters.catalog import RemoteCatalog
from raftreg.core.datacenters.rows import CallTerms
from raftreg.core.mesh.reads import topics_health_connected
from raftreg.core.reads import topics_health_service, topics_node
from raftreg.core.view.delta import Row
from raftreg.model import Check, Node, ServiceInstance
from raftreg.runtime import slices
from raftreg.runtime.steps import Steps
from raftreg.schema.remote_rows import Key, PackedRows
from raftreg.server.datacenters.catalog_copy import CatalogCopy

#: A service ends with the instance that reaches this size before compression.
ROWS_BYTES_MAX: Final = 8 << 20
PAGE_BYTES: Final = 32 * 1024
#: Limit of the cache, in which a name counts as `_NAME_BYTES` more than its pages.
CACHE_BYTES_MAX: Final = 32 << 20
_NAME_BYTES: Final = 1024
#: A service with more nodes and instances is read in steps, from a frozen catalog.
_AT_ONCE_MAX: Final = 200
#: Rows of this age are sent while newer ones are packed: a large service may never stop changing.
_RECENT_S: Final = 1.0

_log = structlog.get_logger(__name__)
_encode = msgspec.msgpack.Encoder().encode


class _Cached(NamedTuple):
    version: Hashable
    rows: PackedRows
    made_s: float


class PackedNames:
    """Cache of packed rows by join and name."""

    def __init__(self) -> None:
        self._cache: Cache[tuple[str, Key], _Cached] = Cache("remote_rows", CACHE_BYTES_MAX)
        self._packing: set[tuple[str, Key]] = set()

    def get(self, copy: CatalogCopy, join: str, key: Key) -> PackedRows | None:
        """Return the rows of a name. None: they are being packed, and a topic of it follows."""
        version, name = version_of(copy, topics_of(key)), (join, key)
        cached = self._cache.get(name)
        if (cached is None or cached.version != version) and name not in self._packing:
            made = slices.start(self._fill(copy, name, version))
            if isinstance(made, asyncio.Future):
                self._packing.add(name)
                made.add_done_callback(lambda _: self._packing.discard(name))
                made.add_done_callback(lambda _: copy.hub.publish(topics_of(key)))
        if (cached := self._cache.get(name)) is None:
            return None
        if cached.version == version:
            return replace(cached.rows, index=copy.catalog.index)
        is_recent = asyncio.get_running_loop().time() - cached.made_s < _RECENT_S
        return cached.rows if is_recent else None

    def _fill(self, copy: CatalogCopy, name: tuple[str, Key], version: Hashable) -> Steps[None]:
        kind, service = name[1]
        terms = copy.terms_of(service) if kind == "service" else CallTerms()
        rows = yield from _pack(copy.catalog, name[1], terms)
        old, size_bytes = self._cache.get(name), _NAME_BYTES + sum(map(len, rows.pages))
        if rows.size_bytes >= ROWS_BYTES_MAX > (old.rows.size_bytes if old else 0):
            _log.warning("remote_service_truncated", remote=copy.name, service=service)
        self._cache.put(name, _Cached(version, rows, asyncio.get_running_loop().time()), size_bytes)


def topics_of(key: Key) -> tuple[Topic, ...]:
    """Return the topics of a name's rows."""
    kind, name = key
    if kind == "node":
        return topics_node(name)
    return (*topics_health_service(name), *topics_health_connected(name))


def version_of(copy: CatalogCopy, topics: tuple[Topic, ...]) -> Hashable:
    """Return a value that changes with the rows of some topics, and with the terms."""
    return copy.resets_total, copy.terms_total, copy.catalog.last_change(topics)


def _pack(catalog: RemoteCatalog, key: Key, terms: CallTerms) -> Steps[PackedRows]:
    index, digest, pages, size_bytes, paged_bytes = catalog.index, hashlib.sha256(), [], 0, 0
    page: dict[type, list[msgspec.Raw]] = {Node: [], ServiceInstance: [], Check: []}

    def end_page() -> None:
        digest.update(data := _encode(list(page.values())))
        pages.append(zlib.compress(data, 1))
        page.update((kind, []) for kind in page)

    first = list(islice(_groups(catalog, key), _AT_ONCE_MAX))
    for group in first if len(first) < _AT_ONCE_MAX else _groups(frozen(catalog), key):
        for row in group:
            page[type(row)].append(msgspec.Raw(data := _encode(_essential(row))))
            if (size_bytes := size_bytes + len(data)) - paged_bytes >= PAGE_BYTES:
                paged_bytes = size_bytes
                end_page()
                yield
        if size_bytes >= ROWS_BYTES_MAX:
            break
    if size_bytes > paged_bytes:
        end_page()
    if terms != CallTerms():  # servers of 0.5 compute the same digest
        digest.update(_encode(terms))
    return PackedRows(key, digest.digest()[:16], index, pages, size_bytes, terms)


def _groups(catalog: RemoteCatalog, key: Key) -> Iterator[list[Row]]:
    """Yield a node, or each instance with its checks. Rows come after those that they belong to."""
    kind, name = key
    last: str | None = None
    if kind == "node" and (node := catalog.node_named(name)):
        yield [node]
    for row in catalog.scan_service(name) if kind == "service" else ():
        if row.node != last:
            last = row.node
            yield [catalog.nodes[last], *catalog.checks_of_node_itself(last)]
        yield [row, *catalog.checks_of_instance(row.node, row.id)]


def _essential(row: Row) -> Row:
    """Return a row without the fields of checks that neither DNS nor sidecars read."""
    if isinstance(row, Check):
        return replace(row, notes="", output="", service_tags=(), definition={}, modify_index=0)
    return row
