"""Simulated hosts with one process each: a whole server or a whole agent.

They run the same code as `raftreg server` and `raftreg agent` (`processes.server_process`,
`AgentApp`). The disk survives the process, its memory does not.
"""

import asyncio
import shutil
from collections.abc import Callable, Coroutine
from random import Random
from signal import SIGTERM
from typing import TYPE_CHECKING, Any

import msgspec

from raftreg.config import AgentSettings, ServerSettings
from raftreg.config.acl import AccessSettings, AclTokens
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.errors import RaftregError
from raftreg.raft.replica import Replica
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg_agent.app import AgentApp
from raftreg_agent.process.main import _run_agent
from raftreg_cli.processes.run_server import replica_settings
from raftreg_cli.processes.server_process import ServerParts, run_server_process
from tests.sim.sim_disk import SimDisk
from tests.sim.whole.loop import ProcessLoop
from tests.sim.whole.net import Machine
from tests.sim.whole.witness import Member, WatchedMachine, WatchedReplica

if TYPE_CHECKING:
    from tests.sim.whole.world import WholeWorld

LIMITS = CompactionLimits(
    entries_max=150, log_bytes_max=1 << 20, trailing_entries=20, part_bytes=4096, retry_s=1.0
)
EPOCH_S = 1.8e9  #: what the wall clocks show at the beginning


class SimClock:
    """Clocks of a process: the monotonic one is that of its event loop, the wall clock may jump.

    Attributes:
        monotonic: See `Clock.monotonic`. It is called most often, so it has no wrapper.
    """

    def __init__(self, process: Process) -> None:
        self.monotonic: Callable[[], float] = process.loop.time
        self._process = process

    def wall(self) -> float:
        """See `Clock.wall`."""
        return EPOCH_S + self._process.world.timeline.now + self._process.wall_jump_s


class ProcessDisk:
    """Disk of one process; operations fail once the process has ended."""

    def __init__(self, disk: SimDisk, loop: ProcessLoop) -> None:
        self._disk = disk
        self._loop = loop

    def __getattr__(self, name: str) -> Any:
        if self._loop.dead:
            raise OSError(9, "the process is gone")
        return getattr(self._disk, name)

    def close(self) -> None:
        """See `RealDisk.close`."""
        self._disk.wait_idle()


