"""What the log replicates: the state machine, the applied requests and the cluster time. No I/O."""

from collections.abc import Callable, Iterable
from typing import Any

import msgspec

from raftreg.raft.api import StateMachine
from raftreg.raft.cluster_clock import ClusterClock
from raftreg.raft.dedup import SWEEP_EVERY_MS, AppliedRequests, Row
from raftreg.raft.entries import decode_batch
from raftreg.raft.metrics import NodeMetrics
from raftreg.raft.proposals import Pending, ProposalQueue
from raftreg.raft.snapshots.chunks import LoadedSnapshot


class ReplicatedState:
    """The state that is equal on all servers at one applied index.

    Args:
        machine: The state machine, still empty.
        time: Follows the stamps of the entries.
        proposals: The proposals of this server, whose callers wait for results.
        metrics: Counts proposals and bad entries.
    """

    def __init__(
        self,
        machine: StateMachine,
        time: ClusterClock,
        proposals: ProposalQueue,
        metrics: NodeMetrics,
    ) -> None:
        self._machine = machine
        self._time = time
        self._proposals = proposals
        self._metrics = metrics
        self._requests = AppliedRequests()
        #: The kept results have no data from before this erasure.
        self._erased_index = 0

    def capture(self) -> tuple[int, Iterable[Row], Iterable[bytes]]:
        """Copy cluster time, applied requests and machine for a snapshot."""
        if self._erased_index != self._machine.erased_index:
            self._erased_index = self._machine.erased_index
            self._requests.forget(self._machine.has_data)
        rows = self._requests.rows(self._machine.encode_result)
        return self._time.stamp_ms, rows, self._machine.snapshot()

    def restore(self, loaded: LoadedSnapshot) -> None:
        """Replace the state by that of a snapshot."""
        self._time.applied(loaded.header.time_ms)
        self._requests = loaded.read_requests(self._machine.decode_result)
        self._machine.restore(loaded.machine_chunks())

    def apply_batch(
        self, index: int, entry: bytes, between: Callable[[], None] | None = None
    ) -> int:
        """Apply the proposals of a batch, without those that were applied before.

        Callers get their results after watchers were notified. Return the number of proposals.
        `between` is called after each command, and must not read the state.
        """
        try:
            batch = decode_batch(entry)
        except msgspec.DecodeError:
            # Every server has the same bytes, so every server skips them.
            self._metrics.bad_entries_total += 1
            return 0
        if batch.time_ms // SWEEP_EVERY_MS > self._time.stamp_ms // SWEEP_EVERY_MS:
            self._requests.sweep(batch.time_ms, self._machine.has_ended)
        self._time.applied(batch.time_ms)
        requests, machine, time_ms = self._requests, self._machine, self._time.stamp_ms
        resolved: list[tuple[Pending, Any]] = []
        for proposal in batch.proposals:
            proposer, sequence = proposal.proposer, proposal.sequence
            known, result = requests.seen(proposer, sequence)
            if not known:
                result = machine.apply(proposal.command, time_ms)
                requests.record(
                    proposer, sequence, proposal.low, result, machine.result_bytes(result)
                )
                if between is not None:
                    between()
            pending = self._proposals.applied(proposer, sequence)
            if pending is not None:
                resolved.append((pending, result))
        self._metrics.proposals_applied_total += len(batch.proposals)
        machine.entry_applied(index)
        for pending, result in resolved:
            pending.finish(result, None)
        return len(batch.proposals)
