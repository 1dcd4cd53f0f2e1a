"""Changes of a query's result, for clients that follow it: rows added, changed and removed.

A `DeltaFeed` has the rows of the result as last sent, and recent deltas. All streams of the same
query share it, so that each change is computed and rendered once.

A position is the index up to which a client has the result, with the epoch of that index and the
rights by which rows were hidden. A client that reconnects gets exactly the changes that it missed,
if they are known:

* the feed has looked at the result at this index, and all later deltas are still kept; or
* the result has not changed since this index (and the state is at least as new as the client's).

Otherwise it gets the whole result again. Deltas between *other* indexes would be wrong: they lack a
row that the client saw changed, and that was changed back since.
"""

from __future__ import annotations

import weakref
from collections import deque
from collections.abc import Awaitable, Callable, Hashable, Iterator, Mapping
from itertools import islice
from typing import Any, Final

import msgspec

from raftreg.core.changes import Topic
from raftreg.schema.json import dumps

KEPT_DELTAS_MAX: Final = 256
KEPT_BYTES_MAX: Final = 1 << 20
LOOKS_KEPT_MAX: Final = 4 * KEPT_DELTAS_MAX
#: Rows in one event of a snapshot. A larger result is sent in several events.
SNAPSHOT_ROWS_MAX: Final = 500
#: Deltas with more rows than the result, plus this number, are replaced by a snapshot.
_SLACK_ROWS: Final = 32
_EPOCH_CHARS: Final = 8

Source = Any  # a stored row: compared to detect changes, and rendered to be sent


class DeltaQuery(msgspec.Struct, frozen=True):
    """A query whose result is a set of rows.

    Attributes:
        key: Identifies the query. Equal queries share a feed.
        topics: Topics that the result depends on.
        find: Runs the query. Returns the index of the result, and its rows by key.
        render: Converts a row to JSON.
        holds: Returns whether a rendered row passes the filter; None if there is no filter.
        prepare: Does most of the work of the first `find`, in small steps, so that the process can
            do other work between them; None: `find` is always quick.
        view: Identifies the rights by which `find` hides rows; "" if it hides none. With other
            rights the result is another one, also at the same index.
    """

    key: Hashable
    topics: tuple[Topic, ...]
    find: Callable[[], tuple[int, Mapping[Hashable, Source]]]
    render: Callable[[Source], Mapping[str, Any]]
    holds: Callable[[Any], bool] | None = None
    prepare: Callable[[], Awaitable[None]] | None = None
    view: str = ""


class Position(msgspec.Struct, frozen=True):
    """Index up to which a client has the result; `<index>.<epoch>` in `Last-Event-ID`."""

    index: int
    epoch: str

    @classmethod
    def read(cls, text: str) -> Position | None:
        """Parse a position. Return None if it is malformed."""
        index, dot, epoch = text.partition(".")
        if not (dot and index.isascii() and index.isdecimal() and len(index) <= 20):
            return None
        return cls(int(index), epoch)

    def __str__(self) -> str:
        return f"{self.index}.{self.epoch}"


class _Row(msgspec.Struct, frozen=True, gc=False):
    """A row, and whether the filter selects it. Only selected rows are sent."""

    source: Source
    is_selected: bool


class _Delta(msgspec.Struct, frozen=True, gc=False):
    """A rendered delta."""

    index: int
    rows: int
    event: bytes


class _Snapshot:
    """A large result for clients that read it at the same time. Each event is rendered once.

    Only its readers refer to it, so that it is freed after the last one. Events are rendered when
    the fastest reader needs them.
    """

    def __init__(self, index: int, events: Iterator[bytes]) -> None:
        self.index = index
        self._rest = events
        self._made: list[bytes] = []

    def __iter__(self) -> Iterator[bytes]:
        at = 0
        while at < len(self._made) or self._make():
            yield self._made[at]
            at += 1

    def _make(self) -> bool:
        """Render the next event. Return False if there are no more."""
        event = next(self._rest, None)
        if event is not None:
            self._made.append(event)
        return event is not None


