"""Random faults and load from a seed, then recovery and the final checks."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random

import msgspec

from raftreg.errors import RaftregError
from raftreg.raft.api import RequestId, Role
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.engine import Peer
from raftreg.raft.errors import StorageError
from raftreg.raft.node import Timing
from tests.sim.progress import LastingFault
from tests.sim.scheduler import Script, Violation, play, until
from tests.sim.server import SimServer
from tests.sim.states import Rare
from tests.sim.tuning import CONSENSUS, limits_of, tuned
from tests.sim.world import World, server_of

TRACE_LINES_MAX = 60


class Outcome(msgspec.Struct, frozen=True):
    """Summary of a run.

    Attributes:
        writes, acked: Writes of clients before the recovery, and the number of acknowledged ones.
        reads: Reads answered.
        terms: Highest term that had a leader.
        snapshots: Snapshots installed from a leader.
    """

    seed: int
    digest: str
    writes: int
    acked: int
    reads: int
    terms: int
    snapshots: int
    wiped: int
    reached: Counter[Rare]


class Schedule:
    """Injects faults into a `World`.

    Args:
        world: The cluster.
        load: Client operations per simulated second.
        fault_every_s: Mean time between faults.
    """

    def __init__(self, world: World, load: float = 60.0, fault_every_s: float = 0.5) -> None:
        self.world = world
        self.rng = world.rng
        self.load = load
        self.fault_every_s = fault_every_s
        self.quiet_until = self._idle_until = 0.0
        self.is_running = False
        self._requests = 0
        # In every third run nobody restarts what is down until a fault of that name does.
        world.restart_mean_s = None if world.seed % 3 == 1 else 1.0
        self.faults: list[Callable[[], Script | None]] = [
            self._cut_pair,
            self._cut_one_way,
            self._cut_off_leader,
            self._reset_connections,
            self._slow_links,
            self._slow_answers,
            self._kill_leader,
            self._kill,
            self._kill_all,
            self._power_off,
            self._power_off_all,
            self._slow_disk,
            self._sync_error,
            self._pause,
            self._pause_leader,
            self._burst,
            self._long_outage,
            self._hand_over,
            self._change_membership,
            self._change_membership,
            self._wipe,
            self._split_off_leader,
            self._hung_disk,
            self._full_disk,
            self._crash_in_write,
            self._damage,
            self._needless_snapshot,
            self._lead_after_install,
            self._lead_after_install,
        ]
        # A run with few kinds of faults gets deeper into their states than one with all kinds.
        self.faults = self.rng.sample(self.faults, self.rng.choice((4, 8, len(self.faults))))
        self.faults += [self._heal, self._heal, self._restart_all] * (1 + len(self.faults) // 12)
        self._strike_share = self.rng.choice((0.0, 0.15, 0.4))
        world.reached.on_state = self._on_state

    def run(self, seconds: float) -> None:
        """Run faults and load for some simulated seconds."""
        world, rng = self.world, self.rng
        self.is_running = True
        end = world.scheduler.now + seconds
        next_fault = world.scheduler.now + rng.expovariate(1 / self.fault_every_s)
        while world.scheduler.now < end:
            world.run(rng.expovariate(self.load))
            if world.scheduler.now >= self._idle_until:
                self._client()
            if world.scheduler.now >= max(next_fault, self.quiet_until):
                next_fault = world.scheduler.now + rng.expovariate(1 / self.fault_every_s)
                fault = rng.choice(self.faults)
                world.note(fault.__name__.removeprefix("_"))
                play(world.scheduler, fault() or iter(()), lambda: self.is_running)
        self.is_running = False

    def _client(self) -> None:
        world, name, draw = self.world, self._any(), self.rng.random()
        if draw < 0.4:
            for delay_s in (0.0, *self.rng.choice(((), (0.002, 0.005)))):  # also within a round
                world.scheduler.call_later(
                    delay_s, lambda: name in world.servers and world.read(name)
                )
        elif draw < 0.5:
            world.write_next(name, in_term=world.servers[name].term_seen)
        elif draw < 0.6:
            self._write_twice(name)
        else:
            world.write_next(name, self.rng.choice((1, 1, 10, 300)))

    def _write_twice(self, name: str) -> None:
        """Write with a request id, and retry at any server."""
        self._requests += 1
        client, number = divmod(self._requests, 4)
        request_id = RequestId(f"owner/client{client}", number + 1, low=1)
        command = self.world.write_next(name, request_id=request_id)
        retry = partial(self.world.write, self._any(), command, request_id=request_id)
        self.world.scheduler.call_later(self.rng.choice((0.0, 0.1, 1.5)), retry)

    # --- strikes in rare states

    def _on_state(self, state: Rare, name: str) -> None:
        if name:
            play(self.world.scheduler, self._strike(state, name), lambda: self.is_running)

    def _strike(self, state: Rare, name: str) -> Script:
        """Use a server right after it has reached a state, and perhaps inject a fault there."""
        world, rng = self.world, self.rng
        yield rng.choice((0.0002, 0.003, 0.01))
        if name not in world.servers:
            return
        world.read(name)
        if rng.random() < self._strike_share:
            self._change_at(name)
        if rng.random() < self._strike_share:
            world.note(f"strike at {name}: {state.value}")
            pause = world.servers[name].pause
            strikes = (world.power_off, world.network.cut_off, self._transfer, lambda _: pause(1.0))
            rng.choice(strikes)(name)
            world.start(name)
            yield 1.2
            self._heal()

    # --- the end

    def begin(self) -> None:
        """Wait until the cluster has started."""
        self.world.run_while(lambda: self.world.leader() is None, "the first election")
        self._write_acked()

    def heal_and_check(self) -> None:
        """End all faults, then check that every server has all acknowledged writes and works."""
        world = self.world
        world.note("healed")
        world.network.stale_share = 0.0
        for server in world.servers.values():
            server.disk.heal()
        self._restart_all()
        self._heal()
        world.run_while(lambda: world.leader() is None, "election after healing")
        self._remove_the_gone()
        last = self._write_acked()
        world.run_while(lambda: not all(map(self._caught_up, self._members())), "catching up")
        names = self._members()
        for command in world.invariants.acked:
            for name in names:
                if command not in world.servers[name].machine.commands:
                    raise Violation(f"acknowledged {command!r} is lost on {name}")
        answers = [world.read(name) for name in names]
        world.run_while(lambda: not all(answers), f"reads after {last!r}")
        waiting, nodes = (
            world.invariants.reads.waiting,
            [world.servers[name].node for name in names],
        )
        world.run_while(lambda: any(waiting[node] for node in nodes), "reads from before")

    def _write_acked(self) -> bytes:
        last = self.world.write_next(self._members()[0], timeout_s=30.0)
        acked = self.world.invariants.acked
        self.world.run_while(lambda: last not in acked, "a write after healing")
        return last

    def _members(self) -> list[str]:
        """Return the members as the current leader sees them; all servers if there is no leader."""
        leader = self.world.leader()
        if leader is None or leader.node is None:
            return sorted(self.world.servers)
        known = (server.id for server in leader.node.configuration.servers)
        return [name for name in known if name in self.world.servers]

    def _remove_the_gone(self) -> None:
        """Remove the wiped servers from the cluster, one after the other."""

        def remains() -> bool:
            leader = self.world.leader()
            if leader is None or leader.node is None:
                return True
            now = leader.node.configuration
            gone = sorted(set(self.world.gone) & {server.id for server in now.servers})
            if gone:
                self._append(leader, now.without(gone[0]))
            return bool(gone) or not leader.node.configuration_tracker.committed

        self.world.run_while(remains, "removing wiped servers")

    def _caught_up(self, name: str) -> bool:
        known = len(self.world.invariants.history)
        return len(self.world.servers[name].machine.commands) >= known

    def check_returning_server(self) -> None:
        """Check that a server that returns after an isolation does not depose a healthy leader."""
        world = self.world
        self._steady()
        leader = world.leader()
        assert leader is not None
        assert leader.node is not None
        term = leader.term_seen
        followers = sorted(leader.node.configuration.voters() - {leader.name})
        if len(followers) < 2:
            return
        world.note(f"{followers[0]} is cut off and comes back")
        world.network.cut_off(followers[0])
        world.run(2.5)
        world.network.unblock_all()
        world.run(1.5)
        if leader.term_seen != term or not leader.node.leads:
            raise Violation(
                f"{followers[0]} came back and deposed {leader.name}, the healthy leader of {term}"
            )

    def check_progress(self) -> None:
        """Check that the cluster works while a fault lasts."""
        self._steady()
        if len(self.world.leader().node.configuration.voters()) >= 3:
            LastingFault(self.world).check()

    def _steady(self) -> None:
        """Wait until a leader has led for longer than any election takes."""
        seen: list[int] = []

        def unsteady() -> bool:
            leader = self.world.leader()
            seen.append(leader.term_seen if leader is not None else -1)
            return len(set(seen[-100:])) > 1 or len(seen) < 100 or seen[-1] < 0

        self.world.run_while(unsteady, "steady leadership")

    # --- faults: the network

    def _any(self) -> str:
        return self.rng.choice(sorted(self.world.servers))

    def _pair(self) -> tuple[str, str]:
        a, b = self.rng.sample(sorted(self.world.servers), 2)
        return a, b

    def _cut_pair(self) -> None:
        a, b = self._pair()
        self.world.network.block(a, b)
        self.world.network.block(b, a)

    def _cut_one_way(self) -> None:
        self.world.network.block(*self._pair())

    def _cut_off_leader(self) -> None:
        leader = self.world.leader()
        if leader is not None:
            self.world.network.cut_off(leader.name)

    def _reset_connections(self) -> None:
        for _ in range(self.rng.choice((1, 3, 10))):
            self.world.network.reset(*self._pair())

    def _slow_links(self) -> None:
        """Slow all links: elections collide, and responses arrive after their timeout."""
        longest_s = self.rng.choice((0.1, 0.4))
        for source in sorted(self.world.servers):
            for target in sorted(self.world.servers):
                self.world.network.slow(source, target, (0.01, longest_s))

    def _slow_answers(self) -> None:
        """Slow all messages to the leader, so that it may have been deposed when they arrive."""
        leader = self.world.leader()
        others = sorted(self.world.servers)
        for source in self.rng.sample(others, min(2, len(others))):
            if leader is not None and source != leader.name:
                self.world.network.slow(source, leader.name, (0.5, 3.0))

    def _split_off_leader(self) -> None:
        """Leave the leader one other server, which may have no vote."""
        if (leader := self.world.leader()) is not None:
            side = {leader.name, self._any()}
            for inside in sorted(side):
                for outside in sorted(self.world.servers.keys() - side):
                    self.world.network.block(inside, outside)
                    self.world.network.block(outside, inside)

    def _heal(self) -> None:
        self.world.network.unblock_all()

    # --- faults: processes and hosts

    def _kill(self) -> None:
        self.world.kill(self._any())

    def _kill_leader(self) -> None:
        if (leader := self.world.leader()) is not None:
            self.world.kill(leader.name)

    def _power_off(self) -> None:
        self.world.power_off(self._any())

    def _kill_all(self) -> None:
        for name in sorted(self.world.servers):
            self.world.kill(name)

    def _power_off_all(self) -> None:
        for name in sorted(self.world.servers):
            self.world.power_off(name)

    def _restart_all(self) -> None:
        for name in sorted(self.world.servers):
            self.world.start(name)

    def _pause(self) -> None:
        self.world.servers[self._any()].pause(self.rng.choice((0.1, 0.6, 2.0)))

    def _pause_leader(self) -> None:
        leader = self.world.leader()
        if leader is not None:
            leader.pause(self.rng.choice((0.5, 1.5, 3.0)))

    def _long_outage(self) -> Script:
        """Stop one server until it needs a snapshot."""
        self._heal()
        self._restart_all()
        name = self._any()
        self.world.power_off(name)
        self.quiet_until = self.world.scheduler.now + 2.0
        yield 2.0
        self.world.start(name)

    def _lead_after_install(self) -> Script:
        """Let a server lead right after an install, while another log ends near that snapshot."""
        world = self.world
        self._heal()
        self._restart_all()
        leader = world.leader()
        voters = leader.node.configuration.voters() if leader else ()
        others = [each for each in world.running() if each.name in voters and each is not leader]
        if len(others) < 4:
            return
        (far, near), snapshots = self.rng.sample(others, 2), leader.node._compaction
        self.quiet_until = self._idle_until = world.scheduler.now + 2.5
        world.network.cut_off(far.name)
        yield from self._write_up_to(leader, leader.journal.last_index + 10)
        index = max(snapshots.last_index, 1) + snapshots._limits.entries_max
        yield from self._write_up_to(leader, index - self.rng.choice((0, 1, 1, 1, 2)))
        world.network.cut_off(near.name)
        yield from self._write_up_to(leader, index)
        for other in sorted(world.servers.keys() - {near.name}):
            world.network.unblock(far.name, other)
        yield from until(lambda: self._transfer(far.name), 0.5)
        yield from until(lambda: world.leader() is far, 0.5)
        self._heal()

    def _needless_snapshot(self) -> Script:
        """Send the snapshot to a follower that has its entries, as after a late reset."""
        follower = self.world.servers[self._any()]
        follower.disk.stall(self.rng.choice((0.0, 0.5)))
        for _ in range(3):
            yield 0.3
            if (leader := self.world.leader()) is not None:
                positions = leader.node._engine._SyncObj__raftNextIndex
                if Peer(follower.name) in positions:
                    positions[Peer(follower.name)] = 2
        follower.disk.stall(0.0)

    def _write_up_to(self, leader: SimServer, index: int) -> Script:
        """Append entries one by one, and give a snapshot the time to be written."""
        for _ in range(index - leader.journal.last_index):
            self.world.write_next(leader.name)
            yield 0.02
        yield 0.2

    # --- faults: disks

    def _slow_disk(self) -> None:
        self.world.servers[self._any()].disk.stall(self.rng.choice((0.0, 0.05, 0.3)))

    def _sync_error(self) -> None:
        server = self.world.servers[self._any()]
        if server.node is not None:
            server.disk.fail_next_sync()

    def _hung_disk(self) -> Script:
        disk = self.world.servers[self._any()].disk
        disk.hang()
        yield self.rng.choice((0.3, 1.0, 4.0))
        disk.heal()

    def _full_disk(self) -> None:
        server = self.world.servers[self._any()]
        if server.node is not None:
            server.disk.capacity_bytes -= server.disk.free_bytes() - self.rng.randrange(4000)

    def _crash_in_write(self) -> None:
        server = self.world.servers[self._any()]
        if server.node is not None:
            server.disk.crash_after(self.rng.randint(1, 30))

    def _damage(self) -> None:
        """Change a byte of a file. The server must lose nothing, or refuse to start."""
        world, name = self.world, self._any()
        disk = world.servers[name].disk
        files = [file for file in disk.list() if disk.size(file)]
        if files and world.servers[name].node is not None and self._can_spare(name):
            world.kill(name)
            file = self.rng.choice(files)
            disk.flip(file, self.rng.randrange(disk.size(file)))
            try:
                world.start(name)
            except StorageError:
                world.reached(Rare.DAMAGE_REFUSED)
                world.wipe(name)

    def _wipe(self) -> None:
        """Delete a disk if the cluster can do without it."""
        if self._can_spare(name := self._any()):
            self.world.note(f"{name} is wiped; {self.world.wipe(name)} takes its place")

    def _can_spare(self, name: str) -> bool:
        lost = set(self.world.gone) | {name}
        known = [each for each in self.world.configurations() if each.voters()]
        return all(len(each.voters() - lost) >= each.majority() for each in known)

    # --- load and administration

    def _burst(self) -> None:
        name = self._any()
        for _ in range(self.rng.choice((20, 100))):
            self.world.write_next(name, self.rng.choice((1, 50)))

    def _transfer(self, name: str = "") -> bool:
        """Ask a voter to take over; return whether it had caught up."""
        leader, name = self.world.leader(), name or self._any()
        if leader is None or name not in leader.node.configuration.voters() - {leader.name}:
            return False
        leader.poke()
        return leader.node.transfer_to(name)

    def _hand_over(self) -> None:
        self._transfer()

    def _change_membership(self) -> None:
        if (leader := self.world.leader()) is not None:
            self._change_at(leader.name)

    def _change_at(self, name: str) -> None:
        """Ask a leader for a change during a read, after two changes that it must refuse."""
        server = self.world.servers[name]
        if server.node is not None and server.node._engine.role is Role.LEADER:
            now = server.node.configuration
            self.world.read(name)
            self._append(server, now.with_server(server_of("x")).with_server(server_of("y")))
            self._append(server, now.with_server(server_of(name, voter=False)))
            self._append(server, self._next_configuration(now, name))

    def _append(self, leader: SimServer, after: Configuration) -> None:
        node, index, term = leader.node, leader.journal.last_index + 1, leader.term_seen

        def done(error: RaftregError | None) -> None:
            holds = node._engine.commit_index >= index and leader.journal.term_at(index) == term
            if error is None and not holds:
                raise Violation(f"{leader.name} confirmed the uncommitted configuration {index}")

        try:
            node.change_configuration(after, done)
        except RaftregError:
            return
        leader.configuration_seen = after  # a paused leader does not tick, but `_can_spare` asks
        leader.poke()

    def _next_configuration(self, now: Configuration, leader: str) -> Configuration:
        gone = sorted(set(self.world.gone) & {server.id for server in now.servers})
        if gone and self.rng.random() < 0.7:
            return now.without(gone[0])
        name = self.rng.choice(sorted(set(self.world.servers) - {leader}))
        known = now.get(name)
        if known is None or not known.voter:
            return now.with_server(server_of(name, voter=known is not None))
        after = now.without(name)
        alive = after.voters() - set(self.world.gone)
        return after if len(alive) >= max(after.majority(), 2) else now


def run_seed(seed: int, seconds: float = 10.0) -> Outcome:
    """Run a seed: 3 to 5 servers, sometimes spare ones, faults, recovery, final checks.

    Raises:
        Violation: Its text has the seed, the trace and the state of all servers.
    """
    with tuned(seed, CONSENSUS):
        return _run(_schedule_of(seed), seconds)


def _schedule_of(seed: int) -> Schedule:
    rng = Random(f"{seed}/plan")
    timing = Timing(fallback_s=rng.choice((0.6, 0.6, 1.5)), retry_s=rng.choice((0.05, 0.5, 0.5)))
    size, spares = rng.choice((3, 3, 3, 4, 5, 5)), rng.choice((0, 1, 1))
    world = World(seed, size, spares, timing, limits_of(seed, (6, 15, 15, 60)))
    world.network.stale_share = rng.choice((0.0, 0.1, 0.5))
    world.network.is_silent = rng.random() < 0.5
    return Schedule(world, rng.choice((8.0, 25.0, 40.0)), rng.choice((0.3, 0.6)))


def _run(schedule: Schedule, seconds: float) -> Outcome:
    world, seed = schedule.world, schedule.world.seed
    try:
        if seed % 5:
            schedule.begin()
        schedule.run(seconds)
        writes, acked = world.writes, len(world.invariants.acked)
        schedule.heal_and_check()
        if seed % 8 == 0:
            schedule.check_returning_server()
        elif seed % 2 == 0:
            schedule.check_progress()
    except Exception as fault:
        raise Violation(_report(world, fault)) from fault
    running = [server.node for server in world.servers.values() if server.node is not None]
    return Outcome(
        seed=seed,
        digest=world.digest(),
        writes=writes,
        acked=acked,
        reads=world.invariants.reads_done,
        terms=max(world.invariants.leaders),
        snapshots=sum(node.metrics.snapshots_installed_total for node in running),
        wiped=len(world.gone),
        reached=world.reached.counts,
    )


def _report(world: World, fault: Exception) -> str:
    what = str(fault) if isinstance(fault, Violation) else repr(fault)
    lines = [
        f"seed {world.seed} at {world.scheduler.now - world.began:.4f} s: {what}",
        f"replay: make sim SEED={world.seed}",
        "trace:",
        *world.notes[-TRACE_LINES_MAX:],
        "servers:",
        *world.state(),
    ]
    return "\n  ".join(lines)
