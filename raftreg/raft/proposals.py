"""Queue of proposals: forms batches, and repeats proposals until their result is known. No I/O.

While a batch is in flight, new proposals wait and form the next batch, unless commits are slow.
Repeating a proposal is safe, because the replicated state detects it (`dedup.py`).
"""

import math
from collections import deque
from collections.abc import Callable
from typing import Any

from raftreg.errors import NotProposed, RaftregError, UnknownOutcome
from raftreg.raft.api import RequestId
from raftreg.raft.entries import BATCH_BYTES_MAX, BATCH_PROPOSALS_MAX, Proposal

Key = tuple[str, int]
#: Takes (result, None) or (None, error).
ProposalDone = Callable[[Any, RaftregError | None], None]

#: A single command of this load may keep a leader from its heartbeats.
HEAVY_LOAD = 0.25
WAITING_MAX = 20_000
WAITING_BYTES_MAX = 128 * 1024 * 1024
#: Abandoned proposals that may stay in the queue, so that it is not searched for each of them.
_ABANDONED_KEPT = 64
#: A batch gets a second more for so many bytes. An early repetition would congest a slow line.
_BYTES_A_SECOND = 128 * 1024
#: The next batch follows after this time, so that a write need not wait for two slow commits.
_OVERLAP_AFTER_S = 0.25
_OVERLAPPING_MAX = 32


class _Batch:
    """Proposals that were passed to the engine together. `remaining`: number without a result."""

    __slots__ = ("expected_at", "remaining")

    def __init__(self, size: int, expected_at: float) -> None:
        self.remaining = size
        self.expected_at = expected_at


class Pending:
    """Proposal whose result a caller waits for.

    Args:
        key: Proposer and sequence number.
        low: See `RequestId`; only used for ids that a client has chosen.
        command: Bytes for `StateMachine.apply`; empty once all callers have given up.
        in_term: Term that this server must lead; None for any leader.
        done: Called with the result or an error.
        load: See `ReplicaAPI.propose`.

    Attributes:
        done: All callbacks: a client may repeat a request while the first one waits.
        batch: Batch in flight; None while the proposal is in the queue.
    """

    __slots__ = ("batch", "command", "done", "in_term", "key", "load", "low", "proposed")

    def __init__(
        self,
        key: Key,
        low: int,
        command: bytes,
        in_term: int | None,
        done: ProposalDone,
        load: float,
    ) -> None:
        self.key = key
        self.low = low
        self.load = load
        self.command = command
        self.in_term = in_term
        self.done: list[ProposalDone] = [done]
        self.batch: _Batch | None = None
        self.proposed = False  #: it was passed to the engine at least once

    def finish(self, result: Any, error: RaftregError | None) -> None:
        """Pass the result or error to all callers that wait."""
        for done in self.done:
            done(result, error)


