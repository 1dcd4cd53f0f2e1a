"""Removes the snapshots and log segments from before an erasure, which may hold the erased data.

Each server does this by itself, in rounds. A round covers all erasures before its start:

1. The log starts a new segment.
2. A snapshot is written, and the older ones are removed.
3. The log drops its entries up to the erasure, with their segments.
4. A file records the erasure, so that a server that stops before this step repeats the round.
"""

from collections.abc import Callable, Generator, Iterator
from functools import partial
from typing import Final

from raftreg.raft.snapshots.compaction import Compaction
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.snapshots import SnapshotStore, Worker

IDLE_S: Final = 1.0
STEP_S: Final = 0.25
#: Followers get the entries up to the erasure meanwhile. Afterwards they would need the snapshot.
DELAY_S: Final = 2.0
#: The pause after a round lasts this long, and this many times as long as its snapshot took.
PAUSE_S: Final = 15.0
PAUSE_FACTOR: Final = 10
#: Longest pause, and longest wait for a follower that catches up by an older snapshot.
WAIT_S_MAX: Final = 600.0


class Purge:
    """Runs the rounds; see the module.

    Args:
        journal, store, worker, clock: Those of `compaction`.
        compaction: Knows the newest snapshot, and shortens the log.
        position: Returns `StateMachine.erased_index`, and the applied index of the log.
        start_snapshot: Starts a snapshot, unless one is being written or has just failed.

    Attributes:
        due_s: Time from which `step` should be called.
    """

    def __init__(
        self,
        *,
        journal: DurableJournal,
        store: SnapshotStore,
        worker: Worker,
        clock: Callable[[], float],
        compaction: Compaction,
        position: Callable[[], tuple[int, int]],
        start_snapshot: Callable[[], None],
    ) -> None:
        self._journal, self._store, self._worker, self._clock = journal, store, worker, clock
        self._compaction, self._position = compaction, position
        self._start_snapshot = start_snapshot
        self._steps = self._rounds(store.purged_index())
        self.due_s = 0.0

    def step(self) -> None:
        """Do the next step, if there is one."""
        self.due_s = self._clock() + next(self._steps)

    def _rounds(self, purged_index: int) -> Iterator[float]:
        """Do the steps, and yield the seconds to wait after each."""
        compaction = self._compaction
        while True:
            erased_index, index = self._position()
            if erased_index <= purged_index:
                yield IDLE_S
                continue
            self._journal.roll()
            yield DELAY_S
            yield from self._wait_for_transfers(index)
            began_s = self._clock()
            covered = yield from self._replace_snapshots(index)
            took_s = self._clock() - began_s
            while not compaction.drop_entries(index, covered):
                yield PAUSE_S
                covered = yield from self._replace_snapshots(self._position()[1])
            while self._journal.is_removing:
                yield STEP_S
            yield from self._in_worker(partial(self._store.note_purged, erased_index))
            purged_index = erased_index
            yield min(max(PAUSE_S, PAUSE_FACTOR * took_s), WAIT_S_MAX)

    def _wait_for_transfers(self, index: int) -> Iterator[float]:
        transfers, until_s = self._compaction.transfers, self._clock() + WAIT_S_MAX
        while min(transfers.recent_indexes(), default=index) < index and self._clock() < until_s:
            yield STEP_S

    def _replace_snapshots(self, index: int) -> Generator[float, None, int]:
        """Remove all snapshots but one that covers an index. Return the index of that one."""
        compaction = self._compaction
        while (newest := compaction.newest) is None or newest.index < index:
            self._start_snapshot()
            yield STEP_S
        while not compaction.transfers.abandon_before(newest):
            yield STEP_S
        yield from self._in_worker(partial(self._store.remove_before, newest))
        return newest.index

    def _in_worker(self, job: Callable[[], None]) -> Iterator[float]:
        """Run a job until it succeeds. The worker logs its errors."""
        results: list[BaseException | None] = []
        while True:
            self._worker.run(job, results.append)
            while not results:
                yield STEP_S
            if results.pop() is None:
                return
            yield PAUSE_S
