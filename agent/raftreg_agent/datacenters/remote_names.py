"""The services and nodes of other datacenters that DNS and the sidecars of this host use.

For each datacenter with names in use, one blocking query waits at an own server, which has a copy
of that catalog. The last rows stay while no server answers.
"""

import asyncio
import itertools
import zlib
from collections.abc import Callable, Coroutine, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import structlog

from raftreg.client.retry import Backoff
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.datacenters.directory import ALONE, ENTRY, Directory, directory_of
from raftreg.core.datacenters.rows import CallTerms, Kind, RemoteRows
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import NotProposed, RaftregError
from raftreg.model import ConfigEntry
from raftreg.runtime import slices
from raftreg.runtime.background import keep_running
from raftreg.runtime.steps import Steps
from raftreg.schema.remote_rows import (
    NAME_CHARS_MAX,
    QUERY_NAMES_MAX,
    Key,
    Known,
    PackedRows,
    Page,
    RowsQuery,
    RowsReply,
)
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.datacenters.copy_client import CopyClient, OwnServers
from raftreg_agent.process.background_tasks import BackgroundTasks

__all__ = ["RemoteNames", "RemoteRows"]

#: Limits of the names that are not kept. As many again may wait for their first rows.
NAMES_MAX: Final = 256
BYTES_MAX: Final = 32 << 20
UNUSED_S: Final = 3600.0
#: Rows of one name are received at this rate at most, so a large service takes little CPU time.
BYTES_PER_S: Final = 2 << 20
#: Pause after a reply, and more for each name in it. It limits the load of a flood of names.
PAUSE_S: Final = 0.02
NAME_PAUSE_S: Final = 0.0005
BACKOFF: Final = Backoff(first_s=0.05, max_s=3.0)
#: No node has this name. It is followed only to learn when a copy is down.
_NO_ROWS: Final[Key] = ("node", "")

log = structlog.get_logger(__name__)
_pages = MsgpackDecoder[Page](Page)


@dataclass(slots=True)
class _Name:
    """A followed name. Times are monotonic seconds; see also `PackedRows`."""

    used_s: float = 0.0
    rows: RemoteRows | None = None
    #: Set at the first rows, or when the name is dropped.
    settled: asyncio.Event = field(default_factory=asyncio.Event)
    has_existed: bool = False
    digest: bytes = b""
    index: int = 0
    size_bytes: int = 0
    terms: CallTerms = field(default_factory=CallTerms)
    received_s: float = 0.0

    @property
    def due_s(self) -> float:
        """Time from which newer rows are asked for."""
        return self.received_s + self.size_bytes / BYTES_PER_S - PAUSE_S

    def note_use(self, now_s: float) -> None:
        """Move `Usage.is_used` into `used_s`."""
        if self.rows is not None and self.rows.usage.is_used:
            self.used_s, self.rows.usage.is_used = now_s, False


@dataclass(slots=True)
class _Datacenter:
    """A datacenter with followed names."""

    name: str
    client: CopyClient
    names: dict[Key, _Name] = field(default_factory=dict)
    is_down: bool = False


def setup(uplink: Uplink, background: BackgroundTasks) -> RemoteNames:
    """Follow the names of other datacenters that this host asks for."""
    servers = uplink.own_servers or OwnServers(uplink.client)
    return RemoteNames(servers, uplink.config, background.start)


