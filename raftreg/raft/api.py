"""Public interface of a replica.

`Replica` (`replica.py`) runs Raft. `InMemoryReplica` (`memory_replica.py`) applies commands at
once, for `raftreg dev`.
"""

import enum
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import Any, Protocol

import msgspec


class Role(enum.Enum):
    """Role of a server in the current term."""

    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"


class RequestId(msgspec.Struct, frozen=True):
    """Unique id of a proposal: proposals with the same id take effect once.

    Attributes:
        proposer: Random id of the client, or of one run of a server; `raftreg.raft.dedup` tells
            how it names an owner.
        sequence: 1, 2, 3, … for each proposer.
        low: Lowest sequence number whose result the proposer may still ask for. Results below it
            are deleted (RIFL, Lee et al., SOSP 2015, section 3).
    """

    proposer: str
    sequence: int
    low: int = 0


class Server(msgspec.Struct, frozen=True, kw_only=True):
    """Member of the cluster."""

    id: str
    name: str
    address: str  #: "host:port" of the Raft listener
    voter: bool = True


class ReplicaStatus(msgspec.Struct, frozen=True, kw_only=True):
    """State of a replica, as this server sees it."""

    id: str
    role: Role
    term: int
    leader_id: str | None
    commit_index: int
    applied_index: int
    last_log_index: int
    first_log_index: int
    last_snapshot_index: int
    servers: tuple[Server, ...]
    leader_contact_age_s: float | None  #: `ReplicaAPI.state_age_s`; None if that is infinite
    is_caught_up: bool = True  #: see `raftreg.raft.reads.catch_up`
    sync_s: float = 0.0  #: see `PeerStatus`
    peers: dict[str, PeerStatus] = {}
    level: int = 0  #: feature level of the cluster, as this server's configuration has it
    removed: bool = False  #: the cluster has removed this server, so its state is no longer updated
    why_no_leader: str = ""  #: "" if there is a leader, or an election should succeed
    #: Raft addresses of further live processes with the id of a server, by that id.
    copies_at: dict[str, list[str]] = {}
    #: Raft addresses of new, empty servers that have the name of a missing member, by its id.
    replacements: dict[str, str] = {}
    #: Id of the server that passes on the messages for a peer whose path is cut, by the peer's id.
    detours: dict[str, str] = {}
    #: Highest feature level that a member allows, by its id, if this version knows a higher one.
    level_holds: dict[str, int] = {}
    #: Fingerprints of the keys or CAs of this server and its connected peers, as a text by id.
    credentials: dict[str, str] = {}
    #: "refused" or "unreachable", by the Raft addresses whose last dial got no connection.
    dial_failures: dict[str, str] = {}


class PeerStatus(msgspec.Struct, frozen=True, kw_only=True):
    """State of a peer, as this server sees it.

    Attributes:
        connected: Messages can be sent to it.
        match_index: Highest log index that it is known to have; 0 unless this server leads.
        contact_age_s: Seconds since its last response if this server leads, otherwise since its
            connection was lost (0 while it is connected); None without any contact.
        round_trip_s: Seconds that a message to it and back usually takes; 0 on followers.
        sync_s: Seconds that its syncs usually take, or that the present one has taken if that is
            longer; 0 unless this server leads.
    """

    connected: bool
    match_index: int = 0
    contact_age_s: float | None = None
    round_trip_s: float = 0.0
    sync_s: float = 0.0