class Process:
    """Simulated host with a process.

    Args:
        world: The simulated hosts.
        name: Name of the host.

    Attributes:
        loop: Event loop of the current or last process.
        incarnation: Number of that process.
        wall_jump_s: Error of the wall clock.
        settings: Fields of the settings that the next start changes.
        directory: Real directory with the files of the host's agent.
        witness: Checks the cluster of this host.
    """

    loop: ProcessLoop

    def __init__(self, world: WholeWorld, name: str) -> None:
        self.world = world
        self.name = name
        self.witness = world.witness
        self.machine: Machine = world.network.add(name)
        self.incarnation = 0
        self.running = False
        self.wall_jump_s = 0.0
        self.rng = Random(f"{world.seed}/{name}")
        self._ids = Random(f"{world.seed}/{name}/ids")
        self._made = 0
        self._terminated = 0
        self.started_at = self.signalled_at = 0.0
        self.settings: dict[str, Any] = {}
        self.directory = world.directory / name

    def start(self) -> None:
        """Start the process unless it runs."""
        if self.running:
            return
        self.running = True
        self.incarnation += 1
        self.started_at = self.world.timeline.now
        self.witness.leases.restarts_until.pop(self.name, None)
        self.machine.regain_power()
        rng = self.rng
        # Monotonic clocks begin anywhere at every start, and none runs exactly right.
        # What a loop has besides (files, pipes, programs) is not there, and raises.
        self.loop = ProcessLoop(  # type: ignore[abstract]
            self.world.timeline,
            self.machine,
            Random(rng.getrandbits(64)),
            rate=rng.uniform(0.97, 1.03),
            offset_s=rng.uniform(0.0, 1000.0),
        )
        self.loop.on_fault(self._fault)
        self.machine.process = self.loop
        self.loop.call_soon(self._begin, Random(rng.getrandbits(64)))
        self.world.process_started(self)

    def _begin(self, rng: Random) -> None:
        loop = self.loop
        # Held, as asyncio holds tasks only weakly.
        self._main = task = loop.create_task(self.main(rng), name="main")
        task.add_done_callback(lambda ended: self._ended(loop, ended))

    def _ended(self, loop: ProcessLoop, task: asyncio.Task[None]) -> None:
        """Handle the end of a process that ended by itself."""
        fault = None if task.cancelled() else task.exception()
        if fault is not None and not isinstance(fault, RaftregError):
            self.world.broken(f"{self.name} crashed", fault)
        self.world.note(f"{self.name} ends: {fault or 'in order'}")
        if self.loop is loop and self.running:
            # Not inside its own callback: closing what runs is not possible.
            self.world.timeline.call_later(0.0, self._gone)

    def _gone(self) -> None:
        if self.running:
            self.kill()

    def _fault(self, context: dict[str, Any]) -> None:
        error = context.get("exception")
        self.world.broken(f"{self.name}: {context.get('message')}", error)

    def main(self, rng: Random) -> Coroutine[Any, Any, None]:
        """Main coroutine of the process."""
        raise NotImplementedError

    def kill(self) -> None:
        """Kill the process (kill -9): its memory is lost."""
        if self.running:
            self.machine.close_all(self.rng)
            self._end_process()

    def lose_power(self) -> None:
        """Turn the host off. It does not answer until it is started again."""
        if self.running:
            self.machine.lose_power()
            self._end_process()

    def terminate(self, number: int = SIGTERM) -> bool:
        """Send a signal; a second one ends the process at once. Return False without a handler."""
        if self.is_stopping:
            self.kill()
        elif self.running and number in self.loop.signals:
            self.loop.call_soon(self.loop.signals[number])
        else:
            return False
        self._terminated, self.signalled_at = self.incarnation, self.world.timeline.now
        return True

    @property
    def is_stopping(self) -> bool:
        """Return whether the process has got a signal, and still runs."""
        return self.running and self._terminated == self.incarnation

    def _end_process(self) -> None:
        self.running = False
        self.machine.process = None
        with self.world.muted():
            self.loop.kill()
        self.world.process_gone(self)

    def wipe(self) -> None:
        """Restart the process without its files."""
        self.kill()
        shutil.rmtree(self.directory, ignore_errors=True)
        self.start()

    def pause(self, seconds: float) -> None:
        """Suspend the process for some time (SIGSTOP, SIGCONT)."""
        if not self.running:
            return
        loop = self.loop
        loop.pause()
        self.world.timeline.call_later(seconds, loop.resume)

    def new_id(self) -> str:
        """Return a unique, readable id."""
        self._made += 1
        return f"{self.name}-{self._made}"

    def open_disk(self) -> ProcessDisk:
        """Open the data directory for the current process."""
        raise NotImplementedError