class RemoteNames:
    """Follows names of other datacenters.

    Args:
        servers: The own servers.
        config: Returns the entries that list the datacenters.
        spawn: Starts a task. Raises `NotProposed` unless the agent runs.
    """

    def __init__(
        self,
        servers: OwnServers,
        config: Callable[[], Mapping[tuple[str, str], ConfigEntry]],
        spawn: Callable[[Coroutine[Any, Any, None]], None],
    ) -> None:
        self._servers = servers
        self._config = config
        self._spawn = spawn
        self._now = servers.client.clock.monotonic
        self._entry: ConfigEntry | None = None
        self._directory = ALONE
        self._followed: dict[str, _Datacenter] = {}
        self._kept: dict[tuple[str, Key], None] = {}
        self._callbacks: list[Callable[[str, str], None]] = []
        self._versions = itertools.count(1)

    def directory(self) -> Directory:
        """Return the datacenters, as one object until they change. Drop the rows of former ones."""
        entry = self._config().get(ENTRY)
        if entry is not self._entry:
            self._entry, self._directory = entry, directory_of(self._config())
            for datacenter in list(self._followed.values()):
                peer = self._directory.peers.get(datacenter.name)
                if peer is None or peer.id != datacenter.client.join:
                    for key in list(datacenter.names):
                        self._drop(datacenter, key)
            self.follow_kept()
        return self._directory

    def find(self, datacenter: str, kind: Kind, name: str) -> RemoteRows | None:
        """Return the rows of a name, and follow it. None: they are not known, or not yet."""
        found = self._use(fold(datacenter), (kind, fold(name)))
        return None if found is None else found.rows

    async def fetch(self, datacenter: str, kind: Kind, name: str) -> RemoteRows | None:
        """Do as `find`, but wait for the first rows. The caller limits the time."""
        found = self._use(fold(datacenter), (kind, fold(name)))
        if found is None:
            return None
        await found.settled.wait()
        return found.rows

    def server_for(self, datacenter: str) -> str:
        """Return the URL of the server with the best copy of a datacenter; "" for any."""
        self._use(where := fold(datacenter), _NO_ROWS)
        followed = self._followed.get(where)
        return "" if followed is None else followed.client.url

    def keep(self, names: Iterable[tuple[str, str]]) -> None:
        """Replace the pairs of datacenter and service that are followed regardless of limits."""
        self._kept = {(fold(dc), ("service", fold(name))): None for dc, name in sorted(names)}
        self.follow_kept()

    def follow_kept(self) -> None:
        """Follow the kept names. Before the agent runs, no name can be followed."""
        for datacenter, key in self._kept:
            self._use(datacenter, key)

    def on_change(self, callback: Callable[[str, str], None]) -> None:
        """Add a callback that gets datacenter and name soon after `find` has another result."""
        self._callbacks.append(callback)

    def _use(self, where: str, key: Key) -> _Name | None:
        """Mark a name as used, or add it. None for an unknown datacenter, and at the limit."""
        peer = self.directory().peers.get(where)
        if peer is None or len(key[1]) > NAME_CHARS_MAX:
            return None
        if (datacenter := self._followed.get(where)) is None:
            datacenter = _Datacenter(where, CopyClient(self._servers, where, peer.id))
            try:
                self._spawn(keep_running("remote names", partial(self._follow, datacenter)))
            except NotProposed:
                return None
            self._followed[where] = datacenter
        if key not in datacenter.names:
            is_full = len(datacenter.names) >= 2 * NAMES_MAX + len(self._kept)
            if is_full and (where, key) not in self._kept:
                return None
            datacenter.names[key] = _Name()
            datacenter.client.interrupt()
        datacenter.names[key].used_s = self._now()
        return datacenter.names[key]

    async def _follow(self, datacenter: _Datacenter) -> None:
        """Update the names of a datacenter until it has none."""
        failures = 0
        while datacenter.names:
            pause_s = PAUSE_S
            try:
                if reply := await self._ask(datacenter):
                    await self._take(datacenter, reply)
                    failures, pause_s = 0, PAUSE_S + NAME_PAUSE_S * len(reply.changed)
            except RaftregError as error:
                if not failures:
                    log.info("remote_rows_failed", datacenter=datacenter.name, error=error.message)
                await datacenter.client.compare()
                pause_s += BACKOFF.delay_s(failures, self._servers.client.rng)
                failures += 1
            self.directory()
            self._trim(datacenter if failures > 1 else None)
            await asyncio.sleep(pause_s)

    async def _ask(self, datacenter: _Datacenter) -> RowsReply | None:
        """Send a query. None: it was cancelled for a new name, or for another server."""
        client, now_s = datacenter.client, self._now()
        wait_s, known = client.wait_s(), []
        for key, name in itertools.islice(datacenter.names.items(), QUERY_NAMES_MAX):
            if name.rows is None:
                wait_s = 0.0
            elif name.due_s > now_s:
                wait_s = min(wait_s, name.due_s - now_s)
                continue
            known.append(Known(key, name.digest, name.index, now_s - name.received_s))
        return await client.follow(RowsQuery(client.join, tuple(known), datacenter.is_down, wait_s))

    async def _take(self, datacenter: _Datacenter, reply: RowsReply) -> None:
        """Apply a reply."""
        is_down = await datacenter.client.is_down(reply, was_down=datacenter.is_down)
        datacenter.is_down = is_down
        for packed in sorted(reply.changed, key=lambda packed: packed.size_bytes):
            catalog = await slices.finish(_unpack(packed))
            if name := datacenter.names.get(packed.key):
                name.digest, name.index, name.terms = packed.digest, packed.index, packed.terms
                name.size_bytes, name.received_s = packed.size_bytes, self._now()
                name.has_existed |= bool(packed.pages)
                self._replace(datacenter, packed.key, catalog)
            await asyncio.sleep(0)
        for key, name in datacenter.names.items():
            if name.rows is not None and name.rows.is_down != is_down:
                self._replace(datacenter, key, name.rows.catalog)

    def _replace(self, datacenter: _Datacenter, key: Key, catalog: Catalog | None) -> None:
        """Outdate the rows of a name, set new ones unless `catalog` is None, and notify readers."""
        name = datacenter.names[key]
        if name.rows is not None:
            name.note_use(self._now())
            name.rows.usage.is_current = False
        if catalog is not None:
            name.rows = RemoteRows(catalog, datacenter.is_down, next(self._versions), name.terms)
        name.settled.set()
        for callback in self._callbacks if name.rows else ():
            asyncio.get_running_loop().call_soon(callback, datacenter.name, key[1])

    def _drop(self, datacenter: _Datacenter, key: Key) -> None:
        self._replace(datacenter, key, None)
        del datacenter.names[key]
        if not datacenter.names:
            del self._followed[datacenter.name]
            datacenter.client.interrupt()

    def _trim(self, failing: _Datacenter | None) -> None:
        """Drop unused names, and those above the limits: first the names that never had rows.

        Args:
            failing: A datacenter whose names are dropped if they still wait for their first rows.
        """
        now_s, size_bytes, names = self._now(), 0, []
        for datacenter in self._followed.values():
            for key, name in datacenter.names.items():
                name.note_use(now_s)
                is_kept = (datacenter.name, key) in self._kept
                if not is_kept and (name.rows or datacenter is failing):
                    names.append((name, datacenter, key))
        names.sort(key=lambda each: (each[0].has_existed, each[0].used_s), reverse=True)
        for count, (name, datacenter, key) in enumerate(names, 1):
            size_bytes += name.size_bytes
            is_over = count > NAMES_MAX or size_bytes > BYTES_MAX
            if is_over or name.rows is None or now_s - name.used_s >= UNUSED_S:
                size_bytes -= name.size_bytes
                self._drop(datacenter, key)


def _unpack(packed: PackedRows) -> Steps[Catalog]:
    catalog = Catalog(packed.index)
    for page in packed.pages:
        catalog.load(*_pages.decode(zlib.decompress(page)))
        yield
    return catalog
