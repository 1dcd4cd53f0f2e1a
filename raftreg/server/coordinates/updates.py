"""Network coordinates on a server: batched updates, and sorting by distance.

Every node sends updates, and a single one matters little. So the last update of each node is kept,
and a few batches per second are written: the first one at once. A node repeats an update that was
lost, because the response to its next measurement says that its coordinate is unknown.
"""

import asyncio
from collections.abc import Iterator
from typing import Any

import msgspec
import structlog
from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import CoordinateUpdate
from raftreg.core.coordinates.distances import NEAR_AGENT, NEAR_IP, nearest_first, source_node
from raftreg.core.history.origin import Actor
from raftreg.errors import NotProposed, RaftregError
from raftreg.http.access.permissions import authorization_of
from raftreg.http.params import ReadOptions
from raftreg.http.reads.catalog_queries import CatalogQuery
from raftreg.http.request_origin import address_of, agent_of
from raftreg.model import NodeCoordinate
from raftreg.runtime.slices import listed
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import Writes

PERIOD_S = 1.0
BATCH_ROWS_MAX = 128
BATCHES_MAX = 4
PENDING_MAX = 16_384

_log = structlog.get_logger(__name__)


class CoordinateQueue:
    """Collects updates and writes them in batches.

    Args:
        writes: Proposes the batches.

    Attributes:
        dropped: Number of updates that could not be written.
    """

    def __init__(self, writes: Writes) -> None:
        self.dropped = 0
        self._writes = writes
        self._pending: dict[tuple[str, str], NodeCoordinate] = {}
        self._wake = asyncio.Event()

    def put(self, row: NodeCoordinate) -> None:
        """Add an update. It replaces a waiting one of the same node and segment.

        Raises:
            NotProposed: Too many updates wait.
        """
        key = (row.node, row.segment)
        if key not in self._pending and len(self._pending) >= PENDING_MAX:
            raise NotProposed("too many coordinate updates are waiting: try again later")
        self._pending[key] = row
        self._wake.set()

    async def run(self) -> None:
        """Write updates until cancelled."""
        while True:
            self._wake.clear()
            if not self._pending:
                await self._wake.wait()
            for _ in range(BATCHES_MAX):
                await self._propose(self._take())
            await asyncio.sleep(PERIOD_S)

    def _take(self) -> tuple[NodeCoordinate, ...]:
        keys = list(self._pending)[:BATCH_ROWS_MAX]
        return tuple(self._pending.pop(key) for key in keys)

    async def _propose(self, rows: tuple[NodeCoordinate, ...]) -> None:
        """Write a batch, if there is one.

        After an error it is dropped and counted, not repeated.
        """
        if not rows:
            return
        try:
            await self._writes.propose(CoordinateUpdate(rows=rows), Actor())
        except RaftregError as error:
            self.dropped += len(rows)
            _log.debug("coordinates_not_written", count=len(rows), reason=error.message)


class NearSorter:
    """Sorts the rows of catalog reads with `?near` by the estimated round-trip time from a node.

    Rows without a known coordinate come last.

    Args:
        machine: Holds the coordinates.
        node: This server's node: the meaning of `_agent`, unless an agent forwarded the request.
    """

    def __init__(self, machine: RegistryMachine, node: str) -> None:
        self._machine = machine
        self._node = node

    def __call__(
        self, request: web.Request, options: ReadOptions, query: CatalogQuery
    ) -> CatalogQuery:
        """Return the query with a sorted answer.

        The query is unchanged if the source has no coordinate, or the caller may not see that node.
        """
        state = self._machine.state
        source = source_node(
            state.catalog,
            options.near,
            agent=agent_of(request) or self._node,
            address=address_of(request),
        )
        hidden = options.near not in (NEAR_AGENT, NEAR_IP) and not authorization_of(
            request
        ).rights.allows(Resource.NODE, source, Level.READ)
        if hidden or source not in state.coordinates.rows:
            return query

        def json(catalog: Catalog) -> Any:
            rows = query.json(catalog)
            return self._sorted(rows, source) if isinstance(rows, Iterator) else rows

        # A cached answer is valid until a coordinate changes.
        key = ("near", source, state.coordinates.changed, query.key)
        return msgspec.structs.replace(query, key=key, json=json)

    def _sorted(self, made: Iterator[Any], source: str) -> Iterator[Any]:
        rows = yield from listed(made)
        nodes = [_node_of(row) for row in rows]
        yield from nearest_first(rows, nodes, source, self._machine.state.coordinates)


def _node_of(row: dict[str, Any]) -> str:
    """Return the node name of a row. Health entries hold the whole node."""
    node = row["Node"]
    return str(node["Node"] if isinstance(node, dict) else node)
