"""Simulated server: a real node, with a disk that survives its crashes."""

import random
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any

import msgspec

from raftreg.raft.api import Server
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.errors import CorruptSnapshot, DiskFailure
from raftreg.raft.node import RaftNode
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg.raft.storage.disk import Space
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.snapshots import SnapshotStore
from raftreg.raft.ticks import Tick, tick_after
from tests.sim.network import Port
from tests.sim.sim_disk import SimDisk, SimulatedCrash
from tests.sim.states import Rare

if TYPE_CHECKING:
    from tests.sim.world import World

LIMITS = CompactionLimits(
    entries_max=40,
    log_bytes_max=1 << 20,
    trailing_entries=6,
    part_bytes=512,
    window_bytes=4096,
    retry_s=1.0,
)


class ListMachine:
    """State machine that keeps every command, so that order and repetitions are visible."""

    oldest_level = newest_level = 0
    size_bytes = erased_index = 0

    def __init__(self, world: World, name: str) -> None:
        self._world = world
        self._name = name
        self.commands: list[bytes] = []
        self.time_ms = 0

    def apply(self, command: bytes, time_ms: int) -> int:
        """Append the command and return its position."""
        self._world.invariants.stamped(self._name, self.time_ms, time_ms)
        self.time_ms = time_ms
        self.commands.append(command)
        self._world.invariants.applied(self._name, len(self.commands) - 1, command)
        return len(self.commands)

    def summary(self) -> object:
        """Return a value that is equal on all servers at one applied index."""
        return len(self.commands), self.time_ms

    def raise_level(self, level: int) -> None:
        """Do nothing: there is only one level."""

    def entry_applied(self, raft_index: int) -> None:
        """Do nothing: there are no watchers."""

    def snapshot(self) -> Iterator[bytes]:
        """Return chunks of ten commands."""
        copy, time_ms = list(self.commands), self.time_ms
        return (
            msgspec.msgpack.encode((time_ms, copy[at : at + 10]))
            for at in range(0, max(len(copy), 1), 10)
        )

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the list; check that the other servers applied the same commands."""
        self.commands = []
        for chunk in chunks:
            self.time_ms, part = msgspec.msgpack.decode(chunk, type=tuple[int, list[bytes]])
            for command in part:
                self.commands.append(command)
                self._world.invariants.applied(self._name, len(self.commands) - 1, command)

    def has_ended(self, owner: str) -> bool:
        """Owners of request ids last."""
        return False

    def has_data(self, result: int) -> bool:
        """No erasure names a number."""
        return False

    def result_bytes(self, result: int) -> int:
        """See `StateMachine.result_bytes`."""
        return 9

    def encode_result(self, result: int) -> bytes:
        """Encode a position."""
        return msgspec.msgpack.encode(result)

    def decode_result(self, data: bytes) -> int:
        """See `encode_result`."""
        return msgspec.msgpack.decode(data, type=int)


class SimJournal(DurableJournal):
    """Real journal that reports its changes to the invariants, once `watch` was called."""

    def watch(self, world: World, name: str) -> None:
        """Check what was read from the disk, and all changes from now on."""
        self._world, self._name = world, name
        vote = (self.getCurrentTerm(), self.getVotedForNodeId())
        self._vote_lsns = {vote: 0}
        world.invariants.recovered(name, *vote)

    def add(self, command: bytes, idx: int, term: int) -> None:
        """See `DurableJournal.add`."""
        if len(self) and idx <= self.last_index:
            self._world.invariants.replacing(self._name, idx, term)
        super().add(command, idx, term)
        prev_term = self.term_at(idx - 1)
        if prev_term is not None:
            self._world.invariants.appended(self._name, idx, term, prev_term, bytes(command))

    def reset_to(self, prev_index: int, prev_term: int, index: int, term: int) -> None:
        """See `DurableJournal.reset_to`."""
        if self.last_index > index and self.term_at(index) in {term, None}:
            self._world.scheduler.violate(f"{self._name} drops the entries after snapshot {index}")
        self._world.invariants.replacing(self._name, index, term)
        super().reset_to(prev_index, prev_term, index, term)
        self._world.reached(Rare.INSTALLED, self._name)

    def setCurrentTerm(self, term: int, voted_for: str | None) -> None:  # noqa: N802
        """See `DurableJournal.setCurrentTerm`."""
        super().setCurrentTerm(term, voted_for)
        self._vote_lsns.setdefault((term, voted_for), self.lsn)

    def has_stored_vote(self, term: int, candidate: str) -> bool:
        """Return whether the record of a vote is synced."""
        return self._vote_lsns.get((term, candidate), float("inf")) <= self.durable_lsn


class SimWorker:
    """Thread beside a server; its jobs take simulated time, and wait for a stalled disk."""

    def __init__(self, server: SimServer) -> None:
        self._server = server
        self._incarnation = server.incarnation

    def run(self, job: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """See `Worker.run`."""
        server = self._server

        def later() -> None:
            if not server.runs(self._incarnation):
                return
            if server.disk._hung:
                server.later(0.1, later)
                return
            fault: BaseException | None = None
            try:
                job()
            except (OSError, CorruptSnapshot) as error:  # a late part spoils the next snapshot
                fault = error
            done(fault)
            server.poke()

        server.later(server.world.rng.uniform(0.001, 0.2) + server.disk._stall_s, later)

    def pause(self) -> None:
        """Do nothing: simulated threads do not compete."""


class SimServer:
    """Simulated server.

    Args:
        world: The simulated cluster.
        name: Name and id of the server.
        base: First configuration; None if the server waits to be added.

    Attributes:
        node: The node while it runs, else None.
        journal: The log of the current or last process.
        incarnation: Number of the process.
    """

    def __init__(self, world: World, name: str, base: Configuration | None) -> None:
        self.world = world
        self.name = name
        self.base = base
        self.disk = SimDisk(random.Random(world.rng.getrandbits(64)), self.later)
        self.node: RaftNode | None = None
        self.journal: SimJournal
        self.machine = ListMachine(world, name)
        self.incarnation = 0
        self.term_seen = 0
        self.commit_seen = 0
        self.configuration_seen = base or Configuration()
        self._paused = False
        self._backlog: list[Callable[[], None]] = []
        self._clock_offset_s = 0.0
        self._clock_rate = 1.0
        self._tick_at = float("inf")
        self._version = 0

    # --- life

    def start(self) -> None:
        """Open the log and run the node."""
        self.incarnation += 1
        incarnation, rng = self.incarnation, self.world.rng
        # Monotonic clocks begin anywhere at every start, and none runs exactly right.
        self._clock_offset_s = rng.uniform(-50.0, 1000.0)
        self._clock_rate = rng.uniform(0.97, 1.03)
        self.term_seen = self.commit_seen = self.applied_seen = 0
        self.machine = ListMachine(self.world, self.name)
        self.journal = SimJournal.open(
            self.disk,
            segment_bytes=4096,
            on_durable=lambda _: self._on_durable(incarnation),
            on_failure=lambda _: self.world.kill(self.name),
        )
        self.journal.watch(self.world, self.name)
        self.node = RaftNode(
            server=Server(id=self.name, name=self.name, address=f"{self.name}:1"),
            incarnation=f"{self.name}.{incarnation}",
            journal=self.journal,
            snapshots=SnapshotStore(self.disk),
            machine=self.machine,
            base=self.base,
            network=Port(self.world.network, self.name),
            worker=SimWorker(self),
            clock=self.clock,
            rng=random.Random(rng.getrandbits(64)),
            timing=self.world.timing,
            limits=self.world.limits or LIMITS,
        )
        self.world.invariants.reads.watch(self.node)
        if incarnation % 3 == 2:  # as on a disk with little space: the log is copied
            self.node.fit(Space(free_bytes=1 << 30, room_bytes=1 << 32))
        self.poke()

    def stop(self) -> None:
        """End the process at once."""
        self.node = None
        self.disk.capacity_bytes = 1 << 50
        self.incarnation += 1
        self._version += 1
        self._tick_at = float("inf")
        self._paused = False
        self._backlog.clear()

    def runs(self, incarnation: int) -> bool:
        """Return whether the process with this number still runs."""
        return self.node is not None and incarnation == self.incarnation

    def _on_durable(self, incarnation: int) -> None:
        if self.node is not None and self.runs(incarnation):
            self.node.log_durable()
            self.poke(Tick.ENTRIES)

    # --- time

    def clock(self) -> float:
        """Return this host's monotonic clock."""
        return self.world.scheduler.now * self._clock_rate + self._clock_offset_s

    def _world_time(self, local_s: float) -> float:
        return (local_s - self._clock_offset_s) / self._clock_rate

    def later(self, delay_s: float, fn: Callable[[], None]) -> None:
        """Run a call after a delay, or when this host is no longer paused."""
        self.world.scheduler.call_later(delay_s, lambda: self.when_running(fn))

    def when_running(self, fn: Callable[[], None]) -> None:
        """Run a call now, or when this host is no longer paused."""
        if self._paused:
            self._backlog.append(fn)
            return
        try:
            fn()
        except SimulatedCrash:
            self.world.reached(Rare.CRASH_IN_WRITE)
            self.world.power_off(self.name)

    def pause(self, seconds: float) -> None:
        """Suspend the process for some time (SIGSTOP, SIGCONT); messages wait."""
        if self.node is None or self._paused:
            return
        self._paused = True
        incarnation = self.incarnation

        def resume() -> None:
            if not self.runs(incarnation):
                return
            self._paused = False
            backlog, self._backlog = self._backlog, []
            for fn in backlog:
                self.when_running(fn)

        self.world.scheduler.call_later(seconds, resume)

    # --- driving

    def receive(self, source: str, message: dict[str, Any]) -> None:
        """Receive a message."""
        incarnation = self.incarnation

        def take() -> None:
            if self.node is not None and self.runs(incarnation):
                self.node.receive(source, message)
                self.poke(tick_after(message))

        self.when_running(lambda: self.guarded(take))

    def poke(self, part: Tick = Tick.ALL) -> None:
        """Tick the node soon, as `NodeRunner.wake` does."""
        if part is Tick.ALL:
            self._tick(self.world.scheduler.now)
        else:
            self.later(0.0, lambda: self.guarded(lambda: self._run_tick(part)))

    def _tick(self, at: float) -> None:
        if self._tick_at <= at:
            return
        self._tick_at = at
        self._version += 1
        version = self._version

        def run() -> None:
            if version == self._version and self.node is not None:
                self.guarded(self._run_tick)

        self.later(at - self.world.scheduler.now, run)

    def _run_tick(self, part: Tick = Tick.ALL) -> None:
        if self.node is None or (
            part is not Tick.ALL and self._tick_at <= self.world.scheduler.now
        ):
            return  # the whole tick follows
        try:
            if (due := self.node.tick_part(part)) is None:
                self._tick_at = float("inf")
                due = self.node.tick()
        except OSError, DiskFailure, SimulatedCrash:
            self.world.invariants.observe(self)  # it may have committed before
            raise
        self._tick(max(self._world_time(due), self.world.scheduler.now + 0.00005))

    def guarded(self, step: Callable[[], None]) -> None:
        """Run a step of the node; end the process if the disk has failed."""
        try:
            step()
        except (OSError, DiskFailure) as error:
            self.world.note(f"{self.name} stops: {error}")
            self.world.kill(self.name)
        else:
            self.world.invariants.observe(self)
