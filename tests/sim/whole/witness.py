"""Checks the rules of Raft, leases, sessions and views while whole servers run."""

from collections import defaultdict
from collections.abc import Callable, Iterator
from typing import Any

from raftreg.core import commands
from raftreg.core.snapshots import decoding
from raftreg.core.state import State
from raftreg.raft.cluster import membership_changes
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.node import Network, RaftNode
from raftreg.raft.replica import Replica
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.ticks import Tick
from raftreg.server.machine import RegistryMachine
from tests.sim.invariants import Invariants
from tests.sim.log_model import Entry
from tests.sim.scheduler import Violation
from tests.sim.server import SimJournal
from tests.sim.states import Rare, Reached
from tests.sim.whole.leases import LeasePromises
from tests.sim.whole.state_rules import StateRules
from tests.sim.whole.views import History, tables_of


class Member:
    """Server id that the invariants refer to. A wiped server returns with another one.

    Attributes:
        node: The node while its process runs.
        journal: Journal of the current or last process.
    """

    def __init__(self, name: str, journal: SimJournal) -> None:
        self.name = name
        self.level_max: int | None = None
        self.node: RaftNode | None = None
        self.journal = journal
        self.begin(journal)

    def begin(self, journal: SimJournal) -> None:
        """Reset the state for a new process of this server."""
        self.journal = journal
        self.term_seen = 0
        self.commit_seen = self.applied_seen = 0
        self.configuration_seen = Configuration()


class RegistryInvariants(Invariants):
    """Invariants for the registry. Commands may repeat, as two expiries of one lease do."""

    def __init__(self, world: Any) -> None:
        super().__init__(world)
        self._elected_at: dict[int, float] = {}

    def _new_leader(self, server: Any, term: int) -> None:
        super()._new_leader(server, term)
        self._elected_at[term] = self._world.scheduler.now

    def _command_committed(self, command: bytes, term: int, appended_at: float) -> None:
        self._world.leases.committed(commands.decode(command), appended_at - self._elected_at[term])

    def _changed(self, leader: Any, before: Entry, entry: Entry, term: int) -> None:
        """A server gets its vote once it has caught up, and a held level does not rise."""
        super()._changed(leader, before, entry, term)
        old, new = leader.node.configuration, entry.configuration
        for name in new.voters() - old.voters():
            lacks = entry.changed_at - self._acknowledged_max[name, term]
            if old.get(name) is None or lacks > min(membership_changes.CAUGHT_UP_ENTRIES, 100) + 10:
                raise Violation(f"{name} becomes a voter before it has caught up")
        for name in new.voters() if new.level > old.level else ():
            if (level_max := self._world.servers[name].level_max) and new.level > level_max:
                raise Violation(f"the level rises to {new.level}, although {name} holds it")


class Witness:
    """All members and their invariants; replaces the `World` that `Invariants` uses.

    As a context manager it records a violation in its block, which the tested code might catch.

    Attributes:
        commands: The command that has led to each registry index.
        on_applied: Called with the state after the first application of each command.
    """

    def __init__(self, timeline: Any, note: Any) -> None:
        self.scheduler = timeline
        self.began = timeline.now
        self.note = note
        self.reached = Reached()
        self.servers: dict[str, Member] = {}
        self.invariants = RegistryInvariants(self)
        self.restores: defaultdict[str, int] = defaultdict(int)
        self.commands: dict[int, bytes] = {}
        self.leases = LeasePromises(self.reached)
        self.rules = StateRules(self.reached)
        self.history = History()
        self.on_applied: Callable[[State], None] = lambda _: None

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, Violation):
            self.scheduler.violate(str(error))

    def applied(self, name: str, command: bytes, result: object, state: State) -> None:
        """All servers apply the same commands. The first one shows the effect to the rules."""
        known, now = self.commands.get(state.index), self.scheduler.now
        if known is None:
            self.commands[state.index], decoded = command, commands.decode(command)
            self.rules.applied(decoded, result, state, now)
            self.leases.applied(decoded, state, now)
            self.history.record(state, now)
            self.on_applied(state)
        elif known != command:
            raise Violation(f"{name} applied {command!r} at {state.index}, others {known!r}")

    def recovered(self, state: State) -> None:
        """Continue with a new cluster, which a survivor has founded with a state."""
        self.reached(Rare.RECOVERED)
        self.invariants = RegistryInvariants(self)
        self.invariants.commit_max = state.index
        self.rules.replaced(state)
        self.history.record(state, self.scheduler.now)
        self.on_applied(state)

    def opened(self, server_id: str, journal: SimJournal) -> Member:
        """Handle that a process has opened the log of a server."""
        member = self.servers.get(server_id)
        if member is None:
            member = self.servers[server_id] = Member(server_id, journal)
        member.begin(journal)
        journal.watch(self, server_id)
        return member

    def holds(self, name: str, index: int, term: int) -> bool:
        """Return whether an entry is on the disk of a server, running or not."""
        member = self.servers.get(name)
        if member is None:
            return False
        journal: DurableJournal = member.journal
        if index < journal.first_index:
            return True
        return journal.durable_index >= index and journal.term_at(index) == term


