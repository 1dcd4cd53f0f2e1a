"""Simulated cluster in one process, decided by a seed: time, network, disks and clients.

The servers are real `RaftNode`s with the real journal, and messages pass through the real codec.
Nothing reads the host's clock or randomness, so a seed always gives the same history and digest.
"""

import hashlib
import random
from collections.abc import Callable
from typing import Any

from raftreg.errors import RaftregError
from raftreg.raft.api import RequestId, Server
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.errors import ProtocolViolation
from raftreg.raft.node import Timing
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg.raft.ticks import Tick
from tests.sim.invariants import Invariants
from tests.sim.network import SimNetwork
from tests.sim.scheduler import Scheduler, Violation
from tests.sim.server import SimServer
from tests.sim.states import Reached

NOTES_MAX = 20_000


class World:
    """Simulated cluster, the record of its clients, and the invariants.

    Args:
        seed: Decides everything.
        size: Number of initial voters.
        spares: Number of servers that run from the start without a cluster.
        timing, limits: Those of all servers; None for the usual ones.

    Attributes:
        servers: By id. A wiped server never returns; its replacement has another id.
        gone: Servers whose disk was wiped.
        notes: Trace with one line per event: faults, leaders, stops.
        reached: Counts rare states.
        restart_mean_s: Mean time after which a stopped server is restarted; None for never.
    """

    def __init__(
        self,
        seed: int,
        size: int = 3,
        spares: int = 0,
        timing: Timing | None = None,
        limits: CompactionLimits | None = None,
    ) -> None:
        self.timing = timing or Timing()
        self.limits = limits
        self.reached = Reached()
        self.seed = seed
        self.rng = random.Random(seed)
        self.scheduler = Scheduler()
        self.began = self.scheduler.now
        self.notes: list[str] = []
        self.invariants = Invariants(self)
        self.network = SimNetwork(self)
        self.writes = 0
        self.restart_mean_s: float | None = None
        self.gone: dict[str, SimServer] = {}
        names = [f"n{number}" for number in range(size + spares)]
        voters = Configuration.of(server_of(name) for name in names[:size])
        self.servers = {
            name: SimServer(self, name, voters if name in voters.voters() else None)
            for name in names
        }
        for server in self.servers.values():
            server.start()
        self.network.connect_all()

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        if len(self.notes) < NOTES_MAX:
            self.notes.append(f"{self.scheduler.now - self.began:8.4f} {text}")

    # --- clients

    def write(
        self,
        name: str,
        command: bytes,
        timeout_s: float = 4.0,
        *,
        request_id: RequestId | None = None,
        in_term: int | None = None,
    ) -> None:
        """Write at a server as a client, and record the result; see `RaftNode.propose`."""
        server = self.servers.get(name) or self.gone[name]
        node = server.node
        if node is None:
            return
        answered: list[bool] = []

        def done(result: Any, error: RaftregError | None) -> None:
            answered.append(True)
            if error is None:
                self.invariants.write_acked(command, result)
            elif error.definite and not request_id:
                self.invariants.write_refused(command)

        if in_term is not None:
            self.invariants.only_in_term[command] = in_term
        key = node.propose(command, done, request_id=request_id, in_term=in_term)
        server.poke(Tick.ENTRIES)

        def give_up() -> None:
            waits = server.node is node and not answered
            if waits and not node.abandon(key, done) and not request_id:
                self.invariants.write_refused(command)

        self.scheduler.call_later(timeout_s, give_up)

    def write_next(self, name: str, size_bytes: int = 1, **options: Any) -> bytes:
        """Write a new command; return it."""
        self.writes += 1
        command = f"w{self.writes}-".encode() + b"x" * size_bytes
        self.write(name, command, **options)
        return command

    def read(self, name: str) -> list[int]:
        """Read at a server as a client; the returned list has the result once there is one."""
        server = self.servers[name]
        node, must_see, answer = server.node, self.invariants.must_see(), list[int]()
        if node is None:
            return answer

        def done(index: int | None) -> None:
            if index is not None:
                answer.append(len(server.machine.commands))
                self.invariants.read_answered(name, must_see, answer[0])

        node.read(done)
        server.poke(Tick.READS)
        return answer

    # --- the world's hand

    def deliver(self, source: str, target: str, message: dict[str, Any]) -> None:
        """Deliver a message."""
        try:
            self.servers[target].receive(source, message)
        except ProtocolViolation as violation:
            raise Violation(f"a correct server was accused: {violation}") from violation

    def kill(self, name: str) -> None:
        """Kill a server (kill -9): memory is lost, written files stay."""
        server = self.servers[name]
        if server.node is not None:
            server.stop()
            server.disk.kill()
            self._gone_down(server)

    def _gone_down(self, server: SimServer) -> None:
        self.network.isolate(server.name)
        if self.restart_mean_s is not None:
            incarnation = server.incarnation

            def restart() -> None:
                if server.name in self.servers and server.incarnation == incarnation:
                    self.start(server.name)

            delay_s = self.rng.expovariate(1 / self.restart_mean_s)
            self.scheduler.call_later(delay_s, restart)

    def power_off(self, name: str) -> None:
        """Simulate a power failure: unsynced writes are lost too, in whole or in part."""
        server = self.servers[name]
        if server.node is not None:
            server.stop()
            server.disk.crash()
            self._gone_down(server)

    def wipe(self, name: str) -> str:
        """Replace a server by an empty one, and return the new id."""
        self.kill(name)
        self.gone[name] = self.servers.pop(name)
        slot, _, number = name.partition("w")
        successor = f"{slot}w{int(number or 0) + 1}"
        self.servers[successor] = SimServer(self, successor, None)
        self.start(successor)
        return successor

    def start(self, name: str) -> None:
        """Start a stopped server."""
        if name in self.servers and self.servers[name].node is None:
            self.servers[name].start()
            self.network.connect_all()

    # --- looking

    def holds(self, name: str, index: int, term: int) -> bool:
        """Return whether an entry is on the disk of a server, running or not."""
        server = self.servers.get(name) or self.gone.get(name)
        if server is None:
            return False
        journal = server.journal
        if index < journal.first_index:
            return True  # compacted, so it was committed here: what it was, is checked there
        return journal.durable_index >= index and journal.term_at(index) == term

    def leader(self) -> SimServer | None:
        """Return the leader with the highest term; None if there is none."""
        running = [s for s in self.servers.values() if s.node is not None and s.node.leads]
        return max(running, key=lambda server: server.term_seen, default=None)

    def running(self) -> list[SimServer]:
        """Return the servers that run."""
        return [server for server in self.servers.values() if server.node is not None]

    def configurations(self) -> list[Configuration]:
        """Return the configuration in force at each server."""
        return [server.configuration_seen for server in self.servers.values()]

    def run(self, seconds: float) -> None:
        """Advance the time."""
        self.scheduler.run_until(self.scheduler.now + seconds)

    def run_while(self, condition: Callable[[], bool], what: str, limit_s: float = 30.0) -> None:
        """Advance the time while a condition holds.

        Raises:
            Violation: It still holds after `limit_s` simulated seconds.
        """
        end = self.scheduler.now + limit_s
        while condition():
            if self.scheduler.now > end:
                raise Violation(f"{what}: no progress in {limit_s} simulated seconds")
            self.run(0.02)

    def state(self) -> list[str]:
        """Return one line per server with its state."""
        return [_line(server) for _, server in sorted(self.servers.items())]

    def digest(self) -> str:
        """Return a hash of all events; it is the same for the same seed."""
        told = self.invariants
        text = repr((self.state(), told.history, sorted(told.acked), self.network.sent, self.notes))
        return hashlib.sha256(text.encode()).hexdigest()


def server_of(name: str, *, voter: bool = True) -> Server:
    """Return a server as a member of a configuration."""
    return Server(id=name, name=name, address=f"{name}:1", voter=voter)


def _line(server: SimServer) -> str:
    applied = len(server.machine.commands)
    last = server.machine.commands[-1][:12] if applied else b""
    log = f"log {server.journal.first_index}..{server.journal.last_index}"
    if server.node is None:
        return f"{server.name}: down, term {server.journal.getCurrentTerm()}, {log}"
    status = server.node.status()
    members = ",".join(s.id if s.voter else f"({s.id})" for s in status.servers)
    return (
        f"{server.name}: {status.role.value} of {status.leader_id} in term {status.term}, {log}, "
        f"commit {status.commit_index}, applied {applied} commands, last {last!r}, sees {members}"
    )
