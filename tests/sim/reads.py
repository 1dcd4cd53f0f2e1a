"""Rules of linearizable reads, checked at each read whether or not its result is stale."""

import math
from collections import Counter, defaultdict
from typing import TYPE_CHECKING

from raftreg.raft.node import RaftNode
from raftreg.raft.reads.read_index import ReadDone
from tests.sim.states import Rare

if TYPE_CHECKING:
    from tests.sim.world import World


class ReadRules:
    """A read includes all earlier commits, and a majority confirms its leader after it began."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._echoed_at: defaultdict[int, dict[str, float]] = defaultdict(dict)  # by term, voter
        self.waiting: Counter[RaftNode] = Counter()  # reads without an answer
        self._confirmed_at = -math.inf

    def watch(self, node: RaftNode) -> None:
        """Check all reads of a node."""
        world, real = self._world, node.read

        def read(done: ReadDone) -> None:
            began, committed = world.scheduler.now, world.invariants.commit_max
            if node.leads and node._engine.term < max(world.invariants.leaders, default=0):
                world.reached(Rare.TWO_LEADERS)

            def checked(index: int | None) -> None:
                self.waiting[node] -= 1
                if index is not None:
                    self._answered(node, index, began, committed)
                done(index)

            real(checked)
            self.waiting[node] += 1

        node.read = read

    def echoed(self, voter: str, leader: str, term: int) -> None:
        """Record an echo. It counts if its sender is in that term, and has a vote."""
        servers = self._world.servers
        if servers[voter].journal.getCurrentTerm() != term:
            self._world.scheduler.violate(f"{voter} confirmed a read of another term, {term}")
        times = self._echoed_at[term]
        times[voter] = times[leader] = self._world.scheduler.now
        self.count_echoes(leader, term)

    def count_echoes(self, leader: str, term: int) -> None:
        """Find the last time with a majority of echoes. A voter may be newer than its echo."""
        node, times = self._world.servers[leader].node, self._echoed_at[term]
        if node is not None and (voters := node.configuration.voters()):
            newest = sorted((times.get(name, -math.inf) for name in voters), reverse=True)
            self._confirmed_at = max(self._confirmed_at, newest[len(voters) // 2])

    def _answered(self, node: RaftNode, index: int, began: float, committed: int) -> None:
        name, applied, world = node.server.id, node._engine.applied_index, self._world
        if not committed <= index <= applied:
            world.scheduler.violate(
                f"stale read at {name}: index {index}, applied {applied}, committed {committed}"
            )
        self.check_confirmed(f"a read at {name}", began)

    def check_confirmed(self, what: str, began: float) -> None:
        """Check that a majority has confirmed a leader since a time."""
        if self._confirmed_at < began and not self._world.invariants.had_sole_voter:
            self._world.scheduler.violate(
                f"no majority has confirmed the leader since {what} began"
            )
