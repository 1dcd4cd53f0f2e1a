"""Checks that consensus makes progress while a fault lasts, as long as a majority can commit."""

from itertools import permutations

from tests.sim.scheduler import Violation
from tests.sim.world import World

#: Time to elect a leader, or to hand over, under any of these faults.
_ADAPT_S = 40.0
#: A reported age may be too low by the delay of a message.
_AGE_SLACK_S = 1.0


class LastingFault:
    """One fault in a cluster that is healthy otherwise, and has three or more voters.

    Attributes:
        victim: The server that the fault strikes; every other time the leader.
        working: The servers that must serve clients.
        limit_s: Time for a write and a read.
    """

    def __init__(self, world: World) -> None:
        self.world = world
        leader = world.leader()
        self.working = sorted(leader.node.configuration.voters())
        self.victim = world.rng.choice((leader.name, world.rng.choice(self.working)))
        self.limit_s = 0.5

    def check(self) -> None:
        """Inject a fault. Writes and reads must succeed under one leader, and ages be true."""
        world = self.world
        fault = world.rng.choice(
            (
                self._slow_disks,
                self._slow_disk,
                self._hung_disk,
                self._distance,
                self._cut_off,
                self._one_way,
                self._cut_path,
            )
        )
        world.note(f"lasting: {fault.__name__.removeprefix('_')}, at {self.victim}")
        world.restart_mean_s = None
        fault()
        world.run_while(lambda: not self._serves(), f"with {fault.__name__[1:]}", _ADAPT_S)
        committed, since = world.invariants.commit_max, world.scheduler.now
        world.run(2.0)
        self._check_ages(committed, world.scheduler.now - since)
        if sum(server.node.leads for server in world.running()) > 1:
            raise Violation("a leader without a majority does not step down")

    def _serves(self) -> bool:
        """Return whether all working servers serve a write and a read twice, in one term."""
        world, told = self.world, self.world.invariants
        term = max(told.leaders)
        for _ in range(2):
            writes = {world.write_next(name, timeout_s=self.limit_s) for name in self.working}
            reads = [world.read(name) for name in self.working]
            end = world.scheduler.now + self.limit_s
            while not (all(reads) and writes <= told.acked.keys()):
                if world.scheduler.now > end:
                    return False
                world.run(0.05)
        return max(told.leaders) == term

    def _check_ages(self, committed: int, ago_s: float) -> None:
        for server in self.world.running():
            status = server.node.status()
            age_s = status.leader_contact_age_s
            if (
                status.applied_index < committed
                and age_s is not None
                and age_s < ago_s - _AGE_SLACK_S
            ):
                raise Violation(f"{server.name} is {ago_s:.1f} s behind, and reports {age_s:.1f} s")

    def _may_lose_victim(self) -> None:
        if self.world.rng.random() < 0.5:
            self.working.remove(self.victim)
            self.world.kill(self.victim)

    def _slow_disks(self) -> None:
        sync_s = self.world.rng.choice((0.5, 0.7, 2.0))
        for server in self.world.running():
            server.disk.stall(sync_s)
        self.limit_s += 6 * sync_s
        self._may_lose_victim()

    def _slow_disk(self) -> None:
        self.working.remove(self.victim)
        self.world.servers[self.victim].disk.stall(self.world.rng.choice((0.7, 2.0)))

    def _hung_disk(self) -> None:
        self.working.remove(self.victim)
        self.world.servers[self.victim].disk.hang()

    def _distance(self) -> None:
        for link in permutations(self.world.servers, 2):
            self.world.network.slow(*link, (0.29, 0.31))
        self.limit_s = 3.0
        self._may_lose_victim()

    def _cut_off(self) -> None:
        self.working.remove(self.victim)
        self.world.network.cut_off(self.victim)

    def _one_way(self) -> None:
        self.working.remove(self.victim)
        is_mute = self.world.rng.random() < 0.5
        for other in self.working:
            self.world.network.block(*((self.victim, other) if is_mute else (other, self.victim)))

    def _cut_path(self) -> None:
        self.working.remove(self.victim)
        for link in permutations((self.victim, self.working.pop())):
            self.world.network.block(*link)
