"""Batches lease renewals on their way to the leader.

At most `REQUESTS_MAX` requests are in flight; renewals that arrive meanwhile form the next one,
like the group commit of a log. So an idle server adds no delay. Each request costs a round of Raft
messages, so a server that many hosts renew at sends only one every `BATCH_EVERY_S`.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Annotated, Final, Literal

import msgspec
import structlog

from raftreg.core.drains import COUNTED_MAX, DrainOrders
from raftreg.core.expiry.clones import Clones
from raftreg.errors import NoLeader, NotProposed, RaftregError
from raftreg.http.overload.signs import OverloadSigns
from raftreg.mesh.chaos.orders import HostReport, Order
from raftreg.runtime.tracebacks import without_frames
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest

BATCH_MAX = 2_000  #: renewals in one request to the leader
WAITING_MAX = 50_000
RESPONSE_TIMEOUT_S = 2.0  #: less than an agent waits, so that it gets the leader's error
REQUESTS_MAX = 4
BUSY_PER_S = 100  #: renewals of nodes above which batches are paced
BATCH_EVERY_S = 0.1
CALLBACKS_PER_TURN = 200
ADDRESS_CHARS_MAX = 1024

LeaseStatus = Literal["ok", "sync", "unknown"]

_log = structlog.get_logger(__name__)


class NodeRenewal(msgspec.Struct, frozen=True):
    """Renewal of a node's lease by its agent.

    Attributes:
        name: Name of the node.
        id: UUID of the node.
        digest: Hash of the rows that the agent believes to be registered (`core.catalog.digest`).
            Before a planned restart: `raftreg.core.expiry.lease.RESTART_DIGEST`.
        ttl_s: Requested term of the lease, in seconds.
        chaos: What the host agrees to; None: to no chaos experiments.
        address: Address of the host; "": the registered one.
        revives: False leaves a critical node as it is: the agent has changes to send first.
        process: Random id of the agent's process.
        connections: Open connections by the id of an instance, if a drain has asked for them.
    """

    name: str
    id: str = ""
    digest: str = ""
    ttl_s: float = 3.0
    chaos: HostReport | None = None
    address: Annotated[str, msgspec.Meta(max_length=ADDRESS_CHARS_MAX)] = ""
    revives: bool = True
    process: Annotated[str, msgspec.Meta(max_length=64)] = ""
    connections: Annotated[dict[str, int], msgspec.Meta(max_length=COUNTED_MAX)] | None = None


class Renewal(msgspec.Struct, frozen=True):
    """Renewals of nodes, and of sessions by their ids."""

    nodes: tuple[NodeRenewal, ...] = ()
    sessions: tuple[str, ...] = ()

    def __len__(self) -> int:
        return len(self.nodes) + len(self.sessions)


class Batch(Renewal, frozen=True):
    """The renewals that a server passes on to the leader.

    Attributes:
        server: Name of that server.
        overload: Its present sign of overload; "" for none.
        repeats: Always True. Otherwise a leader of 0.5 sends no `RenewalResponse.undecided`.
    """

    server: str = ""
    overload: str = ""
    repeats: bool = True


class RenewalResponse(msgspec.Struct, frozen=True):
    """Result of a batch.

    Attributes:
        nodes: By name: "ok"; "sync": renewed, but the registry holds other rows than the agent; or
            "unknown": there is no such lease.
        sessions: By id: the session exists.
        index: Registry index of the leader.
        orders: Faults that hosts must carry out now, by name of the node. Missing: none.
        drains: Orders for the hosts with a drain, likewise.
        clones: Nodes whose lease is renewed from two addresses, by name.
        undecided: Nodes and sessions without a result, since their expiry or revival is being
            replicated. `RenewalQueue` repeats their renewals.
    """

    nodes: dict[str, LeaseStatus] = {}
    sessions: dict[str, bool] = {}
    index: int = 0
    orders: dict[str, tuple[Order, ...]] = {}
    drains: dict[str, DrainOrders] = {}
    clones: dict[str, Clones] = msgspec.field(default={}, name="twins")
    undecided: frozenset[str] = frozenset()


RENEW: Final = LeaderRequest(b"", Batch, RenewalResponse)

Done = Callable[[RenewalResponse | RaftregError], None]
#: A renewal, its callback, and the loop's time at which it is overdue.
_Waiting = tuple[Renewal, Done, float]


class RenewalQueue:
    """Collects renewals and sends them to the leader.

    Args:
        leader: Sends the requests.
        overload: Signs of this server, which the leader learns with each batch.
        server: Name of this server.

    Attributes:
        is_busy: More than `BUSY_PER_S` hosts have renewed here in a second, as of the last batch.
    """

    def __init__(self, leader: LeaderChannel, overload: OverloadSigns, server: str) -> None:
        self._leader = leader
        self._overload = overload
        self._server = server
        self._waiting: deque[_Waiting] = deque()
        self._waiting_count = 0
        self._wake = asyncio.Event()
        #: Renewals of nodes that were sent since a time of the loop, at most a second ago.
        self._sent, self._sent_since_s = 0, float("-inf")
        self._busy_until_s = float("-inf")
        self.is_busy = False

    def submit(self, renewal: Renewal, done: Done) -> None:
        """Renew leases, without a task or a future.

        Args:
            renewal: The leases.
            done: Called once, in a later turn of the loop, with the response or the error of
                `renew`. The response may cover other leases as well.

        Raises:
            NotProposed: Too many renewals wait already; `done` is not called.
        """
        if self._waiting_count + len(renewal) > WAITING_MAX:
            raise NotProposed("too many renewals are waiting: try again later")
        self._add((renewal, done, asyncio.get_running_loop().time() + RESPONSE_TIMEOUT_S))

    async def renew(self, renewal: Renewal) -> RenewalResponse:
        """Renew leases. The response may cover other leases as well.

        Raises:
            NoLeader: The leader did not confirm it; repeating is safe.
            NotProposed: Too many renewals wait already.
        """
        future: asyncio.Future[RenewalResponse | RaftregError]
        future = asyncio.get_running_loop().create_future()
        self.submit(renewal, lambda result: None if future.done() else future.set_result(result))
        result = await future
        if isinstance(result, RaftregError):
            # A batch shares its error, whose traceback would grow with each caller.
            raise result.with_traceback(None)
        return result

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        """Send batches until cancelled.

        Args:
            tasks: Runs the requests in flight.
        """
        slots = asyncio.Semaphore(REQUESTS_MAX)
        while True:
            self._wake.clear()
            if not self._waiting:
                await self._wake.wait()
            await slots.acquire()
            now_s = asyncio.get_running_loop().time()
            batch, overdue = self._take(now_s)
            if overdue:
                tasks.create_task(self._answer(overdue, NoLeader()), name="overdue renewals")
            sending = tasks.create_task(self._send(batch), name="renewals")
            sending.add_done_callback(lambda _: slots.release())
            self._count(batch, now_s)
            if self.is_busy and self._waiting_count < BATCH_MAX:
                await asyncio.sleep(BATCH_EVERY_S)

    def _add(self, waiting: _Waiting) -> None:
        self._waiting.append(waiting)
        self._waiting_count += len(waiting[0])
        self._wake.set()

    def _take(self, now_s: float) -> tuple[list[_Waiting], list[_Waiting]]:
        """Remove the next batch from the queue, and the overdue renewals in front of it."""
        batch: list[_Waiting] = []
        overdue: list[_Waiting] = []
        count = 0
        while self._waiting and count < BATCH_MAX:
            renewal, _, overdue_s = waiting = self._waiting.popleft()
            size = len(renewal)
            self._waiting_count -= size
            if overdue_s < now_s:
                overdue.append(waiting)
            else:
                batch.append(waiting)
                count += size
        return batch, overdue

    def _count(self, batch: list[_Waiting], now_s: float) -> None:
        """Count a batch, and set `is_busy`.

        Sessions don't count: one client that renews in a loop must not be slowed down.
        """
        if now_s - self._sent_since_s >= 1.0:
            self._sent, self._sent_since_s = 0, now_s
        self._sent += sum(len(renewal.nodes) for renewal, _, _ in batch)
        if self._sent > BUSY_PER_S:
            self._busy_until_s = self._sent_since_s + 2.0
        self.is_busy = now_s < self._busy_until_s

    async def _send(self, batch: list[_Waiting]) -> None:
        """Send a batch, and pass the response or the error to all that wait for it."""
        if not batch:
            return
        request = Batch(
            nodes=tuple([node for renewal, _, _ in batch for node in renewal.nodes]),
            sessions=tuple([session for renewal, _, _ in batch for session in renewal.sessions]),
            server=self._server,
            overload=self._overload.reason,
        )
        result: RenewalResponse | RaftregError
        try:
            result = await self._leader.send(RENEW, request, timeout_s=RESPONSE_TIMEOUT_S)
        except RaftregError as error:
            result = without_frames(error)
        await self._answer(batch, result)

    async def _answer(self, batch: list[_Waiting], result: RenewalResponse | RaftregError) -> None:
        """Call the callbacks, some in each turn of the loop. Undecided renewals wait again."""
        undecided = result.undecided if isinstance(result, RenewalResponse) else None
        for number, waiting in enumerate(batch, 1):
            renewal, done, _ = waiting
            if undecided and _names_any(renewal, undecided):
                self._add(waiting)
                continue
            try:
                done(result)
            except Exception:  # noqa: BLE001 - the other renewals must get their response
                _log.exception("renewal_not_answered")
            if number % CALLBACKS_PER_TURN == 0:
                await asyncio.sleep(0)


def _names_any(renewal: Renewal, leases: frozenset[str]) -> bool:
    """Return whether a renewal is for one of these nodes or sessions."""
    return not leases.isdisjoint((*(node.name for node in renewal.nodes), *renewal.sessions))
