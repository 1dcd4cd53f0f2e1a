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

import weakref
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping
from io import BytesIO
from itertools import chain, filterfalse
from typing import Any, Final

import msgspec

from raftreg.caches import weigh_rows
from raftreg.core.changes import Topic
from raftreg.errors import TooLarge
from raftreg.http.reply import CHUNK_BYTES
from raftreg.runtime.steps import Steps
from raftreg.schema.json import dumps, pieces

KEPT_DELTAS_MAX: Final = 256
KEPT_BYTES_MAX: Final = 1 << 20
LOOKS_KEPT_MAX: Final = 4 * KEPT_DELTAS_MAX
#: An event of a snapshot ends with this number of rows, or above this size.
SNAPSHOT_ROWS_MAX: Final = 500
SNAPSHOT_EVENT_BYTES: Final = 256 * 1024
#: Rendered events of a snapshot that its readers share. Each reader renders the others itself.
SHARED_BYTES_MAX: Final = 16 << 20
ROW_BYTES_MAX: Final = 16 << 20
#: Deltas with more rows than the result, plus this number, are replaced by a snapshot.
_SLACK_ROWS: Final = 32
_EPOCH_CHARS: Final = 8

Source = Any  # a stored row: compared to detect changes, and rendered to be sent
Rendered = Mapping[str, Any] | msgspec.Struct  # its JSON object


class DeltaQuery(msgspec.Struct, frozen=True):
    """A query whose result is a set of rows.

    Attributes:
        key: Identifies the query. Equal queries share a feed.
        topics: Topics that the result depends on.
        find: Runs the query. Returns the index of the result, and the key and source of its rows.
            These are read in slices, while the state changes. None among them is left out.
        render: Converts a row to JSON.
        holds: Returns whether a rendered row passes the filter; None if there is no filter.
        view: Identifies the rights by which `find` hides rows; "" if it hides none. With other
            rights the result is another one, also at the same index.
    """

    key: Hashable
    topics: tuple[Topic, ...]
    find: Callable[[], tuple[int, Iterable[tuple[Hashable, Source] | None]]]
    render: Callable[[Source], Rendered]
    holds: Callable[[Any], bool] | None = None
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
    """The whole result as events, for clients that read it at the same time.

    Events are rendered when the fastest reader needs them. Only the last one has an id, since no
    client can continue from a part.
    """

    def __init__(
        self, at: Position, sources: list[Source], render: Callable[[Source], Rendered]
    ) -> None:
        self.at = at
        self._size_bytes = 0
        self._sources = sources
        self._render = render
        #: By the number of its first row: an event, and the number of the row after it.
        self._made: dict[int, tuple[bytes, int]] = {}

    def __iter__(self) -> Iterator[bytes | None]:
        start = 0
        while True:
            event, start = self._made.get(start) or (yield from self._make(start))
            yield event
            if start == len(self._sources):
                return

    def is_small(self) -> bool:
        """Return whether a snapshot that was read has one event of a usual size."""
        return len(self._made) == 1 and self._size_bytes <= 2 * SNAPSHOT_EVENT_BYTES

    def _make(self, start: int) -> Steps[tuple[bytes, int]]:
        rows, size = [], 0
        for source in self._sources[start : start + SNAPSHOT_ROWS_MAX]:
            rows.append((yield from _encoded(self._render(source))))
            size += len(rows[-1])
            if size > SNAPSHOT_EVENT_BYTES:
                break
        end = start + len(rows)
        more = end < len(self._sources)
        data = {"Index": self.at.index, "Rows": rows, "More": more}
        made = sse_event("snapshot", data, None if more else self.at), end
        if self._size_bytes < SHARED_BYTES_MAX:
            self._size_bytes += size
            self._made[start] = made
        return made


