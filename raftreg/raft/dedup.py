"""Results of applied requests, so that a repeated request takes effect only once.

After a leader change a retried proposal may be in the log twice. The second one must change nothing
and must return the result of the first (RIFL, Lee et al., SOSP 2015). This data is part of the
replicated state: all functions are deterministic and do no I/O.

A proposer named `OWNER/NAME` belongs to an owner, such as a token. Each owner may fill half of the
table, so that it can't displace the recent requests of the others. Servers have no owner, and
neither have clients whose requests a version without owners has proposed. Their limits are those of
that version, which must come to the same table. The proposers of an owner end some time after it.

The limit in bytes and erasures only replace results by `Forgotten`. The request stays known, so
servers need not agree on this.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from typing import Any

import msgspec

#: Number of proposers of an owner, and of those without one; above it the least recently used one
#: is deleted.
PROPOSERS_MAX = 4_096
#: Number of results per proposer; above it the oldest one is deleted.
RESULTS_MAX = 4_096
#: Number of results of an owner; above it its least recently used proposers are deleted.
OWNER_RESULTS_MAX = 32_768
#: All owners together may have this many times the proposers and results of one.
OWNERS_FULL_MAX = 2
#: Results above this size count for `LARGE_BYTES_MAX`.
SMALL_BYTES_MAX = 512
#: Size of all large results; above it the oldest ones are forgotten. The row of a proposer must fit
#: into a chunk of a snapshot.
LARGE_BYTES_MAX = 12 * 1024 * 1024
#: Requests outlast their owner by this time, since repetitions may still be on their way.
ENDED_KEPT_MS = 10 * 60_000
SWEEP_EVERY_MS = 60_000


class Forgotten(msgspec.Struct, frozen=True):
    """Result of a repeated request whose real result was deleted."""

    reason: str = "the request was answered before and its result is forgotten"


def owned(owner: str, name: str) -> str:
    """Return the id of a proposer that belongs to an owner. The name must have no slash."""
    return f"{owner}/{name}"


def of_server(incarnation: str) -> str:
    """Return the id of a server's proposer. It has no owner, and no client can choose it."""
    return owned("", incarnation)


class _Group:
    """Proposers that share limits, in order of last use, with the number of their results."""

    __slots__ = ("ended_ms", "proposers", "results")

    def __init__(self) -> None:
        self.proposers: OrderedDict[str, None] = OrderedDict()
        self.results = 0
        #: Cluster time of the first sweep after the end of the owner; 0 while it exists.
        self.ended_ms = 0

    def exceeds(self, times: int) -> bool:
        """Return whether the group is above a multiple of the limits of an owner."""
        return (
            len(self.proposers) > times * PROPOSERS_MAX or self.results > times * OWNER_RESULTS_MAX
        )


class _Proposer:
    """Results of one proposer. Those of requests up to `floor` are deleted."""

    __slots__ = ("floor", "owner", "results")

    def __init__(self, owner: str) -> None:
        self.owner = owner
        self.floor = 0
        self.results: dict[int, Any] = {}

    def has(self, sequence: int) -> bool:
        """Return whether a request counts as applied."""
        return sequence in self.results or sequence <= self.floor


class Row(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True):
    """Requests of one proposer, as stored in a snapshot."""

    proposer: str
    floor: int
    results: list[tuple[int, bytes]]
    ended_ms: int = 0