class StateMachine(Protocol):
    """State that a replica replicates. All calls run on the event loop, in log order.

    Attributes:
        oldest_level: Lowest feature level at which this version proposes commands. A leader raises
            a lower level to it at once, and peers that do not support it are refused.
        newest_level: Highest feature level that this version supports. The cluster's level rises to
            it once every member supports it.
    """

    oldest_level: int
    newest_level: int

    @property
    def size_bytes(self) -> int:
        """Approximate size of the state. Cheap. The log is shortened after it has fallen."""
        ...

    @property
    def erased_index(self) -> int:
        """A number that rises with each erasure; 0 before the first. Older files then go."""
        ...

    def raise_level(self, level: int) -> None:
        """Set the feature level for the following commands. The level may be unchanged."""
        ...

    def apply(self, command: bytes, time_ms: int) -> Any:
        """Apply a command and return the result.

        An invalid command returns a refusal as its result. An exception stops the server.

        Args:
            command: Bytes that were proposed.
            time_ms: Cluster time of the entry, in milliseconds; it never decreases.
        """
        ...

    def entry_applied(self, raft_index: int) -> None:
        """Called once after all commands of a log entry were applied; watchers can be notified."""
        ...

    def snapshot(self) -> Iterator[bytes]:
        """Make shallow copies of the state at once, and return an iterator over the encoded chunks.

        The iterator runs in a worker thread. Chunks should be small (about 64 KiB), since the
        interpreter's lock is held while one is encoded.
        """
        ...

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the whole state. Raises an exception if the chunks are no complete snapshot."""
        ...

    def has_ended(self, owner: str) -> bool:
        """Return whether an owner of request ids can send no more requests, by the state alone."""
        ...

    def has_data(self, result: Any) -> bool:
        """Return whether a result of `apply` has data that an erasure may name."""
        ...

    def result_bytes(self, result: Any) -> int:
        """Return the size of a result of `apply` when it is encoded, or more. Cheap."""
        ...

    def encode_result(self, result: Any) -> bytes:
        """Encode a result of `apply`, to store it with the applied requests in a snapshot.

        A large result may have been replaced by `raftreg.raft.dedup.Forgotten`.
        """
        ...

    def decode_result(self, data: bytes) -> Any:
        """Decode a result that `encode_result` has encoded."""
        ...


class ReplicaAPI(Protocol):
    """Interface of a replica."""

    async def start(self, *, begin: bool = True) -> None:
        """Open log and listener. On return this server takes part, but there may be no leader yet.

        Args:
            begin: False: form or join no cluster before `begin` is called.
        """
        ...

    def begin(self) -> None:
        """Allow this server to form or join a cluster, once the rest of the process runs."""
        ...

    async def stop(self) -> None:
        """Hand over leadership if possible, then close log and listener."""
        ...

    async def propose(
        self,
        command: bytes,
        *,
        timeout_s: float = 10.0,
        request_id: RequestId | None = None,
        in_term: int | None = None,
        load: float = 0.0,
    ) -> Any:
        """Replicate a command and return the result of `apply` on this server.

        Args:
            command: Bytes for `StateMachine.apply`, at most 1.5 MiB.
            timeout_s: Time limit in seconds.
            request_id: Id for retries by the caller; None to let the replica choose one.
            in_term: Append the command only if this server leads this term; never forward or retry
                it.
            load: Work of applying the command. Commands share a log entry up to a sum of 1.

        Raises:
            NoLeader: No leader was reachable, perhaps for less than `timeout_s`; nothing was
                proposed.
            NotProposed: Too many proposals wait, or the server is stopping; nothing was proposed.
            TooLarge: The command is too large.
            StoreFull: The command is not small, and the log can't be shortened, as on a full disk.
            UnknownOutcome: The command was proposed but not confirmed in time: it may still commit.
        """
        ...

    async def read_index(self, timeout_s: float = 5.0) -> int:
        """Wait until this server's state is at least as new as at the time of the call.

        A read after this is linearizable. It works on every server, and concurrent callers share a
        round of messages (Raft dissertation, section 6.4).

        Returns:
            The log index that was committed at the time of the call and is applied now.

        Raises:
            NoLeader: Leadership could not be confirmed in time.
        """
        ...

    async def ask_leader(self, payload: bytes, *, timeout_s: float = 5.0) -> bytes:
        """Send a request to the leader outside the log, and return the response.

        This server may be the leader itself.

        Raises:
            NoLeader: There is no leader, or it did not respond in time. It may have handled the
                request, so requests must be safe to repeat.
        """
        ...

    def on_leader_request(self, answer: Callable[[bytes], Awaitable[bytes]]) -> None:
        """Set the handler for requests to this server as the leader. It may raise NoLeader."""
        ...

    def on_role_change(self, changed: Callable[[Role, int], None]) -> None:
        """Add a callback for (role, term).

        LEADER is reported only after the no-op entry of the term was applied here. From then on the
        local state contains everything that was committed before.
        """
        ...

    def status(self) -> ReplicaStatus:
        """Return the current state. Cheap."""
        ...

    async def measure_disk(self) -> int | None:
        """Measure the disk, and keep the log within its space. To be called every few seconds.

        Returns:
            The largest state in bytes for whose snapshots there is room; None if it is unknown, or
                if there is no disk.
        """
        ...

    def cluster_time_ms(self) -> int:
        """Return the cluster time, in milliseconds, that a command proposed now would get."""
        ...

    def record_time(self) -> None:
        """Write the cluster time into the log, if this server leads and writes nothing else."""
        ...

    def state_age_s(self) -> float:
        """Return how long ago this server's state was last known to be complete. Cheap.

        The age is infinite until the server has caught up once; see `raftreg.raft.reads.catch_up`.
        """
        ...

    async def add_server(self, server: Server, *, timeout_s: float = 60.0) -> None:
        """Add a server as a non-voter, and promote it once it has caught up.

        Raises:
            InvalidRequest: Its name belongs to another server, or the cluster is full or refuses
                it.
            NotProposed: The change was not committed in time.
            NoLeader: There was no leader in time.
        """
        ...

    async def remove_server(self, server_id: str, *, timeout_s: float = 30.0) -> None:
        """Remove a server. If it is the leader, it hands over leadership first.

        Raises:
            NotFound: There is no such server.
            InvalidRequest: It is the last voter.
            NotProposed: The change was not committed in time.
            NoLeader: There was no leader in time.
        """
        ...

    async def transfer_leadership(self, server_id: str | None = None) -> str:
        """Transfer leadership to a server, or to the follower with the longest log if None.

        Returns:
            Id of the new leader.

        Raises:
            NotFound: There is no voter with this id.
            Rejected: No other voter is connected.
            NotProposed: The server did not take over in time.
            NoLeader: There was no leader in time.
        """
        ...