class ServerProcess(Process):
    """Simulated host with a server.

    Args:
        world: The simulated hosts.
        name: Name of the host and the server.
        expect: Size of the cluster that it forms with others; None to join one.

    Attributes:
        replica: Replica of the current or last process.
        machine_state: State machine of the replica.
        disk: Survives processes.
        is_clone: The disk is a copy of that of another server. The witness ignores its log.
    """

    replica: WatchedReplica
    registry: WatchedMachine

    def __init__(self, world: WholeWorld, name: str, expect: int | None) -> None:
        super().__init__(world, name)
        self.expect = expect
        self.is_clone = False
        self.disk = self._empty_disk()

    def _empty_disk(self) -> SimDisk:
        return SimDisk(Random(self.rng.getrandbits(64)), self._later)

    def _later(self, delay_s: float, fn: Any) -> None:
        self.loop.call_later(delay_s, fn)

    def open_disk(self) -> ProcessDisk:
        """See `Process.open_disk`."""
        return ProcessDisk(self.disk, self.loop)

    @property
    def member(self) -> Member | None:
        """Server of this process as the invariants know it; None before its log is open."""
        return getattr(getattr(self, "replica", None), "member", None)

    def _settings(self) -> ServerSettings:
        world = self.world
        settings = ServerSettings(
            session_ttl_multiplier=1.0,  # so that sessions end within a run
            node=self.name,
            data_dir=str(self.directory),
            bind=self.machine.address,
            client=self.machine.address,
            join=tuple(world.server_addresses()),
            bootstrap_expect=self.expect,
            dns_port=8600 if world.with_dns else -1,
            acl=AccessSettings(
                enabled=bool(world.operator),
                open=not world.operator,
                tokens=AclTokens(
                    initial_management=world.operator, agent=world.operator, dns=world.operator
                ),
            ),
        )
        return msgspec.structs.replace(settings, **self.settings)

    def main(self, rng: Random) -> Coroutine[Any, Any, None]:
        """Run a whole server."""
        settings, clock = self._settings(), SimClock(self)
        self.registry = WatchedMachine(self.witness, f"{self.name}#{self.incarnation}")
        self.replica = (Replica if self.is_clone else WatchedReplica)(
            msgspec.structs.replace(replica_settings(settings), limits=self.world.limits),
            self.registry,
            clock,
            rng,
            lambda: lineage_of(self.registry.state),
        )
        self.replica.witness = self.witness
        replica = self.replica
        host = ServerParts(
            settings=settings,
            replica=replica,
            machine=self.registry,
            clock=clock,
            rng=rng,
            failed=lambda: replica.failed,
            copies_dir=self.directory / "datacenters",
            undo_dir=self.directory / "undo",
        )
        return run_server_process(host)

    def kill(self) -> None:
        """See `Process.kill`; written files stay."""
        if self.running:
            self.disk.kill()
            super().kill()

    def lose_power(self) -> None:
        """See `Process.lose_power`; unsynced writes are lost too, in whole or in part."""
        if self.running:
            self.disk.crash()
            super().lose_power()

    def _end_process(self) -> None:
        member = self.member
        if member is not None:
            member.node = None
        super()._end_process()

    def wipe(self) -> None:
        """Replace the disk by an empty one."""
        self.kill()
        self.disk = self._empty_disk()
        super().wipe()

    @property
    def leads(self) -> bool:
        """Return whether this server leads and may act as the leader."""
        member = self.member if self.running else None
        return member is not None and member.node is not None and member.node.leads

    @property
    def server_id(self) -> str:
        """Id of the server; "" before it has one."""
        return self.member.name if self.member is not None else ""


class AgentProcess(Process):
    """Simulated host with an agent."""

    app: AgentApp

    async def main(self, rng: Random) -> None:
        """Run a whole agent."""
        world = self.world
        settings = AgentSettings(
            node=self.name,
            bind=self.machine.address,
            client=self.machine.address,
            join=tuple(f"{address}:8500" for address in world.server_addresses()),
            dns_port=8600 if world.with_dns else -1,
            data_dir=str(self.directory),
            acl=AccessSettings(
                open=not world.operator, tokens=AclTokens(agent=world.operator, dns=world.operator)
            ),
        )
        self.app = AgentApp(msgspec.structs.replace(settings, **self.settings), SimClock(self), rng)
        await _run_agent(self.app, None)


class ClientProcess(Process):
    """Simulated host for clients."""

    async def main(self, rng: Random) -> None:
        """Do nothing: clients are started by `WholeWorld.spawn`."""
        del rng
        await asyncio.get_running_loop().create_future()
