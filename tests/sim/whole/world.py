"""Simulated cluster of whole servers, agents and clients in one process, decided by a seed."""

import asyncio
import hashlib
from collections.abc import Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from raftreg.client.api import RegistryClient
from tests.sim.scheduler import Violation
from tests.sim.sim_disk import INJECTED
from tests.sim.states import Rare
from tests.sim.whole.leases import KEPT_MIN
from tests.sim.whole.loop import ProcessLoop
from tests.sim.whole.net import Network
from tests.sim.whole.process import (
    LIMITS,
    AgentProcess,
    ClientProcess,
    Process,
    ServerProcess,
    SimClock,
)
from tests.sim.whole.timeline import Timeline
from tests.sim.whole.witness import Witness

NOTES_MAX = 20_000
#: Log lines worth a place in the trace.
_TOLD = frozenset(
    {
        "role_changed",
        "lease_lost",
        "hosts_are_back",
        "server_added",
        "server_promoted",
        "server_removed",
        "replacing_server",
        "server_not_admitted",
        "snapshot_installed",
        "expiry_not_applied",
        "replica_stopped",
        "view_disconnected",
        "lease_not_renewed",
        "log_tail_cut",
        "cluster_begins",
        "datacenter_down",
        "datacenter_up",
    }
)
_UNTOLD = frozenset({"event", "consequence", "remedy"})
#: Log lines that are a fault of ours wherever they come from.
_BROKEN = frozenset(
    {
        "server_copied",
        "background_loop_failed",
        "request_failed",
        "task_failed",
        "transport_fault",
        "fault_callback_failed",
        "undecodable_command",
        "dns_query_failed",
        "dns_connection_failed",
        "snapshot_failed",
    }
)


