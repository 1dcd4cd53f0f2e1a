"""The replica of one server: opens log, snapshots and connections, and runs the node on them."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Any

import msgspec
import structlog

from raftreg.config.certificate_ends import End
from raftreg.errors import InvalidRequest, NoLeader, NotProposed, RaftregError, UnknownOutcome
from raftreg.model import Lineage
from raftreg.raft.api import ReplicaStatus, RequestId, Role, Server, StateMachine
from raftreg.raft.cluster.clones import ServerClones
from raftreg.raft.cluster.membership_changes import CHANNEL as MEMBERSHIP_CHANNEL
from raftreg.raft.cluster.membership_changes import MembershipChanges
from raftreg.raft.cluster.state import Cluster, PinFile
from raftreg.raft.cluster.superseded import Superseded, read_successor
from raftreg.raft.dedup import Forgotten
from raftreg.raft.entries import SMALL_COMMAND_BYTES_MAX
from raftreg.raft.errors import DiskFailure, ProtocolViolation
from raftreg.raft.hand_over import SLOW_SYNC_S
from raftreg.raft.messages import first_request_id
from raftreg.raft.network.detours import Detours
from raftreg.raft.network.leader_requests import Handler, LeaderRequests, PeerRequests
from raftreg.raft.network.peers import Address
from raftreg.raft.network.transport import PeerTransport
from raftreg.raft.node import RaftNode
from raftreg.raft.node_runner import NodeRunner
from raftreg.raft.proposals import Key, ProposalDone
from raftreg.raft.settings import ReplicaSettings
from raftreg.raft.snapshots.compaction import STATE_SHARE
from raftreg.raft.snapshots.threads import SnapshotThreads
from raftreg.raft.storage.disk import measure
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.real_disk import RealDisk
from raftreg.raft.storage.snapshots import SnapshotStore
from raftreg.raft.ticks import Tick, tick_after
from raftreg.runtime.clock import Clock, new_id

log = structlog.get_logger(__name__)

ID_FILE = "server-id"
#: Channel of the requests that `on_leader_request` handles.
_APP_CHANNEL = "app"
#: Longer than an election of a healthy majority. Clients mostly wait longer.
_LEADER_WAIT_S = 4.0
#: Period in which a large proposal looks whether the log has room.
_LOG_POLL_S = 0.01
_WARN_EVERY_S = 60.0


class Replica:
    """Server of the cluster; implements `ReplicaAPI`.

    Args:
        settings: Settings of this server.
        machine: The replicated state machine; empty, `start` restores it.
        clock: Source of time.
        rng: Source of election timeouts and jitter.
        lineage: Returns the lineage of the cluster, which is part of the machine's state.

    Attributes:
        runner: Runs the node; set by `start`, like the following.
        failed: See `NodeRunner.failed`.
        node: The Raft node.
        transport: Connections to the other servers.
    """

    runner: NodeRunner
    failed: asyncio.Future[BaseException]
    node: RaftNode
    transport: PeerTransport

    def __init__(
        self,
        settings: ReplicaSettings,
        machine: StateMachine,
        clock: Clock,
        rng: Random,
        lineage: Callable[[], Lineage] = Lineage,
    ) -> None:
        self._lineage = lineage
        self.settings = settings
        self._machine = machine
        self._clock = clock
        self._rng = rng
        self._security = settings.security()
        self._open = False
        self._large_turn = asyncio.Lock()
        self._warns_at_s = clock.monotonic()
        self._role_callbacks: list[Callable[[Role, int], None]] = []
        self._leader_request_handler: Handler | None = None

    # --- start and stop

    async def start(self, *, begin: bool = True) -> None:
        """Open the log, restore the state and listen.

        Return when all entries that are known to be committed are applied again. Until then a
        stale read would find a state that is older than before the restart, or empty.

        Args:
            begin: False: form or join no cluster before `begin` is called.

        Raises:
            StorageError: The data directory can't be used as it is.
            Superseded: A recovered cluster has replaced that of the data directory.
            BindFailed: The listen address can't be used.
        """
        self.runner = NodeRunner(self._clock, self._after_tick)
        self.failed = self.runner.failed
        call_soon = asyncio.get_running_loop().call_soon_threadsafe
        self._disk = RealDisk.open(Path(self.settings.data_dir), call_soon)
        self._snapshot_threads = SnapshotThreads(self.runner.wake)
        try:
            self._open_parts()
            await self.transport.start()
        except BaseException as error:
            self.runner.running = False
            self._snapshot_threads.stop()
            self._disk.close()
            if isinstance(error, OSError):
                raise DiskFailure.of(error) from error
            raise
        self._open = True
        self._cluster.connect_seeds()
        self.runner.spawn(self._detours.run(lambda: self.runner.running))
        if begin:
            self.begin()
        committed = self._journal.getRaftCommitIndex()
        while self.runner.running and self.node.status().applied_index < committed:
            self.runner.wake()
            await asyncio.sleep(0)  # each turn of the loop applies a part
        self.runner.wake()

    def begin(self) -> None:
        """See `ReplicaAPI.begin`."""
        self._cluster.may_begin = True
        self._review()

    def _open_parts(self) -> None:
        """Open the log and create all parts of the replica."""
        if (successor := read_successor(self._disk)) is not None:
            raise Superseded(successor, self.settings.data_dir)
        server = self._server()
        self._journal = DurableJournal.open(
            self._disk, on_durable=lambda _: self._on_durable(), on_failure=self.runner.fail
        )
        found = self._journal.recovery
        if found.cut_bytes:
            log.warning(
                "log_tail_cut",
                bytes=found.cut_bytes,
                file=found.cut_file,
                offset=found.cut_offset,
                reason=found.cut_reason,
            )
        pin, run = PinFile(self._disk), new_id()
        self.transport = self._make_transport(server.id)
        self._detours = Detours(
            self.transport, server.id, run, lambda: self.node.configuration, self._on_rerouted
        )
        self.node = RaftNode(
            server=server,
            incarnation=run,
            journal=self._journal,
            snapshots=SnapshotStore(self._disk),
            machine=self._machine,
            base=pin.configuration if pin.begun else None,
            network=self._detours,
            worker=self._snapshot_threads,
            clock=self._clock.monotonic,
            rng=self._rng,
            timing=self.settings.timing,
            limits=self.settings.limits,
        )
        with suppress(OSError):
            self.node.fit(measure(self._disk))
        for error in self.node.skipped_snapshots:
            log.warning("snapshot_passed_over", file=error.file, reason=error.message)
        self.node.on_role_change(self._role_changed)
        self.runner.start(self.node)
        self._clones = ServerClones(
            run, self._disk, self.transport, self.runner, self.settings.transport
        )
        self._cluster = Cluster(
            self.settings,
            pin,
            self._clones,
            self.transport,
            self.runner,
            disk=self._disk,
            lineage=self._lineage,
        )
        self._peer_requests = PeerRequests(
            self._detours.send, self.runner.spawn, first_request_id(run)
        )
        self._leader = LeaderRequests(
            self._peer_requests, self._cluster, self._detours, self.runner
        )
        self._changes = MembershipChanges(self._cluster, self.transport, self.runner, self._leader)
        self._changes.hold_level(self.settings.level_max)
        self._peer_requests.set_handler(MEMBERSHIP_CHANNEL, self._changes.handle)
        self._peer_requests.set_handler(_APP_CHANNEL, self._handle_as_leader)

    def _server(self) -> Server:
        """Return this server, with a new id if its data directory has none."""
        if ID_FILE in self._disk.list():
            server_id = self._disk.read(ID_FILE).decode().strip()
        else:
            server_id = new_id()
            self._disk.write_durably(ID_FILE, server_id.encode())
        settings = self.settings
        address = Address(settings.advertise_host or settings.bind_host, settings.bind_port)
        return Server(id=server_id, name=settings.name, address=str(address))

    def _make_transport(self, server_id: str) -> PeerTransport:
        """Create the transport, which does not listen yet."""
        settings = self.settings
        return PeerTransport(
            self_id=server_id,
            bind=Address(settings.bind_host, settings.bind_port),
            security=self._security,
            hello=lambda: self._cluster.hello() | self._changes.hello_fields(),
            refusal=lambda hello: self._cluster.refusal(hello) or self._clones.refusal(hello),
            on_message=self._on_message,
            on_progress=self._on_progress,
            on_connected=self._on_connected,
            on_disconnected=self._on_disconnected,
            on_hello=self._on_hello,
            on_error=self.runner.fail,
            limits=settings.transport,
            clock=self._clock.monotonic,
            rng=self._rng,
        )

    async def stop(self) -> None:
        """See `ReplicaAPI.stop`. Required also after the replica has failed."""
        if not self._open:
            return
        self._open = False
        await self._hand_over()
        await self.runner.stop()
        await self.transport.stop()
        self._snapshot_threads.stop()
        if not self.failed.done():
            self._journal.note_commit()
            self._journal.close()
        self._disk.close()

    async def _hand_over(self) -> None:
        """Transfer leadership, if this server leads and another voter exists.

        Failures are only logged.
        """
        voters = self.node.configuration.voters()
        if self.failed.done() or not self.node.leads or len(voters) == 1:
            return
        try:
            await self.transfer_leadership()
        except RaftregError as error:
            log.info("leadership_not_handed_over", reason=error.message)

    def reload(self) -> None:
        """Read the shared keys or the TLS certificates again; open connections follow.

        Raises:
            ConfigurationError: A file can't be used; what was read before stays in use.
        """
        self._security.reload()

    def certificate_ends(self) -> list[End]:
        """Return when the certificate of the Raft port and its CAs expire; empty without TLS."""
        return self._security.ends

    def hold_level(self, level_max: int | None) -> None:
        """Change `ReplicaSettings.level_max` of a running replica."""
        self._changes.hold_level(level_max)

    # --- events

    def _after_tick(self) -> None:
        """React to changes of the configuration, and warn of a slow disk."""
        if self._cluster.observe():
            self._review()
        now_s, syncs = self._clock.monotonic(), self.node.syncs
        if now_s >= self._warns_at_s and (syncs.usual_s >= SLOW_SYNC_S or syncs.is_stalled(now_s)):
            self._warns_at_s = now_s + _WARN_EVERY_S
            log.warning(
                "disk_slow", sync_s=round(syncs.sync_s(now_s), 2), directory=self.settings.data_dir
            )

    def _review(self) -> None:
        """Take the steps that a change in the cluster makes possible: form, join or change it."""
        self._cluster.bootstrap()
        self._changes.start_due()
        self._cluster.announce()
        self.runner.wake()

    def _on_durable(self) -> None:
        """Process the end of a sync."""
        if self.runner.running:
            self.node.log_durable()
            self.runner.wake(Tick.ENTRIES)

    def _on_message(self, sender: str, message: dict[str, Any]) -> None:
        """Process a message of a peer. An invalid one is counted, logged and dropped."""
        if not self.runner.running or self._clones.is_clone:
            return
        try:
            received = self._detours.receive(sender, message)
            if received and not self._peer_requests.receive(*received):
                self.node.receive(*received)
                self.runner.wake(tick_after(received[1]))
                return
        except ProtocolViolation as violation:
            self.node.metrics.protocol_violations_total += 1
            log.warning("message_dropped", peer=sender, reason=violation.message)
        self.runner.wake()

    def _on_progress(self, sender: str) -> None:
        if self.runner.running and not self._clones.is_clone:
            self._detours.heard(sender)
            self.node.receiving(sender)

    def _on_hello(self, peer: str, hello: dict[str, Any], address: Address) -> None:
        self._cluster.on_hello(peer, hello, address)
        self._review()

    def _on_connected(self, peer: str) -> None:
        self.node.peer_connected(peer)
        self._review()

    def _on_disconnected(self, peer: str) -> None:
        if peer not in self._detours.relays:
            self.node.peer_disconnected(peer)
            self._peer_requests.peer_disconnected(peer)
        self._cluster.announce()
        self.runner.wake()

    def _on_rerouted(self, peer: str) -> None:
        """Treat a new route as a new connection, so that lost messages are repeated at once."""
        self.node.peer_disconnected(peer)
        self._peer_requests.peer_disconnected(peer)
        if self._detours.connected(peer):
            self.node.peer_connected(peer)
        self.runner.wake()

    def _role_changed(self, role: Role, term: int) -> None:
        log.info("role_changed", role=role.value, term=term, node=self.settings.name)
        for changed in self._role_callbacks:
            changed(role, term)
        self._review()

    # --- proposals and reads

    async def propose(
        self,
        command: bytes,
        *,
        timeout_s: float = 10.0,
        request_id: RequestId | None = None,
        in_term: int | None = None,
        load: float = 0.0,
    ) -> Any:
        """See `ReplicaAPI.propose`."""
        if len(command) > SMALL_COMMAND_BYTES_MAX and in_term is None:
            timeout_s -= await self._wait_for_log(0.9 * timeout_s)
        self._check_takes_proposals()
        began_s = self._clock.monotonic()
        future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

        def done(result: Any, error: RaftregError | None) -> None:
            if future.done():
                return
            if error is not None:
                future.set_exception(error)
            else:
                future.set_result(result)

        key = self.node.propose(command, done, request_id=request_id, in_term=in_term, load=load)
        self.runner.wake(Tick.ENTRIES)

        timers = self._start_timeouts(key, done, timeout_s)
        try:
            result = await future
        except asyncio.CancelledError:
            # The client has gone. Without a leader its write would otherwise wait, and take effect
            # long after.
            self.node.abandon(key, done)
            raise
        finally:
            for timer in timers:
                timer.cancel()
        self.node.metrics.proposal_s.observe(self._clock.monotonic() - began_s)
        if isinstance(result, Forgotten):
            raise UnknownOutcome(result.reason)
        return result

    def _check_takes_proposals(self) -> None:
        """Raise a `RaftregError` if this server is stopping, or was removed from the cluster."""
        if not self.runner.running:
            raise NotProposed("the server is stopping; nothing was proposed")
        self._cluster.check_not_removed()

    async def _wait_for_log(self, timeout_s: float) -> float:
        """Wait, in order of arrival, until the log has room for a large command.

        The log is in memory, and writes can be faster than the snapshots that shorten it.

        Returns:
            The time of the wait in seconds.

        Raises:
            NotProposed: This took too long.
            StoreFull: The log can't be shortened.
        """
        began_s = self._clock.monotonic()
        try:
            async with asyncio.timeout(timeout_s), self._large_turn:
                while self.runner.running and not self.node.takes_large_proposals():  # noqa: ASYNC110 - only the first in line polls
                    await asyncio.sleep(_LOG_POLL_S)
        except TimeoutError:
            raise NotProposed(
                "large writes wait for a snapshot; nothing was proposed: try again later"
            ) from None
        return min(self._clock.monotonic() - began_s, timeout_s)

    def _start_timeouts(
        self, key: Key, done: ProposalDone, timeout_s: float
    ) -> list[asyncio.TimerHandle]:
        """Start the timers that give up a proposal; the caller cancels them.

        Without a leader this happens after `_LEADER_WAIT_S`, otherwise after `timeout_s`. The
        second timer joins the list when the first one ends: nearly all proposals end before.
        """

        def give_up() -> None:
            if self.node.abandon(key, done):
                text = "the write was proposed and not confirmed in time: it may still commit"
                done(None, UnknownOutcome(text))
            else:
                done(None, self._cluster.no_leader())

        def look() -> None:
            # An early NoLeader tells the client that it can safely try another server.
            if timeout_s <= _LEADER_WAIT_S or self.node.lacks_leader(key):
                give_up()
            else:
                timers.append(call_later(timeout_s - _LEADER_WAIT_S, give_up))

        call_later = asyncio.get_running_loop().call_later
        timers = [call_later(min(timeout_s, _LEADER_WAIT_S), look)]
        return timers

    async def read_index(self, timeout_s: float = 5.0) -> int:
        """See `ReplicaAPI.read_index`."""
        if not self.runner.running:
            raise self._cluster.no_leader()
        self._cluster.check_not_removed()
        began_s = self._clock.monotonic()
        loop = asyncio.get_running_loop()
        future: asyncio.Future[int | None] = loop.create_future()

        def done(index: int | None) -> None:
            if not future.done():
                future.set_result(index)

        self.node.read(done)
        self.runner.wake(Tick.READS)
        timer = loop.call_later(timeout_s, done, None)
        try:
            index = await future
        finally:
            timer.cancel()
        if index is None:
            raise self._cluster.no_leader()
        self.node.catch_up.confirmed(began_s)
        self.node.metrics.read_index_s.observe(self._clock.monotonic() - began_s)
        return index

    # --- requests to the leader

    async def ask_leader(self, payload: bytes, *, timeout_s: float = 5.0) -> bytes:
        """See `ReplicaAPI.ask_leader`."""
        return await self._leader.request(_APP_CHANNEL, payload, timeout_s)

    def on_leader_request(self, handler: Handler) -> None:
        """See `ReplicaAPI.on_leader_request`."""
        self._leader_request_handler = handler

    async def _handle_as_leader(self, payload: bytes) -> bytes:
        """Handle a request of a peer. Raises `NoLeader` if this server does not lead."""
        if self._leader_request_handler is None or not self.node.leads:
            raise NoLeader
        return await self._leader_request_handler(payload)

    # --- state

    def on_role_change(self, changed: Callable[[Role, int], None]) -> None:
        """See `ReplicaAPI.on_role_change`."""
        self._role_callbacks.append(changed)

    def status(self) -> ReplicaStatus:
        """See `ReplicaAPI.status`."""
        status, cluster = self.node.status(), self._cluster
        leaderless = status.leader_id is None or cluster.removed
        return msgspec.structs.replace(
            status,
            removed=cluster.removed,
            why_no_leader=cluster.why_no_leader() if leaderless else "",
            copies_at=cluster.copies_at,
            replacements=cluster.replacements,
            level_holds=self._changes.level_holds,
            detours=self._detours.relays,
            dial_failures=self.transport.dial_failures,
            credentials=self.transport.credentials,
        )

    async def measure_disk(self) -> int | None:
        """See `ReplicaAPI.measure_disk`."""
        try:
            space = await asyncio.to_thread(measure, self._disk)
        except OSError:
            return None
        self.node.fit(space)
        return int(space.room_bytes * STATE_SHARE)

    def cluster_time_ms(self) -> int:
        """See `ReplicaAPI.cluster_time_ms`."""
        return self.node.cluster_time_ms()

    def record_time(self) -> None:
        """See `ReplicaAPI.record_time`."""
        if self.runner.running:
            self.node.record_time()
            self.runner.wake()

    def state_age_s(self) -> float:
        """See `ReplicaAPI.state_age_s`."""
        return self.node.state_age_s()

    # --- membership

    async def add_server(self, server: Server, *, timeout_s: float = 60.0) -> None:
        """See `ReplicaAPI.add_server`."""
        await self._changes.add_server(server, timeout_s)

    async def remove_server(self, server_id: str, *, timeout_s: float = 30.0) -> None:
        """See `ReplicaAPI.remove_server`."""
        await self._changes.remove_server(server_id, timeout_s)

    async def transfer_leadership(self, server_id: str | None = None) -> str:
        """See `ReplicaAPI.transfer_leadership`."""
        return await self._changes.transfer_leadership(server_id)


def open_replica(
    settings: ReplicaSettings,
    machine: StateMachine,
    clock: Clock,
    rng: Random,
    lineage: Callable[[], Lineage] = Lineage,
) -> Replica:
    """Create a replica; its `start` opens it.

    Raises:
        ConfigurationError: The settings contradict each other, or a key can't be read.
        InvalidRequest: The server has no name.
    """
    if not settings.name:
        raise InvalidRequest("a server needs a name")
    return Replica(settings, machine, clock, rng, lineage)