class DeltaFeed:
    """The result of a query, and its recent deltas. It is empty until the first `refresh`.

    Args:
        query: The query.
        epoch: Returns the id of the history that indexes belong to.
    """

    def __init__(self, query: DeltaQuery, epoch: Callable[[], str]) -> None:
        self.query = query
        self._epoch_now = epoch
        self._epoch = ""
        self._rows: dict[Hashable, _Row] = {}
        self._index = self._floor = 0
        self._kept: deque[_Delta] = deque()
        self._kept_bytes = 0
        #: Indexes at which the query was run, in order.
        self._looks: dict[int, None] = {}
        #: The last snapshot. Only its readers keep a large one alive.
        self._snapshot: Callable[[], _Snapshot | None] = lambda: None

    def __len__(self) -> int:
        """Return the number of rows, including those that the filter excludes."""
        return len(self._rows)

    @property
    def size_bytes(self) -> int:
        """Estimated memory of query, rows and deltas."""
        return (
            4000
            + weigh_rows(self._rows.values())
            + 200 * len(self._rows)
            + 100 * len(self._looks)
            + self._kept_bytes
        )

    @property
    def position(self) -> Position:
        """Position of a client that has received everything."""
        return Position(self._index, self._epoch)

    def refresh(self) -> Steps[None]:
        """Run the query again. The feed changes with the last step only."""
        index, found = self.query.find()
        epoch = self._epoch_now()[:_EPOCH_CHARS] + self.query.view
        before, rows = self._rows, {}
        for pair in found:
            if pair is not None:
                rows[pair[0]] = self._row(before.get(pair[0]), pair[1])
            yield
        at, delta = Position(index, epoch), None
        # Otherwise the state was replaced, so the old deltas do not apply any more.
        if self._looks and epoch == self._epoch and index >= self._index:
            delta = yield from _difference(before, rows, self.query.render, at)
        self._rows, self._index, self._epoch = rows, index, epoch
        if delta is None:
            self._forget()
        elif delta.rows:
            self._keep(delta)
        self._looks[index] = None
        if len(self._looks) > LOOKS_KEPT_MAX:
            del self._looks[next(iter(self._looks))]

    def missed(self, since: Position | None) -> tuple[Position, Iterator[bytes | None]]:
        """Return the events that a client has not received, and its position after them.

        None among the events is a step in the encoding of a large row.

        Args:
            since: Position of the client; None for a new client, and for one that is ahead of the
                state at the last `refresh`.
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
            return []
        if since.index < self._floor or since.index not in self._looks:
            return None
        deltas = [delta for delta in self._kept if delta.index > since.index]
        if sum(delta.rows for delta in deltas) > len(self._rows) + _SLACK_ROWS:
            return None
        return deltas

    # -- rows ------------------------------------------------------------------------------------

    def _row(self, old: _Row | None, source: Source) -> _Row:
        """Return the row for a source. The filter does not run again for an unchanged one."""
        if old is not None and (old.source is source or old.source == source):
            return old
        holds = self.query.holds
        return _Row(source, holds is None or holds(self.query.render(source)))

    def _keep(self, delta: _Delta) -> None:
        """Keep a delta for the streams, and drop the oldest ones above the limits."""
        self._kept.append(delta)
        self._kept_bytes += len(delta.event)
        while len(self._kept) > KEPT_DELTAS_MAX or self._kept_bytes > KEPT_BYTES_MAX:
            oldest = self._kept.popleft()
            self._kept_bytes -= len(oldest.event)
            self._floor = oldest.index

    def _forget(self) -> None:
        """Drop all deltas, so that all clients get a snapshot."""
        self._kept.clear()
        self._looks.clear()
        self._kept_bytes, self._floor = 0, self._index
        self._snapshot = lambda: None

    def _snapshot_events(self) -> Iterator[bytes | None]:
        """Return the events of the current result. Clients share the rendered events."""
        found = self._snapshot()
        if found is None or found.at != self.position:
            # A copy, since rows may change while a slow client reads the events.
            sources = [row.source for row in self._rows.values() if row.is_selected]
            found = _Snapshot(self.position, sources, self.query.render)
            self._snapshot = weakref.ref(found)
        return self._read(found)

    def _read(self, snapshot: _Snapshot) -> Iterator[bytes | None]:
        """Yield the events of a snapshot, and then keep it for later clients if it is small."""
        yield from snapshot
        if snapshot.is_small() and self._snapshot() is snapshot:
            self._snapshot = lambda: snapshot


def _difference(
    before: Mapping[Hashable, _Row],
    after: Mapping[Hashable, _Row],
    render: Callable[[Source], Rendered],
    at: Position,
) -> Steps[_Delta | None]:
    """Render the changes between two results; None if a snapshot should be sent instead."""
    delta: dict[str, list[bytes]] = {"Added": [], "Changed": [], "Removed": []}
    rows = size = 0
    for key in chain(after, filterfalse(after.__contains__, before)):
        old, new = _selected(before.get(key)), _selected(after.get(key))
        if old is not new:
            kind, row = yield from _change(old, new, render)
            delta[kind].append(row)
            rows, size = rows + 1, size + len(row)
            if rows > len(after) + _SLACK_ROWS or size > KEPT_BYTES_MAX:
                return None
        yield
    return _Delta(at.index, rows, sse_event("delta", {"Index": at.index, **delta}, at))


def _change(
    old: Source | None, new: Source | None, render: Callable[[Source], Rendered]
) -> Steps[tuple[str, bytes]]:
    """Return the list of a delta that a changed row belongs to, and its item there."""
    if old is None:
        return "Added", (yield from _encoded(render(new)))
    before = yield from _encoded(render(old))
    if new is None:
        return "Removed", before
    return "Changed", b'{"Old":%b,"New":%b}' % (before, (yield from _encoded(render(new))))


def _encoded(row: Rendered) -> Steps[bytes]:
    """Encode a row, with a step for each `CHUNK_BYTES`.

    Raises:
        TooLarge: It has more than `ROW_BYTES_MAX`.
    """
    data, pause_at = BytesIO(), CHUNK_BYTES
    for piece in pieces(row):
        data.write(piece)
        if (size_bytes := data.tell()) > ROW_BYTES_MAX:
            raise TooLarge(f"a row of the result has more than {ROW_BYTES_MAX} bytes")
        if size_bytes > pause_at:
            pause_at = size_bytes + CHUNK_BYTES
            yield
    return data.getvalue()


def _selected(row: _Row | None) -> Source | None:
    return row.source if row is not None and row.is_selected else None


def sse_event(kind: str, data: Mapping[str, Any], at: Position | None) -> bytes:
    """Format a server-sent event (WHATWG HTML, "Server-sent events").

    Args:
        kind: Name of the event.
        data: Its data, written as one line of JSON. The rows of lists are encoded already.
        at: Its id, the position from which a client can continue; None for none.
    """
    head = f"event: {kind}\n" if at is None else f"event: {kind}\nid: {at}\n"
    # Joined once, since a row may have many megabytes.
    parts = [b"%bdata: " % head.encode("ascii")]
    for number, (name, value) in enumerate(data.items()):
        parts += (b"," if number else b"{", dumps(name), b":")
        parts += (b"[", b",".join(value), b"]") if isinstance(value, list) else (dumps(value),)
    return b"".join((*parts, b"}\n\n"))