class DeltaFeed:
    """The result of a query, and its recent deltas.

    Args:
        query: The query.
        epoch: Returns the id of the history that indexes belong to.
        newest: Returns the index of the state.
    """

    def __init__(
        self, query: DeltaQuery, epoch: Callable[[], str], newest: Callable[[], int]
    ) -> None:
        self.query = query
        self._epoch_now = epoch
        self._newest = newest
        self._epoch = self._present_epoch()
        index, found = query.find()
        self._rows = {key: self._row(key, source, {}) for key, source in found.items()}
        self._index = self._floor = index
        self._kept: deque[_Delta] = deque()
        self._kept_bytes = 0
        #: Indexes at which the query was run, in order.
        self._looks: dict[int, None] = {index: None}
        self._snapshot: tuple[int, list[bytes]] | None = None
        self._being_read: weakref.ref[_Snapshot] | None = None

    def __len__(self) -> int:
        """Return the number of rows, including those that the filter excludes."""
        return len(self._rows)

    @property
    def position(self) -> Position:
        """Position of a client that has received everything."""
        return Position(self._index, self._epoch)

    def _present_epoch(self) -> str:
        return self._epoch_now()[:_EPOCH_CHARS] + self.query.view

    def refresh(self) -> bool:
        """Run the query again. Return True if the result has changed."""
        index, found = self.query.find()
        epoch = self._present_epoch()
        rows = {key: self._row(key, source, self._rows) for key, source in found.items()}
        before, self._rows = self._rows, rows
        if epoch != self._epoch or index < self._index:
            # The state was replaced, so the old deltas do not apply any more.
            self._forget()
            self._epoch, self._index, self._floor = epoch, index, index
            self._looks = {index: None}
            return True
        self._index = index
        self._looks[index] = None
        if len(self._looks) > LOOKS_KEPT_MAX:
            del self._looks[next(iter(self._looks))]
        delta = _difference(before, rows, self.query.render)
        if delta is None:
            return False
        self._keep(delta)
        return True

    def missed(self, since: Position | None) -> tuple[Position, Iterator[bytes]]:
        """Return the events that a client has not received, and its position after them.

        Args:
            since: Position of the client; None for a new client.
        """
        deltas = None if since is None else self._since(since)
        if deltas is None:
            return self.position, self._snapshot_events()
        return self.position, (delta.event for delta in deltas)

    def _since(self, since: Position) -> list[_Delta] | None:
        """Return the deltas after a position; None if the client needs the whole result."""
        if since.epoch != self._epoch:
            return None
        if since.index >= self._index:
            return [] if since.index <= self._newest() else None
        if since.index < self._floor or since.index not in self._looks:
            return None
        deltas = [delta for delta in self._kept if delta.index > since.index]
        if sum(delta.rows for delta in deltas) > len(self._rows) + _SLACK_ROWS:
            return None
        return deltas

    # -- rows ------------------------------------------------------------------------------------

    def _row(self, key: Hashable, source: Source, known: Mapping[Hashable, _Row]) -> _Row:
        """Return the row for a source.

        An unchanged one is reused: the filter does not run again.
        """
        old = known.get(key)
        if old is not None and (old.source is source or old.source == source):
            return old
        holds = self.query.holds
        return _Row(source, holds is None or holds(self.query.render(source)))

    def _keep(self, delta: dict[str, list[Any]]) -> None:
        """Render a delta and keep it for the streams.

        The oldest deltas above the limits are dropped.

        A delta that is larger than the result is not kept: all clients get a snapshot instead.
        """
        rows = sum(map(len, delta.values()))
        if rows > len(self._rows) + _SLACK_ROWS:
            self._forget()
            self._floor = self._index
            return
        event = sse_event("delta", {"Index": self._index, **delta}, self.position)
        self._kept.append(_Delta(self._index, rows, event))
        self._kept_bytes += len(event)
        while len(self._kept) > KEPT_DELTAS_MAX or self._kept_bytes > KEPT_BYTES_MAX:
            oldest = self._kept.popleft()
            self._kept_bytes -= len(oldest.event)
            self._floor = oldest.index

    def _forget(self) -> None:
        """Drop all deltas and rendered snapshots."""
        self._kept.clear()
        self._kept_bytes = 0
        self._snapshot = self._being_read = None

    # -- snapshots -------------------------------------------------------------------------------

    def _snapshot_events(self) -> Iterator[bytes]:
        """Return the events of the current result. Clients share the rendered events."""
        if self._snapshot is not None and self._snapshot[0] == self._index:
            return iter(self._snapshot[1])
        being_read = None if self._being_read is None else self._being_read()
        if being_read is not None and being_read.index == self._index:
            return iter(being_read)
        # A copy, since rows may change while a slow client reads the events.
        sources = [row.source for row in self._rows.values() if row.is_selected]
        events = self._render(sources, self.position)
        if len(sources) > SNAPSHOT_ROWS_MAX:
            shared = _Snapshot(self._index, events)
            self._being_read = weakref.ref(shared)
            return iter(shared)
        kept = list(events)
        if sum(map(len, kept)) <= KEPT_BYTES_MAX:
            self._snapshot = (self._index, kept)
        return iter(kept)

    def _render(self, sources: list[Source], at: Position) -> Iterator[bytes]:
        """Render a snapshot.

        Only the last event has an id, since no client can continue from a part.
        """
        rest = iter(sources)
        left = len(sources)
        while True:
            rows = [self.query.render(source) for source in islice(rest, SNAPSHOT_ROWS_MAX)]
            left -= len(rows)
            data: dict[str, Any] = {"Index": at.index, "Rows": rows, "More": left > 0}
            yield sse_event("snapshot", data, None if left else at)
            if not left:
                return


def _difference(
    before: Mapping[Hashable, _Row],
    after: Mapping[Hashable, _Row],
    render: Callable[[Source], Mapping[str, Any]],
) -> dict[str, list[Any]] | None:
    """Return the changes between two results; None if there are none."""
    delta: dict[str, list[Any]] = {"Added": [], "Changed": [], "Removed": []}
    for key in (*after, *(key for key in before if key not in after)):
        old, new = _selected(before.get(key)), _selected(after.get(key))
        if old is new:
            continue
        if old is None:
            delta["Added"].append(render(new))
        elif new is None:
            delta["Removed"].append(render(old))
        else:
            delta["Changed"].append({"Old": render(old), "New": render(new)})
    return delta if any(delta.values()) else None


def _selected(row: _Row | None) -> Source | None:
    return row.source if row is not None and row.is_selected else None


def sse_event(kind: str, data: Mapping[str, Any], at: Position | None) -> bytes:
    """Format a server-sent event (WHATWG HTML, "Server-sent events").

    Args:
        kind: Name of the event.
        data: Its data, written as one line of JSON.
        at: Its id, the position from which a client can continue; None for none.
    """
    head = f"event: {kind}\n" if at is None else f"event: {kind}\nid: {at}\n"
    return b"%bdata: %b\n\n" % (head.encode("ascii"), dumps(data))
