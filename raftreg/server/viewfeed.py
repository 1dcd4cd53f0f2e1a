"""Stream of catalog and configuration, from which agents keep their views.

GET /v1/internal/view?acl&index=N&epoch=E returns frames (big-endian u32 length, msgpack map):

* `{"kind": "reset", "index": i, "epoch": e, "config": true, "acl": true}`, then the whole content
  as `deltas`, `config` and `acl` frames; or `{"kind": "resume", "index": i, "epoch": e}` if the
  client has the content up to N already;
* `{"kind": "deltas", "index": i, "deltas": [...]}` for each log entry that changed the catalog.
  If they would be too large, the whole content is sent again;
* `{"kind": "config", "index": i, "entries": [...]}` for each log entry that changed configuration
  entries for proxies. Agents of older versions ignore these frames;
* `{"kind": "acl", "index": i, "entries": [...]}`, the same for rows of access control
  (`raftreg.core.access.feed`);
* `{"kind": "beat", "index": i, "leader": bool, "last_contact_ms": n or null}` after the frames
  above, then every second.

An epoch is the id of the history that indexes belong to, so a client can resume the stream at
another server. All streams share the recent changes, a ring of encoded frames, and an encoded
snapshot of the whole content, which is used until the ring no longer reaches back to it.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

import msgspec

from raftreg.core.access.feed import AclDelta, present_row
from raftreg.core.changes import ACL, ALL, Topic
from raftreg.core.config.entries import OF_THE_MESH
from raftreg.core.delta import CatalogDelta, ConfigDelta
from raftreg.errors import TooLarge
from raftreg.http.reads.watch import WatchHub
from raftreg.schema.view_frames import (
    acl_frames,
    config_frames,
    content_frames,
    deltas_frame,
    frame,
    reset_frame,
)
from raftreg.server.machine import RegistryMachine

RING_DELTAS_MAX = 10_000
RING_BYTES_MAX = 32 * 1024 * 1024
#: The shared snapshot is encoded again when more deltas than this would follow it.
REPLAY_DELTAS_MAX = RING_DELTAS_MAX // 2

_FEED: Topic = ("view-feed", "")


class _Change(msgspec.Struct, frozen=True):
    """The changes of one log entry: encoded frames, and the number of rows in them."""

    index: int
    rows: int
    frame: bytes


class _Snapshot(msgspec.Struct, frozen=True):
    """The whole content at an index, as frames."""

    index: int
    frames: tuple[bytes, ...]


class ViewFeed:
    """Recent changes and the whole content, encoded for all streams.

    Args:
        machine: Tells about changes.
        hub: Wakes the streams.
        epoch: Returns the current epoch.
    """

    def __init__(self, machine: RegistryMachine, hub: WatchHub, epoch: Callable[[], str]) -> None:
        self._machine = machine
        self._hub = hub
        self._epoch = epoch
        self._ring: deque[_Change] = deque()
        self._ring_rows = 0
        self._ring_bytes = 0
        #: The ring holds everything above this index.
        self._floor = machine.state.index
        self._cached: _Snapshot | None = None
        self._encoding = asyncio.Lock()
        machine.on_change(self._changed)

    @property
    def index(self) -> int:
        """Return the current registry index."""
        return self._machine.state.index

    @property
    def newest(self) -> int:
        """Return the index of the last change. A view at this index is complete."""
        return self._ring[-1].index if self._ring else self._floor

    def can_resume(self, index: int, epoch: str) -> bool:
        """Report whether the ring holds everything after an index of this epoch."""
        return bool(epoch) and epoch == self._epoch() and index >= self._floor

    async def start(self, index: int, epoch: str) -> tuple[int, list[bytes]]:
        """Return the first frames for a client that has the content up to an index.

        Returns:
            The client's index after these frames, and the frames.
        """
        if self.can_resume(index, epoch):
            return index, [frame({"kind": "resume", "index": index, "epoch": epoch})]
        while True:
            snapshot = await self._snapshot()
            since = self.after(snapshot.index)
            if since is not None:
                break
        # Labelled with the current index: the snapshot may be older than the client's content.
        now = max(self.index, since[0])
        return now, [reset_frame(now, self._epoch()), *snapshot.frames, *since[1]]

    def after(self, index: int) -> tuple[int, list[bytes]] | None:
        """Return the frames of all changes after an index, with the client's new index.

        None when the ring no longer holds all of them.
        """
        if index < self._floor:
            return None
        frames: list[bytes] = []
        newest = index
        for entry in reversed(self._ring):
            if entry.index <= index:
                break
            frames.append(entry.frame)
            newest = max(newest, entry.index)
        frames.reverse()
        return newest, frames

    async def wait(self, timeout_s: float) -> bool:
        """Wait for the next change; False after the timeout.

        Raises:
            TooManyWatches: Too many streams and blocking queries wait.
        """
        return await self._hub.wait((_FEED,), timeout_s)

    def _changed(
        self, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], index: int
    ) -> None:
        """Add the changes of a log entry to the ring and wake the streams."""
        if ALL in topics:
            self._start_again(index)
            return
        entries, acl = self._entries_of(topics), self._acl_rows_of(topics)
        if not deltas and not entries and not acl:
            return
        try:
            frames = [deltas_frame(index, deltas)] if deltas else []
        except TooLarge:
            # Not several frames: an agent that has the first one would resume behind the others.
            self._start_again(index)
            return
        if entries or acl:
            frames += [*config_frames(index, entries), *acl_frames(index, acl)]
        change = _Change(index, len(deltas) + len(entries) + len(acl), b"".join(frames))
        self._ring.append(change)
        self._ring_rows += change.rows
        self._ring_bytes += len(change.frame)
        self._trim()
        self._hub.publish((_FEED,))

    def _start_again(self, index: int) -> None:
        """Forget all changes up to an index, so that the streams send the whole content."""
        self._ring.clear()
        self._ring_rows = self._ring_bytes = 0
        self._floor = index
        self._cached = None
        self._hub.publish((_FEED,))

    def _entries_of(self, topics: tuple[Topic, ...]) -> list[ConfigDelta]:
        """Return the current content of the configuration entries that were changed."""
        keys = [name.partition("/") for kind, name in topics if kind == "config-entry"]
        if not keys:
            return []
        return [
            ConfigDelta(kind, name, self._machine.state.config.get((kind, name)))
            for kind, _, name in keys
            if kind in OF_THE_MESH
        ]

    def _acl_rows_of(self, topics: tuple[Topic, ...]) -> list[AclDelta]:
        """Return the current content of the rows of access control that were changed."""
        if ACL not in topics:
            return []
        acl = self._machine.state.acl
        rows = (present_row(acl, name) for kind, name in topics if kind == "acl-row")
        return [row for row in rows if row is not None]

    def _trim(self) -> None:
        """Remove the oldest changes above the limits.

        A client behind them needs the whole content.
        """
        while len(self._ring) > 1 and (
            self._ring_rows > RING_DELTAS_MAX or self._ring_bytes > RING_BYTES_MAX
        ):
            oldest = self._ring.popleft()
            self._ring_rows -= oldest.rows
            self._ring_bytes -= len(oldest.frame)
            self._floor = oldest.index

    async def _snapshot(self) -> _Snapshot:
        """Return the shared snapshot. It is encoded again when too many changes followed it."""
        async with self._encoding:
            while not self._is_usable(self._cached):
                self._cached = await self._encode_snapshot()
            assert self._cached is not None
            return self._cached

    def _is_usable(self, snapshot: _Snapshot | None) -> bool:
        """Report whether the ring continues the snapshot.

        At most `REPLAY_DELTAS_MAX` changes may follow.
        """
        if snapshot is None or snapshot.index < self._floor:
            return False
        behind = 0
        for entry in reversed(self._ring):
            if entry.index <= snapshot.index:
                break
            behind += entry.rows
        return behind <= REPLAY_DELTAS_MAX

    async def _encode_snapshot(self) -> _Snapshot:
        """Encode the whole content. Other tasks run in between, so that none is blocked."""
        index, state = self.index, self._machine.state
        frames = []
        for each in content_frames(index, state.catalog, state.config, state.acl):
            frames.append(each)
            await asyncio.sleep(0)
        return _Snapshot(index, tuple(frames))
