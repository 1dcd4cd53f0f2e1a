"""Deltas: an async iterator over the added, changed and removed rows of a read.

The server sends a stream of server-sent events (WHATWG HTML, "Server-sent events"). When the stream
breaks, it is resumed after the last event, at another server if necessary. A server that no longer
knows the missed changes sends all rows again, and the differences are computed here. The iterator
therefore yields differences only, without a gap.
"""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Hashable, Mapping
from types import MappingProxyType
from typing import Any

import msgspec

from raftreg.client.failures import transient
from raftreg.client.options import Params
from raftreg.client.requester import Requester
from raftreg.decoding import JsonDecoder
from raftreg.errors import BadAnswer, ConnectionLost, InvalidRequest, NoPath, RaftregError

EVENT_BYTES_MAX = 256 * 1024 * 1024
ROWS_MAX = 2_000_000
SILENCE_S = 15.0  # servers send a comment every 5 seconds


class Delta[T](msgspec.Struct, frozen=True):
    """Difference between two states of a read.

    Attributes:
        index: Registry index of the new state.
        added: New rows; in the first delta, all rows.
        changed: Pairs (old, new) of changed rows.
        removed: Removed rows, in their last state.
        rows: All present rows by key. Every delta has the same mapping, which later ones change.
    """

    index: int
    added: tuple[T, ...]
    changed: tuple[tuple[T, T], ...]
    removed: tuple[T, ...]
    rows: Mapping[Hashable, T]


class Event(msgspec.Struct, frozen=True):
    """A server-sent event."""

    kind: str
    data: bytes
    id: str = ""


class EventReader:
    """Parser of server-sent events. Pure; ignores comments and unknown fields.

    `deltas` passes the bytes of a stream to it.

    Args:
        event_bytes_max: Size limit of an event.
    """

    def __init__(self, event_bytes_max: int = EVENT_BYTES_MAX) -> None:
        self._event_bytes_max = event_bytes_max
        self._rest = bytearray()
        self._size_bytes = 0
        self._kind = self._id = ""
        self._data: list[bytes] = []

    def feed(self, data: bytes) -> list[Event]:
        """Parse the next bytes of the stream; return the events that they complete.

        Raises:
            BadAnswer: An event is over the size limit, or its kind or id is not UTF-8.
        """
        events: list[Event] = []
        start = len(self._rest)
        self._rest += data
        if b"\n" in data:
            # Search only the new bytes, so that a long line in many pieces costs linear time.
            end = self._rest.rindex(b"\n", start) + 1
            lines = bytes(self._rest[:end]).split(b"\n")
            del self._rest[:end]
            for line in lines[:-1]:
                event = self._line(line.removesuffix(b"\r"))
                if event is not None:
                    events.append(event)
        if self._size_bytes + len(self._rest) > self._event_bytes_max:
            raise BadAnswer(f"an event of more than {self._event_bytes_max} bytes")
        return events

    def _line(self, line: bytes) -> Event | None:
        """Process a line. An empty line ends an event, which is returned; otherwise None."""
        if not line:
            return self._dispatch()
        self._size_bytes += len(line)
        name, _, value = line.partition(b":")
        value = value.removeprefix(b" ")
        match name:
            case b"data":
                self._data.append(value)
            case b"event":
                self._kind = _text(value)
            case b"id":
                self._id = _text(value)
            case _:
                pass
        return None

    def _dispatch(self) -> Event | None:
        """End an event and return it; None if it has no data."""
        event = None
        if self._data:
            event = Event(self._kind, b"\n".join(self._data), self._id)
        self._kind = self._id = ""
        self._data.clear()
        self._size_bytes = 0
        return event


