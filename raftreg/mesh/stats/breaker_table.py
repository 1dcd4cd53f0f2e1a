"""The latest breaker states of many senders: of proxies at an agent, of agents at the leader."""

from collections.abc import Iterable, Iterator, Sequence
from heapq import nsmallest
from typing import Final

import msgspec

from raftreg.mesh.stats.breaker_rows import BreakerRow, rank, urgency

#: The states of a sender are dropped after this time without a report.
SILENT_S: Final = 10.0


class KnownRow(msgspec.Struct, frozen=True):
    """A row on the clock of its receiver.

    Attributes:
        node: Node of the proxy; "": unknown.
        since_s: Monotonic time from which the age of the row counts.
        row: The row. Its own age is that at its arrival.
    """

    node: str
    since_s: float
    row: BreakerRow


class _Sender(msgspec.Struct, frozen=True):
    heard_s: float
    rows: list[KnownRow]


class BreakerTable:
    """The latest rows of each sender.

    Args:
        rows_max: Greatest number of rows. When it is exceeded, only the most urgent half is kept,
            until the next reports.

    Attributes:
        pause_s: Senders are told to pause for this time, which is added to `SILENT_S`.
    """

    __slots__ = ("_rows_max", "_senders", "_size", "pause_s")

    def __init__(self, rows_max: int) -> None:
        self._rows_max = rows_max
        #: By name; the sender without a report for longest is the first.
        self._senders: dict[str, _Sender] = {}
        self._size = 0
        self.pause_s = 0.0

    def __len__(self) -> int:
        return self._size

    def put(self, sender: str, rows: Sequence[BreakerRow], now_s: float, node: str = "") -> None:
        """Replace the rows of a sender.

        Args:
            sender: Name of the sender.
            rows: Its rows.
            now_s: Monotonic time in seconds, as in all methods.
            node: Node of the proxies; "": unknown.
        """
        self._drop_silent(now_s)
        self._drop(sender)
        if rows:
            known = [KnownRow(node, now_s - row.age_s, row) for row in rows]
            self._senders[sender] = _Sender(now_s, known)
            self._size += len(rows)
        if self._size > self._rows_max:
            self._keep_urgent(self._rows_max // 2)

    def rows(self, now_s: float) -> list[KnownRow]:
        """Return the rows of all senders, in no order."""
        self._drop_silent(now_s)
        return list(self._all())

    def _all(self) -> Iterator[KnownRow]:
        for sender in self._senders.values():
            yield from sender.rows

    def _drop_silent(self, now_s: float) -> None:
        while self._senders:
            name, sender = next(iter(self._senders.items()))
            if now_s - sender.heard_s <= SILENT_S + self.pause_s:
                return
            self._drop(name)

    def _drop(self, name: str) -> None:
        sender = self._senders.pop(name, None)
        self._size -= 0 if sender is None else len(sender.rows)

    def _keep_urgent(self, count: int) -> None:
        # Not by `rank`, which takes four times as long: with many hosts, this runs every second.
        ranked = sorted(self._all(), key=lambda known: urgency(known.row))
        kept = set(map(id, ranked[:count]))
        left = {
            name: _Sender(sender.heard_s, [each for each in sender.rows if id(each) in kept])
            for name, sender in self._senders.items()
        }
        self._senders = {name: sender for name, sender in left.items() if sender.rows}
        self._size = count


def worst(rows: Iterable[KnownRow], count: int) -> list[KnownRow]:
    """Return the first rows by `rank`, and by node."""
    return nsmallest(count, rows, key=lambda known: (*rank(known.row), known.node))