class WholeWorld:
    """All simulated hosts.

    Args:
        seed: Decides everything.
        size: Number of servers that form the cluster.
        spares: Number of servers that join later.
        agents: Number of hosts with only an agent.
        with_dns: Let servers and agents answer DNS.
        operator: Management token of the clients; "" turns access control off.

    Attributes:
        servers, agents: By name.
        size: Number of servers that form the cluster.
        clients: Host of the load.
        notes: Trace with one line per event.
        on_start: Called for each process that starts.
    """

    def __init__(
        self,
        seed: int,
        *,
        size: int = 3,
        spares: int = 0,
        agents: int = 0,
        with_dns: bool = False,
        operator: str = "",
    ) -> None:
        self.seed = seed
        self._files = TemporaryDirectory(prefix="raftreg-sim-")
        self.directory = Path(self._files.name)
        self._is_muted = False
        self.with_dns = with_dns
        self.operator = operator
        self.rng = Random(f"{seed}/world")
        self.timeline = Timeline()
        self.began = self.timeline.now
        self.notes: list[str] = []
        self._spawned: dict[asyncio.Task[Any], None] = {}
        self.network = Network(self.timeline, seed)
        self.witness = Witness(self.timeline, self.note)
        self.restart_mean_s: float | None = 1.0
        self.on_start: Callable[[Process], None] = lambda _: None
        self.size = size
        self.limits = LIMITS
        self.segment_bytes = 16 * 1024
        self.servers: dict[str, ServerProcess] = {}
        for number in range(1, size + spares + 1):
            expect = size if number <= size else None
            self.servers[f"n{number}"] = ServerProcess(self, f"n{number}", expect)
        self.agents = {
            f"a{number}": AgentProcess(self, f"a{number}") for number in range(1, agents + 1)
        }
        self.clients = ClientProcess(self, "clients")

    # --- what processes ask

    def process(self) -> Process:
        """Return the process that is running now."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, ProcessLoop)
        return self.named(loop.name)

    def named(self, name: str) -> Process:
        """Return a host by its name."""
        found = self.servers.get(name) or self.agents.get(name)
        return found or self.clients

    def server_addresses(self) -> list[str]:
        """Return the addresses of the servers that form the cluster."""
        names = list(self.servers)[: self.size]
        return [self.servers[name].machine.address for name in names]

    def addresses(self) -> dict[str, str]:
        """Return the address of every server and agent, by name."""
        return {
            name: process.machine.address
            for name, process in [*self.servers.items(), *self.agents.items()]
        }

    # --- what happened

    def note(self, text: str) -> None:
        """Add a line to the trace."""
        if len(self.notes) < NOTES_MAX:
            self.notes.append(f"{self.timeline.now - self.began:8.4f} {text}")

    def logged(self, level: str, line: Mapping[str, Any]) -> None:
        """Handle a log line of a process."""
        if self._is_muted:
            return
        event = str(line.get("event"))
        self._follow(event, line)
        if event == "server_copied" and any(it.is_clone for it in self.servers.values()):
            return
        if event == "snapshot_failed" and line["error"].endswith(INJECTED):
            return
        if event in _BROKEN or level == "exception":
            self.broken(f"log: {dict(line)}", None)
        if event in _TOLD:
            details = " ".join(
                f"{key}={value}" for key, value in line.items() if key not in _UNTOLD
            )
            self.note(f"{self.process().name} says {event} {details}".replace(self._files.name, ""))

    def _follow(self, event: str, line: Mapping[str, Any]) -> None:
        """Show the witness what only the log tells."""
        if event == "expiries_held":
            self.witness.reached(Rare.HOLD)
        elif event == "lease_extended":
            host = self.process()
            until = host.signalled_at + line["lease_s"] * KEPT_MIN
            host.witness.leases.restarts_until[host.name] = until
        elif event == "replica_stopped" and (member := self.process().member) is not None:
            if line["kind"] not in {"DiskFailure", "OSError"}:
                self.broken(f"{member.name} stops with {line['kind']}: {line['error']}", None)
            with self.witness:
                # Its last tick may have committed.
                self.process().witness.invariants.observe(member)

    @contextmanager
    def muted(self) -> Iterator[None]:
        """Ignore log lines while the tasks of a killed process are unwound."""
        self._is_muted = True
        try:
            yield
        finally:
            self._is_muted = False

    def broken(self, what: str, error: BaseException | None) -> None:
        """Record a failure of the tested code that no fault explains."""
        if self._is_muted:
            return
        if isinstance(error, Violation):
            self.timeline.violation = self.timeline.violation or error
        elif self.timeline.violation is None:
            self.timeline.violation = Violation(f"{what}: {error!r}" if error else what)
            self.timeline.violation.__cause__ = error

    def process_started(self, process: Process) -> None:
        """Handle the start of a process."""
        self.on_start(process)

    def process_gone(self, process: Process) -> None:
        """Restart a process that was killed or has ended, as a supervisor does."""
        if self.restart_mean_s is None:
            return
        incarnation = process.incarnation

        def restart() -> None:
            if process.incarnation == incarnation:
                process.start()

        self.timeline.call_later(self.rng.expovariate(1 / self.restart_mean_s), restart)

    # --- the world's hand

    def start(self) -> None:
        """Start the first servers, all agents, and the host of the clients."""
        for name in list(self.servers)[: self.size]:
            self.servers[name].start()
        for process in [*self.agents.values(), self.clients]:
            process.start()

    def members(self) -> list[ServerProcess]:
        """Return the servers that have been started, without clones."""
        return [it for it in self.servers.values() if it.incarnation and not it.is_clone]

    def leader(self) -> ServerProcess | None:
        """Return the leader with the highest term; None if there is none."""
        leading = [server for server in self.servers.values() if server.leads]
        return max(leading, key=lambda server: server.replica.member.term_seen, default=None)

    def run(self, seconds: float) -> None:
        """Advance the time."""
        self.timeline.run_until(self.timeline.now + seconds)

    def run_while(self, condition: Callable[[], bool], what: str, limit_s: float = 30.0) -> None:
        """Advance the time while a condition holds.

        Raises:
            Violation: It still holds after `limit_s` simulated seconds.
        """
        end = self.timeline.now + limit_s
        while condition():
            if self.timeline.now > end:
                raise Violation(f"{what}: no progress in {limit_s:g} simulated seconds")
            self.run(0.05)

    def spawn(
        self, work: Callable[[], Coroutine[Any, Any, Any]], process: Process | None = None
    ) -> list[Any]:
        """Start a coroutine in a process; by default in that of the clients.

        Returns:
            A list that receives the result, or None if the coroutine failed or the process ended. A
                failure in the client process is an error of the harness.
        """
        target = process or self.clients
        loop, result = target.loop, list[Any]()

        def begin() -> None:
            task = loop.create_task(work(), name="spawned")
            self._spawned[task] = None
            task.add_done_callback(ended)

        def ended(task: asyncio.Task[Any]) -> None:
            del self._spawned[task]
            failed = task.cancelled() or task.exception() is not None
            if failed and target is self.clients:
                self.broken("the load failed", None if task.cancelled() else task.exception())
            result.append(None if failed else task.result())

        loop.call_soon(begin)
        return result

    def client(self, *hosts: Process, **options: Any) -> RegistryClient:
        """Return a real client of some hosts. Call it in a coroutine that `spawn` has started."""
        process = self.process()
        return RegistryClient(
            [host.machine.address for host in hosts],
            clock=SimClock(process),
            rng=Random(process.rng.getrandbits(64)),
            **{"token": self.operator, **options},
        )

    def close(self) -> None:
        """End all processes."""
        self.restart_mean_s = None
        for process in [*self.servers.values(), *self.agents.values(), self.clients]:
            process.kill()
        self._files.cleanup()

    # --- looking

    def state(self) -> list[str]:
        """Return one line per server with its state."""
        return [_line(server) for server in self.servers.values() if server.incarnation]

    def digest(self, *more: object) -> str:
        """Return a hash of all events; it is the same for the same seed."""
        text = repr((self.state(), self.witness.commands, self.network.sent, self.notes, *more))
        return hashlib.sha256(text.encode()).hexdigest()


def _line(server: ServerProcess) -> str:
    member = server.member
    if member is None:
        return f"{server.name}: has not begun"
    log = f"log {member.journal.first_index}..{member.journal.last_index}"
    if not server.running or member.node is None:
        return f"{server.name} ({member.name}): down, {log}"
    status = member.node.status()
    members = ",".join(s.id if s.voter else f"({s.id})" for s in status.servers)
    return (
        f"{server.name} ({member.name}): {status.role.value} of {status.leader_id} in term "
        f"{status.term}, {log}, commit {status.commit_index}, registry index "
        f"{server.registry.state.index}, sees {members}"
    )
