"""Results of applied requests, so that a repeated request takes effect only once.

After a leader change a retried proposal may be in the log twice. The second one must change nothing
and must return the result of the first (RIFL, Lee et al., SOSP 2015). This data is part of the
replicated state: all functions are deterministic and do no I/O.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

#: Number of proposers; above it the least recently used one is deleted.
PROPOSERS_MAX = 4_096
#: Number of results per proposer; above it the oldest one is deleted.
RESULTS_MAX = 4_096


class Forgotten(msgspec.Struct, frozen=True):
    """Result of a repeated request whose real result was deleted."""

    reason: str = "the request was answered before and its result is forgotten"


class _Proposer:
    """Results of one proposer. Those of requests up to `floor` are deleted."""

    __slots__ = ("floor", "results")

    def __init__(self) -> None:
        self.floor = 0
        self.results: dict[int, Any] = {}


class Row(msgspec.Struct, frozen=True, array_like=True):
    """Requests of one proposer, as stored in a snapshot."""

    proposer: str
    floor: int
    results: list[tuple[int, bytes]]


class AppliedRequests:
    """Results of applied requests, by proposer.

    The node looks up each proposal here before it applies it.
    """

    def __init__(self) -> None:
        self._proposers: OrderedDict[str, _Proposer] = OrderedDict()

    def __len__(self) -> int:
        return len(self._proposers)

    def seen(self, proposer: str, sequence: int) -> tuple[bool, Any]:
        """Return whether a request was applied before, and its result.

        Returns:
            (False, None) for a new request, (True, result) for a repeated one. The result is a
                `Forgotten` if it was deleted.
        """
        known = self._proposers.get(proposer)
        if known is None:
            return False, None
        if sequence in known.results:
            return True, known.results[sequence]
        if sequence <= known.floor:
            return True, Forgotten()
        return False, None

    def record(self, proposer: str, sequence: int, low: int, result: Any) -> None:
        """Store the result of a request that was just applied.

        Args:
            proposer: Id of the proposer.
            sequence: Sequence number of the request.
            low: Results of lower sequence numbers may be deleted.
            result: Result of `apply`.
        """
        known = self._proposers.get(proposer)
        if known is None:
            known = self._proposers[proposer] = _Proposer()
            if len(self._proposers) > PROPOSERS_MAX:
                self._proposers.popitem(last=False)
        else:
            self._proposers.move_to_end(proposer)
        known.results[sequence] = result
        self._delete_below(known, low)

    @staticmethod
    def _delete_below(known: _Proposer, low: int) -> None:
        """Delete results that the proposer no longer needs, and the oldest ones above the limit.

        Args:
            known: Results of the proposer.
            low: Lowest sequence number whose result is still needed.
        """
        if low - 1 > known.floor:
            known.floor = low - 1
            # Results are in order of arrival, so the lowest usually come first. One that arrived
            # out of order is deleted by a later call.
            while known.results and (first := next(iter(known.results))) < low:
                del known.results[first]
        while len(known.results) > RESULTS_MAX:
            oldest = min(known.results)
            del known.results[oldest]
            known.floor = max(known.floor, oldest)

    def rows(self, encode_result: Callable[[Any], bytes]) -> Iterator[Row]:
        """Return the content in order of last use, for a snapshot. The results are copied at once.

        Args:
            encode_result: Encodes a result.
        """
        copies = [(name, p.floor, dict(p.results)) for name, p in self._proposers.items()]
        return (
            Row(name, floor, [(s, encode_result(r)) for s, r in results.items()])
            for name, floor, results in copies
        )

    @classmethod
    def from_rows(
        cls, rows: Iterator[Row], decode_result: Callable[[bytes], Any]
    ) -> AppliedRequests:
        """Restore the content from the rows of a snapshot."""
        applied = cls()
        for row in rows:
            known = applied._proposers[row.proposer] = _Proposer()
            known.floor = row.floor
            known.results = {sequence: decode_result(data) for sequence, data in row.results}
        return applied