class WatchedReplica(Replica):
    """Real replica whose state is checked after every step."""

    witness: Witness
    member: Member

    def _open_parts(self) -> None:
        super()._open_parts()
        self.witness.invariants.reads.watch(self.node)
        self.member.node = self.node
        tick_part = self.node.tick_part

        def observed(part: Tick) -> float | None:
            due = tick_part(part)
            self._observe()
            return due

        self.node.tick_part = observed  # type: ignore[method-assign]

    def _make_transport(self, server_id: str) -> Any:
        """Watch the journal from here on: it is open, and the node has not used it yet."""
        self.member = self.witness.opened(server_id, self._journal)
        self.member.level_max = self.settings.level_max
        return super()._make_transport(server_id)

    async def propose(self, command: bytes, **options: Any) -> Any:
        """See `Replica.propose`."""
        with self.witness:
            self.witness.leases.proposed(
                commands.decode(command),
                options.get("in_term"),
                self._machine.state,
                self.witness.scheduler.now,
            )
        return await super().propose(command, **options)

    def _after_tick(self) -> None:
        super()._after_tick()
        self._observe()

    def _on_message(self, sender: str, message: dict[str, Any]) -> None:
        super()._on_message(sender, message)
        self._observe()

    def _observe(self) -> None:
        if self.runner.running:
            with self.witness:
                self.witness.invariants.observe(self.member)  # type: ignore[arg-type]


class WatchedNetwork:
    """The network of a node. The promises of a message must be true when it is sent."""

    def __init__(self, real: Network, witness: Witness, name: str) -> None:
        self.buffered_bytes = real.buffered_bytes
        self._real = real
        self._witness = witness
        self._name = name

    def send(self, peer: str, message: dict[str, Any]) -> bool:
        """See `Network.send`."""
        with self._witness:
            self._witness.invariants.sending(self._name, peer, message)
        return self._real.send(peer, message)


def _summary(state: State) -> object:
    delays = {key: ms for key, ms in state.lock_delays.items() if ms > state.time_ms}
    sessions = {it.id: (it, sorted(state.kv.held.get(it.id, ()))) for it in state.sessions.values()}
    numbers = (state.index, state.time_ms, state.level, state.size_bytes)
    return numbers, sessions, delays, dict(state.kv.deadlines)


class WatchedMachine(RegistryMachine):
    """Real state machine. Every server must apply the same commands."""

    def __init__(self, witness: Witness, name: str) -> None:
        super().__init__()
        self._witness = witness
        self._name = name
        self._time_ms = 0

    def apply(self, command: bytes, time_ms: int) -> Any:
        """See `RegistryMachine.apply`."""
        before, outcome = self.state.index, super().apply(command, time_ms)
        with self._witness:
            if self.state.index != before + 1:
                raise Violation(f"a command moved the index from {before} to {self.state.index}")
            self._witness.invariants.stamped(self._name, self._time_ms, time_ms)
            self._witness.applied(self._name, command, outcome.result, self.state)
        self._time_ms = time_ms
        return outcome

    def summary(self) -> object:
        """Return a value that is equal on all servers at one applied index."""
        return _summary(self.state)

    def snapshot(self) -> Iterator[bytes]:
        """See `RegistryMachine.snapshot`. Each one must give the state back."""
        restored = decoding.restore(super().snapshot())
        if (_summary(restored), tables_of(restored)) != (self.summary(), tables_of(self.state)):
            self._witness.scheduler.violate(f"a snapshot of {self._name} differs from its state")
        return super().snapshot()

    def restore(self, chunks: Any) -> None:
        """See `RegistryMachine.restore`."""
        super().restore(chunks)
        self._witness.restores[self._name] += 1