class ProposalQueue:
    """Proposals of one server.

    `RaftNode` takes batches from it and passes them to the engine.

    Args:
        proposer: Id of this run of the server; must never be used again.
        retry_s: A forwarded batch is repeated when it is this late, in seconds.
        in_flight_max: Number of batches in flight at the same time, while commits are fast.

    Attributes:
        took_heavy: The last batch of `take_batch` has a command of `HEAVY_LOAD` or more.
    """

    def __init__(self, proposer: str, retry_s: float, in_flight_max: int = 1) -> None:
        self._proposer = proposer
        self._retry_s = retry_s
        self._in_flight_max = in_flight_max
        self._sequence = 0
        self._own: dict[int, None] = {}  # sequence numbers without a result, ascending
        self._by_key: dict[Key, Pending] = {}
        self._waiting: deque[Pending] = deque()
        self._waiting_bytes = 0
        self._in_flight: set[_Batch] = set()
        self._overlaps_at = 0.0
        self.took_heavy = False

    def __len__(self) -> int:
        return len(self._by_key)

    def add(
        self,
        command: bytes,
        request_id: RequestId | None,
        in_term: int | None,
        done: ProposalDone,
        load: float = 0.0,
    ) -> Key:
        """Queue a proposal and return its key for `abandon`.

        Raises:
            NotProposed: Too many proposals wait.
        """
        if len(self._by_key) >= WAITING_MAX or self._waiting_bytes >= WAITING_BYTES_MAX:
            raise NotProposed("too many writes are waiting; nothing was proposed: try again later")
        if request_id is None:
            self._sequence += 1
            self._own[self._sequence] = None
            key, low = (self._proposer, self._sequence), 0
        else:
            key, low = (request_id.proposer, request_id.sequence), request_id.low
            known = self._by_key.get(key)
            if known is not None:
                known.done.append(done)
                return key
        pending = Pending(key, low, command, in_term, done, load)
        self._by_key[key] = pending
        self._waiting.append(pending)
        self._waiting_bytes += len(command)
        return key

    @property
    def waiting_bytes(self) -> int:
        """Size of the commands that are not part of a batch yet."""
        return self._waiting_bytes

    def ready(self, now: float) -> bool:
        """True if a batch can be formed now."""
        if not self._waiting:
            return False
        most = _OVERLAPPING_MAX if now >= self._overlaps_at else self._in_flight_max
        return len(self._in_flight) < most

    def take_batch(
        self, now: float, leads_term: int | None, commit_s: float = 0.0
    ) -> list[Proposal]:
        """Move waiting proposals into a new batch in flight; empty if there are none.

        Proposals that are bound to another term fail.

        Args:
            now: Current time in seconds.
            leads_term: Term that this server leads; None if it does not lead.
            commit_s: Time that the commit of a small batch may take.
        """
        batch = _Batch(0, now + commit_s)
        proposals: list[Proposal] = []
        low = next(iter(self._own), 0)
        size, load, self.took_heavy = 0, 0.0, False
        while self._waiting and len(proposals) < BATCH_PROPOSALS_MAX and size < BATCH_BYTES_MAX:
            if proposals and load + self._waiting[0].load > 1:
                break
            pending = self._waiting.popleft()
            self._waiting_bytes -= len(pending.command)
            if self._by_key.get(pending.key) is not pending:
                continue  # abandoned while it waited
            if pending.in_term is not None and pending.in_term != leads_term:
                self._finish(pending, None, NotProposed("this server no longer leads that term"))
                continue
            own = pending.key[0] == self._proposer
            proposals.append(Proposal(*pending.key, low if own else pending.low, pending.command))
            size += len(pending.command)
            load += pending.load
            if pending.load >= HEAVY_LOAD:
                self.took_heavy = True
            pending.batch, pending.proposed = batch, True
        batch.remaining = len(proposals)
        transfer_s = size // _BYTES_A_SECOND
        batch.expected_at += transfer_s
        self._overlaps_at = now + transfer_s + _OVERLAP_AFTER_S
        if proposals:
            self._in_flight.add(batch)
        return proposals

    def applied(self, proposer: str, sequence: int) -> Pending | None:
        """Remove a proposal that was applied; return it if a caller of this server waits for it.

        None for the proposals of other servers, and for abandoned ones.
        """
        pending = self._by_key.get((proposer, sequence))
        if pending is not None:
            self._forget(pending)
        return pending

    def abandon(self, key: Key, done: ProposalDone) -> bool:
        """Remove a caller that gave up, and the proposal if nobody else waits for its result.

        Returns:
            True if the proposal may still commit, or if it was removed already.
        """
        pending = self._by_key.get(key)
        if pending is None or done not in pending.done:
            return True
        pending.done.remove(done)
        if pending.done:
            return True
        self._forget(pending)
        if pending.batch is None:
            self._drop_queued(pending)
        return pending.proposed

    def _drop_queued(self, abandoned: Pending) -> None:
        """Free the memory of an abandoned proposal: without a leader the queue is never emptied."""
        self._waiting_bytes -= len(abandoned.command)
        abandoned.command = b""
        if len(self._waiting) > 2 * len(self._by_key) + _ABANDONED_KEPT:
            self._waiting = deque(p for p in self._waiting if self._by_key.get(p.key) is p)

    def waits_unproposed(self, key: Key) -> bool:
        """Return True while a proposal waits and was never passed to the engine."""
        pending = self._by_key.get(key)
        return pending is not None and not pending.proposed

    def retry_due(self) -> float:
        """Return the time to repeat the oldest batch; infinite if no batch is in flight."""
        if not self._in_flight:
            return math.inf
        return min(batch.expected_at for batch in self._in_flight) + self._retry_s

    def requeue(self) -> None:
        """Put all proposals in flight back into the queue, in their order.

        Proposals that are bound to a term are not repeated: they fail, since it is unknown whether
        they will commit.
        """
        again = [p for p in self._by_key.values() if p.batch is not None]
        self._in_flight.clear()
        for pending in reversed(again):
            pending.batch = None
            if pending.in_term is not None:
                self._finish(pending, None, UnknownOutcome("leadership was lost; it may commit"))
                continue
            self._waiting.appendleft(pending)
            self._waiting_bytes += len(pending.command)

    def fail_all(self, reason: str) -> None:
        """Fail all proposals because the server stops."""
        for pending in list(self._by_key.values()):
            error: RaftregError = NotProposed(f"{reason}; nothing was proposed")
            if pending.proposed:
                error = UnknownOutcome(f"{reason}; the write may still commit")
            self._finish(pending, None, error)
        self._waiting.clear()
        self._waiting_bytes = 0

    def _finish(self, pending: Pending, result: Any, error: RaftregError | None) -> None:
        """Remove a proposal, and pass its result or error to the callers."""
        self._forget(pending)
        pending.finish(result, error)

    def _forget(self, pending: Pending) -> None:
        """Remove a proposal. A batch without any left makes room for the next one."""
        del self._by_key[pending.key]
        if pending.key[0] == self._proposer:
            self._own.pop(pending.key[1], None)
        batch = pending.batch
        if batch is not None:
            batch.remaining -= 1
            if batch.remaining == 0:
                self._in_flight.discard(batch)