class AppliedRequests:
    """Results of applied requests, by proposer.

    The node looks up each proposal here before it applies it.
    """

    def __init__(self) -> None:
        self._proposers: dict[str, _Proposer] = {}
        self._unowned: OrderedDict[str, None] = OrderedDict()
        self._owned = _Group()
        self._owners: dict[str, _Group] = {}
        #: Sizes of the large results by proposer and sequence number, the oldest first.
        self._large: OrderedDict[tuple[str, int], int] = OrderedDict()
        self._large_bytes = 0

    def __len__(self) -> int:
        return len(self._proposers)

    def seen(self, proposer: str, sequence: int) -> tuple[bool, Any]:
        """Return whether a request was applied before, and its result.

        A request of an owner also counts as applied if it is known without an owner: the first
        attempt may be from before an upgrade.

        Returns:
            (False, None) for a new request, (True, result) for a repeated one. The result is a
                `Forgotten` if it was deleted.
        """
        known = self._proposers.get(proposer)
        if proposer[:1] != "/" and (known is None or not known.has(sequence)):
            known = self._proposers.get(proposer.rpartition("/")[2])
        if known is None or not known.has(sequence):
            return False, None
        return True, known.results.get(sequence, Forgotten())

    def record(
        self, proposer: str, sequence: int, low: int, result: Any, size_bytes: int = 0
    ) -> None:
        """Store the result of a request that was just applied.

        Args:
            proposer: Id of the proposer.
            sequence: Sequence number of the request.
            low: Results of lower sequence numbers may be deleted.
            result: Result of `apply`.
            size_bytes: Size of the encoded result, or more.
        """
        known = self._proposers.get(proposer) or self._add(proposer)
        before = len(known.results)
        known.results[sequence] = result
        if size_bytes > SMALL_BYTES_MAX:
            self._count_large(proposer, sequence, size_bytes)
        self._delete_below(proposer, known, low)
        if known.owner:
            self._use_owned(proposer, known.owner, len(known.results) - before)
        else:
            self._unowned.move_to_end(proposer)

    def sweep(self, now_ms: int, has_ended: Callable[[str], bool]) -> None:
        """Note the owners that have ended, and delete their proposers after `ENDED_KEPT_MS`."""
        for owner, group in list(self._owners.items()):
            group.ended_ms = (group.ended_ms or now_ms) if has_ended(owner) else 0
            if 0 < group.ended_ms <= now_ms - ENDED_KEPT_MS:
                for proposer in list(group.proposers):
                    self._delete(proposer)

    def forget(self, is_unwanted: Callable[[Any], bool]) -> None:
        """Replace some results by `Forgotten`."""
        for proposer, known in self._proposers.items():
            for sequence, result in known.results.items():
                if not isinstance(result, Forgotten) and is_unwanted(result):
                    known.results[sequence] = Forgotten()
                    self._large_bytes -= self._large.pop((proposer, sequence), 0)

    def _add(self, proposer: str) -> _Proposer:
        """Add a proposer without results. One with an owner then needs `_use_owned`."""
        known = self._proposers[proposer] = _Proposer(proposer.rpartition("/")[0])
        if not known.owner:
            self._unowned[proposer] = None
            if len(self._unowned) > PROPOSERS_MAX:
                self._delete(next(iter(self._unowned)))
        return known

    def _use_owned(self, proposer: str, owner: str, more_results: int) -> None:
        """Make a proposer the most recently used one, and delete others above the limits."""
        own = self._owners.get(owner) or self._owners.setdefault(owner, _Group())
        for group in (own, self._owned):
            group.proposers[proposer] = None
            group.proposers.move_to_end(proposer)
            group.results += more_results
        while own.exceeds(1):
            self._delete(next(iter(own.proposers)))
        while self._owned.exceeds(OWNERS_FULL_MAX):
            self._delete(next(iter(self._owned.proposers)))

    def _delete(self, proposer: str) -> None:
        """Delete a proposer with all its results."""
        known = self._proposers.pop(proposer)
        for sequence in known.results if self._large else ():
            self._large_bytes -= self._large.pop((proposer, sequence), 0)
        if not known.owner:
            del self._unowned[proposer]
            return
        own = self._owners[known.owner]
        for group in (own, self._owned):
            del group.proposers[proposer]
            group.results -= len(known.results)
        if not own.proposers:
            del self._owners[known.owner]

    def _count_large(self, proposer: str, sequence: int, size_bytes: int) -> None:
        """Count a large result, and forget the oldest ones above the limit."""
        self._large[proposer, sequence] = size_bytes
        self._large_bytes += size_bytes
        while self._large_bytes > LARGE_BYTES_MAX:
            (proposer, sequence), size_bytes = self._large.popitem(last=False)
            self._proposers[proposer].results[sequence] = Forgotten()
            self._large_bytes -= size_bytes

    def _delete_below(self, proposer: str, known: _Proposer, low: int) -> None:
        """Delete results that the proposer no longer needs, and the oldest ones above the limit.

        Args:
            proposer: Id of the proposer.
            known: Its results.
            low: Lowest sequence number whose result is still needed.
        """
        if low - 1 > known.floor:
            known.floor = low - 1
            # Results are in order of arrival, so the lowest usually come first. One that arrived
            # out of order is deleted by a later call.
            while known.results and (first := next(iter(known.results))) < low:
                del known.results[first]
                if self._large:
                    self._large_bytes -= self._large.pop((proposer, first), 0)
        while len(known.results) > RESULTS_MAX:
            oldest = min(known.results)
            del known.results[oldest]
            self._large_bytes -= self._large.pop((proposer, oldest), 0)
            known.floor = max(known.floor, oldest)

    def rows(self, encode_result: Callable[[Any], bytes]) -> Iterator[Row]:
        """Return the content in order of last use, for a snapshot. The results are copied at once.

        Args:
            encode_result: Encodes a result, or a `Forgotten`.
        """
        ends = {owner: group.ended_ms for owner, group in self._owners.items()}
        copies = [
            (name, (known := self._proposers[name]).floor, dict(known.results), known.owner)
            for name in (*self._unowned, *self._owned.proposers)
        ]
        return (
            Row(
                name, floor, [(s, encode_result(r)) for s, r in results.items()], ends.get(owner, 0)
            )
            for name, floor, results, owner in copies
        )

    @classmethod
    def from_rows(
        cls, rows: Iterator[Row], decode_result: Callable[[bytes], Any]
    ) -> AppliedRequests:
        """Restore the content from the rows of a snapshot."""
        applied = cls()
        for row in rows:
            known = applied._add(row.proposer)
            known.floor = row.floor
            for sequence, data in row.results:
                known.results[sequence] = decode_result(data)
                if len(data) > SMALL_BYTES_MAX:
                    applied._count_large(row.proposer, sequence, len(data))
            if known.owner:
                applied._use_owned(row.proposer, known.owner, len(known.results))
                applied._owners[known.owner].ended_ms = row.ended_ms
        return applied
