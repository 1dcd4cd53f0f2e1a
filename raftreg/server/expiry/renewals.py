"""Batches lease renewals on their way to the leader.

At most `REQUESTS_MAX` requests are in flight; renewals that arrive meanwhile form the next one,
like the group commit of a log. So the leader gets few large requests from any number of nodes, an
idle server adds no delay, and a request that waits for a pending expiry does not hold up the
others.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Annotated, Final, Literal

import msgspec

from raftreg.core.twins import Twins
from raftreg.errors import NotProposed, RaftregError
from raftreg.mesh.chaos.orders import HostReport, Order
from raftreg.server.leader_channel import LeaderChannel, LeaderRequest

BATCH_MAX = 2_000  #: renewals in one request to the leader
WAITING_MAX = 50_000
RESPONSE_TIMEOUT_S = 2.0  #: less than an agent waits, so that it gets the leader's error
REQUESTS_MAX = 4
ADDRESS_CHARS_MAX = 1024

LeaseStatus = Literal["ok", "sync", "unknown"]


class NodeRenewal(msgspec.Struct, frozen=True):
    """Renewal of a node's lease by its agent.

    Attributes:
        name: Name of the node.
        id: UUID of the node.
        digest: Hash of the rows that the agent believes to be registered (`raftreg.core.digest`).
        ttl_s: Requested term of the lease, in seconds.
        chaos: What the host agrees to; None: to no chaos experiments.
        address: Address of the host; "" from an earlier version.
        revives: False leaves a critical node as it is: the agent has changes to send first.
    """

    name: str
    id: str = ""
    digest: str = ""
    ttl_s: float = 3.0
    chaos: HostReport | None = None
    address: Annotated[str, msgspec.Meta(max_length=ADDRESS_CHARS_MAX)] = ""
    revives: bool = True


class Renewal(msgspec.Struct, frozen=True):
    """A batch of renewals, of nodes and of sessions by their ids."""

    nodes: tuple[NodeRenewal, ...] = ()
    sessions: tuple[str, ...] = ()

    def __len__(self) -> int:
        return len(self.nodes) + len(self.sessions)


class RenewalResponse(msgspec.Struct, frozen=True):
    """Result of a batch.

    Attributes:
        nodes: By name: "ok"; "sync": renewed, but the registry holds other rows than the agent; or
            "unknown": there is no such lease.
        sessions: By id: the session exists.
        index: Registry index of the leader.
        orders: Faults that hosts must carry out now, by name of the node. Missing: none.
        twins: Nodes whose lease is renewed from two addresses, by name.
    """

    nodes: dict[str, LeaseStatus] = {}
    sessions: dict[str, bool] = {}
    index: int = 0
    orders: dict[str, tuple[Order, ...]] = {}
    twins: dict[str, Twins] = {}


RENEW: Final = LeaderRequest(b"", Renewal, RenewalResponse)

_Waiting = tuple[Renewal, asyncio.Future[RenewalResponse]]


class RenewalQueue:
    """Collects renewals and sends them to the leader.

    Args:
        leader: Sends the requests.
    """

    def __init__(self, leader: LeaderChannel) -> None:
        self._leader = leader
        self._waiting: deque[_Waiting] = deque()
        self._waiting_count = 0
        self._wake = asyncio.Event()

    async def renew(self, renewal: Renewal) -> RenewalResponse:
        """Renew leases. The response may cover other leases as well.

        Raises:
            NoLeader: The leader did not confirm it; repeating is safe.
            NotProposed: Too many renewals wait already.
        """
        if self._waiting_count + len(renewal) > WAITING_MAX:
            raise NotProposed("too many renewals are waiting: try again later")
        response: asyncio.Future[RenewalResponse] = asyncio.get_running_loop().create_future()
        self._waiting.append((renewal, response))
        self._waiting_count += len(renewal)
        self._wake.set()
        return await response

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        """Send batches until cancelled.

        Args:
            tasks: Runs the requests in flight.
        """
        slots = asyncio.Semaphore(REQUESTS_MAX)
        try:
            while True:
                self._wake.clear()
                if not self._waiting:
                    await self._wake.wait()
                await slots.acquire()
                sending = tasks.create_task(self._send(self._take()), name="renewals")
                sending.add_done_callback(lambda _: slots.release())
        finally:
            for _, response in self._waiting:
                response.cancel()
            self._waiting.clear()

    def _take(self) -> list[_Waiting]:
        """Remove the next batch from the queue, without renewals whose client has gone."""
        batch: list[_Waiting] = []
        count = 0
        while self._waiting and (not batch or count < BATCH_MAX):
            renewal, response = self._waiting.popleft()
            self._waiting_count -= len(renewal)
            if not response.done():  # otherwise the client has gone
                batch.append((renewal, response))
                count += len(renewal)
        return batch

    async def _send(self, batch: list[_Waiting]) -> None:
        """Send a batch, and pass the response or the error to all that wait for it."""
        if not batch:
            return
        request = Renewal(
            nodes=tuple(node for renewal, _ in batch for node in renewal.nodes),
            sessions=tuple(session for renewal, _ in batch for session in renewal.sessions),
        )
        try:
            answer = await self._leader.send(RENEW, request, timeout_s=RESPONSE_TIMEOUT_S)
        except RaftregError as error:
            for _, response in batch:
                if not response.done():
                    response.set_exception(error)
            return
        for _, response in batch:
            if not response.done():
                response.set_result(answer)