class _EventData(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """JSON data of the events "snapshot" and "delta"."""

    index: int
    rows: tuple[Any, ...] = ()
    more: bool = False
    added: tuple[Any, ...] = ()
    changed: tuple[dict[str, Any], ...] = ()
    removed: tuple[Any, ...] = ()


_decoder = JsonDecoder[_EventData](_EventData)


class Table[T]:
    """The rows of a read, built from events. Pure.

    `deltas` passes the events of a stream to it.

    Args:
        read: Converts a JSON row.
        identity: Returns the key of a converted row.

    Attributes:
        rows: All rows by key; a read-only view of the present state.
        last_id: Id of the last applied event; "" before the first one.
    """

    def __init__(self, read: Callable[[Any], T], identity: Callable[[T], Hashable]) -> None:
        self._rows: dict[Hashable, T] = {}
        self.rows: Mapping[Hashable, T] = MappingProxyType(self._rows)
        self.last_id = ""
        self._read = read
        self._identity = identity
        self._parts: dict[Hashable, T] = {}  # rows of an incomplete snapshot
        self._begun = False  # the first delta was returned

    def restart(self) -> None:
        """Discard an incomplete snapshot, after the stream broke."""
        self._parts = {}

    def take(self, event: Event) -> Delta[T] | None:
        """Apply an event and return the difference.

        Returns:
            None when nothing changed, within an incomplete snapshot, and for unknown events.

        Raises:
            BadAnswer: The event is malformed.
        """
        if event.kind not in {"snapshot", "delta"}:
            return None
        try:
            data = _decoder.decode(event.data)
            rows = self._snapshot(data) if event.kind == "snapshot" else self._delta(data)
        except (msgspec.DecodeError, KeyError, TypeError) as error:
            raise BadAnswer(f"an event can't be read: {error!r}") from error
        if rows is None:
            return None
        delta = self._apply(data.index, rows)
        self.last_id = event.id or self.last_id
        first, self._begun = not self._begun, True
        return delta if first or delta.added or delta.changed or delta.removed else None

    def _snapshot(self, data: _EventData) -> dict[Hashable, T | None] | None:
        """Return the new rows by key (None: removed); None while the snapshot is incomplete.

        Raises:
            BadAnswer: The snapshot has more than `ROWS_MAX` rows.
        """
        self._parts |= self._keyed(data.rows)
        if len(self._parts) > ROWS_MAX:
            raise BadAnswer(f"a snapshot of more than {ROWS_MAX} rows")
        if data.more:
            return None
        whole, self._parts = self._parts, {}
        return dict.fromkeys(self._rows) | whole

    def _delta(self, data: _EventData) -> dict[Hashable, T | None]:
        """Return the rows that an event changes, by key (None: removed)."""
        gone: dict[Hashable, T | None] = dict.fromkeys(self._keyed(data.removed))
        return gone | self._keyed(data.added) | self._keyed(c["New"] for c in data.changed)

    def _keyed(self, rows: Any) -> dict[Hashable, T]:
        """Convert JSON rows and return them by key."""
        values = (self._read(row) for row in rows)
        return {self._identity(value): value for value in values}

    def _apply(self, index: int, rows: Mapping[Hashable, T | None]) -> Delta[T]:
        """Store rows by key (None: removed); return the difference to the state before."""
        added, changed, removed = [], [], []
        for key, new in rows.items():
            old = self._rows.get(key)
            if new is None:
                self._rows.pop(key, None)
                if old is not None:
                    removed.append(old)
                continue
            self._rows[key] = new
            if old is None:
                added.append(new)
            elif old != new:
                changed.append((old, new))
        return Delta(index, tuple(added), tuple(changed), tuple(removed), self.rows)


async def deltas[T](
    client: Requester,
    path: str,
    table: Table[T],
    *,
    params: Params,
    patience_s: float | None = None,
) -> AsyncGenerator[Delta[T]]:
    """Yield all rows of a read first, then each difference.

    Args:
        client: Where to send the request.
        path: Percent-encoded path of a read that supports event streams.
        table: Empty table that converts and stores the rows.
        params: Query of the read.
        patience_s: Seconds of failures in a row after which the last one is raised; None: it is
            tried again for ever.

    Raises:
        InvalidRequest: The read does not support event streams.
        RaftregError: An error that a repetition can't avoid, or failures for `patience_s`.
    """
    failing_since: float | None = None
    rounds, has_begun = 0, False
    while True:
        token = client.present_token()
        try:
            async for event in _events(client, path, params, table.last_id, token):
                failing_since, rounds, has_begun = None, 0, True
                delta = table.take(event)
                if delta is not None:
                    yield delta
        except RaftregError as error:
            now_s = client.clock.monotonic()
            failing_since = now_s if failing_since is None else failing_since
            failing_s = now_s - failing_since
            over = patience_s is not None and failing_s >= patience_s
            may_pass = token != client.present_token() or transient(error)
            is_cut = has_begun and isinstance(error, NoPath)
            if over or not (may_pass or is_cut or client.awaits_token(error, failing_s)):
                raise
        table.restart()
        await client.pause(rounds)
        rounds += 1


async def _events(
    client: Requester, path: str, params: Params, last_id: str, token: str
) -> AsyncIterator[Event]:
    """Yield the events of one stream, as long as the client has this token.

    Raises:
        ConnectionLost: The stream ended, which it always does at some time.
        InvalidRequest: The read does not support event streams.
    """
    headers = {"Accept": "text/event-stream"} | ({"Last-Event-ID": last_id} if last_id else {})
    async with client.stream(path, params=params, headers=headers, silence_s=SILENCE_S) as stream:
        kind = stream.headers.get("Content-Type", "")
        if not kind.startswith("text/event-stream"):
            raise InvalidRequest(
                f"{path} has no event stream: the response's Content-Type is {kind or 'missing'}"
            )
        reader, chunks = EventReader(), aiter(stream)
        while True:
            async with client.while_token_is(token):  # not around the yield: it cancels the task
                chunk = await anext(chunks, b"")
            if not chunk:
                raise ConnectionLost(f"{stream.address}: the stream ended")
            for event in reader.feed(chunk):
                yield event


def _text(value: bytes) -> str:
    """Decode a text field. Raises `BadAnswer` if it is not UTF-8."""
    try:
        return value.decode()
    except UnicodeDecodeError as error:
        raise BadAnswer("an event stream that is not UTF-8") from error
