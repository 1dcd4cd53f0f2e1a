"""In-memory replica of a single server, for `raftreg dev`."""

from collections.abc import Awaitable, Callable
from typing import Any

from raftreg.errors import NotFound, NotProposed, Rejected, TooLarge
from raftreg.raft.api import ReplicaStatus, RequestId, Role, Server, StateMachine
from raftreg.raft.dedup import AppliedRequests
from raftreg.raft.entries import COMMAND_BYTES_MAX
from raftreg.runtime.clock import Clock


class InMemoryReplica:
    """Applies every proposal at once. The state is lost when the process ends.

    Args:
        server: This server, the only member.
        machine: The state machine.
        clock: Source of cluster time.
    """

    TERM = 1

    def __init__(self, server: Server, machine: StateMachine, clock: Clock) -> None:
        self._server = server
        self._machine = machine
        self._clock = clock
        self._index = 1
        self._applied = AppliedRequests()
        self._stopped = False
        self._answer: Callable[[bytes], Awaitable[bytes]] | None = None
        self._role_changed: list[Callable[[Role, int], None]] = []
        machine.raise_level(machine.newest_level)

    async def start(self, *, begin: bool = True) -> None:
        """Become the leader at once."""
        del begin
        for changed in self._role_changed:
            changed(Role.LEADER, self.TERM)

    def begin(self) -> None:
        """Do nothing: there is no other server."""

    async def stop(self) -> None:
        """Refuse all further proposals."""
        self._stopped = True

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
        del timeout_s, load
        if len(command) > COMMAND_BYTES_MAX:
            raise TooLarge(f"a command holds at most {COMMAND_BYTES_MAX} bytes")
        if self._stopped or in_term not in (None, self.TERM):
            raise NotProposed("the server is stopping")
        if request_id is not None:
            known, result = self._applied.seen(request_id.proposer, request_id.sequence)
            if known:
                return result
        self._index += 1
        result = self._machine.apply(command, self.cluster_time_ms())
        if request_id is not None:
            proposer, sequence, low = request_id.proposer, request_id.sequence, request_id.low
            self._applied.record(
                proposer, sequence, low, result, self._machine.result_bytes(result)
            )
        self._machine.entry_applied(self._index)
        return result

    async def read_index(self, timeout_s: float = 5.0) -> int:
        """Return the index at once: the state of a single server is always current."""
        del timeout_s
        return self._index

    async def ask_leader(self, payload: bytes, *, timeout_s: float = 5.0) -> bytes:
        """Handle the request on this server. Raises `NotProposed` if there is no handler."""
        del timeout_s
        if self._answer is None:
            raise NotProposed("there is no handler for requests to the leader")
        return await self._answer(payload)

    def on_leader_request(self, answer: Callable[[bytes], Awaitable[bytes]]) -> None:
        """See `ReplicaAPI.on_leader_request`."""
        self._answer = answer

    def on_role_change(self, changed: Callable[[Role, int], None]) -> None:
        """See `ReplicaAPI.on_role_change`."""
        self._role_changed.append(changed)

    async def measure_disk(self) -> int | None:
        """Return None: there is no disk."""
        return None

    def cluster_time_ms(self) -> int:
        """Return the time of this server's clock."""
        return int(self._clock.monotonic() * 1000)

    def record_time(self) -> None:
        """Do nothing: there is no log."""

    def state_age_s(self) -> float:
        """Return 0: the state of a single server is always current."""
        return 0.0

    def status(self) -> ReplicaStatus:
        """Return the status of the leader of term 1."""
        return ReplicaStatus(
            id=self._server.id,
            role=Role.LEADER,
            term=self.TERM,
            leader_id=self._server.id,
            commit_index=self._index,
            applied_index=self._index,
            last_log_index=self._index,
            first_log_index=1,
            last_snapshot_index=0,
            servers=(self._server,),
            leader_contact_age_s=0.0,
            level=self._machine.newest_level,
        )

    async def add_server(self, server: Server, *, timeout_s: float = 60.0) -> None:
        """Raise `Rejected`: there is no log that another server could copy."""
        del server, timeout_s
        raise Rejected("this is `raftreg dev`: start servers with `raftreg server` for a cluster")

    async def remove_server(self, server_id: str, *, timeout_s: float = 30.0) -> None:
        """Raise `Rejected`: the only server can't be removed."""
        del server_id, timeout_s
        raise Rejected("the only server can't be removed")

    async def transfer_leadership(self, server_id: str | None = None) -> str:
        """Return this server's id if it is named; there is no other server.

        Raises:
            NotFound: Another server is named.
            Rejected: No server is named, and no other one can take over.
        """
        if server_id is None:
            raise Rejected("no other voter is connected: nobody can take over")
        if server_id != self._server.id:
            raise NotFound(f"no server {server_id!r}")
        return self._server.id
