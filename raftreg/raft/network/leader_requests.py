"""Requests to the leader outside the log, over the connections between servers.

Their messages have the types "question" and "answer".
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from raftreg.errors import NoLeader, RaftregError, Unreachable
from raftreg.raft.cluster.state import Cluster
from raftreg.raft.messages import check_fields
from raftreg.raft.network.detours import Detours
from raftreg.raft.network.wire import Message
from raftreg.raft.node_runner import NodeRunner

Handler = Callable[[bytes], Awaitable[bytes]]
#: Requests of peers that are handled at the same time; further ones are dropped, and repeated.
HANDLED_MAX = 4_096
#: Time limit for one attempt; the request is then repeated until its caller's time limit.
_ATTEMPT_S = 1.5
_RETRY_S = 0.02


class RemoteError(RaftregError):
    """The handler on the other server raised an error.

    Attributes:
        remote_code: Code of that error.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.remote_code = code


class PeerRequests:
    """Client and server side of requests between two servers.

    `Replica` passes each received message to `receive`.

    Args:
        send: Sends a message to a peer; returns False if it was dropped.
        spawn: Runs a coroutine as a task.
        first_id: The ids of the requests are above it.
    """

    def __init__(
        self,
        send: Callable[[str, Message], bool],
        spawn: Callable[[Coroutine[Any, Any, None]], object],
        first_id: int = 0,
    ) -> None:
        self._send = send
        self._spawn = spawn
        self._last_id = first_id
        self._pending: dict[int, tuple[str, asyncio.Future[bytes]]] = {}
        self._handlers: dict[str, Handler] = {}
        self._handled_now = 0

    def set_handler(self, channel: str, handler: Handler) -> None:
        """Set the function that handles the requests on a channel."""
        self._handlers[channel] = handler

    async def handle(self, channel: str, payload: bytes) -> bytes:
        """Handle a request on this server.

        Raises:
            NoLeader: The channel has no handler.
        """
        handler = self._handlers.get(channel)
        if handler is None:
            raise NoLeader
        return await handler(payload)

    async def request(self, peer: str, channel: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request to a peer and return the response.

        Raises:
            Unreachable: The request was not sent, or no response arrived in time.
            RemoteError: The handler of the peer raised an error.
        """
        self._last_id += 1
        request_id = self._last_id
        future: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()
        self._pending[request_id] = (peer, future)
        message = {"type": "question", "id": request_id, "channel": channel, "payload": payload}
        try:
            if not self._send(peer, message):
                raise Unreachable("the leader is not connected")
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            raise Unreachable("the leader did not answer in time") from None
        finally:
            del self._pending[request_id], future  # its error refers to this frame

    def peer_disconnected(self, peer: str) -> None:
        """Fail the pending requests to a peer: they may be lost."""
        for asked_peer, future in list(self._pending.values()):
            if asked_peer == peer and not future.done():
                future.set_exception(Unreachable("the connection to the leader broke"))

    def receive(self, sender: str, message: Message) -> bool:
        """Process a request or response; return False for any other message.

        Raises:
            ProtocolViolation: A field is missing or has a wrong type.
        """
        if message["type"] not in {"question", "answer"}:
            return False
        check_fields(sender, message)
        if message["type"] == "answer":
            self._receive_response(sender, message)
        elif self._handled_now < HANDLED_MAX:
            self._handled_now += 1
            self._spawn(self._respond(sender, message))
        return True

    async def _respond(self, sender: str, message: Message) -> None:
        """Handle a request and send the response, or the code and text of a `RaftregError`.

        After any other exception there is no response, and the request times out.
        """
        response: Message = {"type": "answer", "id": message["id"]}
        try:
            response["payload"] = await self.handle(message["channel"], message["payload"])
        except RaftregError as error:
            response["code"], response["error"] = error.code, error.message
        finally:
            self._handled_now -= 1
        self._send(sender, response)

    def _receive_response(self, sender: str, message: Message) -> None:
        """Resolve the request that a response belongs to. A late or unknown one is ignored."""
        peer, future = self._pending.get(message["id"], ("", None))
        if future is None or future.done() or peer != sender:
            return
        if "payload" in message:
            future.set_result(message["payload"])
        else:
            future.set_exception(RemoteError(message["code"], message["error"]))


class LeaderRequests:
    """Sends requests to the current leader, which may be this server.

    `Replica.ask_leader` and `MembershipChanges` use it.

    Args:
        requests: Sends them.
        cluster: Explains why there is no leader.
        network: Knows whether the leader is connected.
        runner: Runs this server's node.
    """

    def __init__(
        self,
        requests: PeerRequests,
        cluster: Cluster,
        network: Detours,
        runner: NodeRunner,
    ) -> None:
        self._requests = requests
        self._cluster = cluster
        self._network = network
        self._runner = runner

    async def request(self, channel: str, payload: bytes, timeout_s: float) -> bytes:
        """Send a request and return the response; repeat it after a failure or leader change.

        Raises:
            NoLeader: No leader responded in time. A handler may have run all the same.
            RemoteError: The handler of the leader raised an error.
        """
        self._cluster.check_not_removed()
        try:
            async with asyncio.timeout(timeout_s):
                while True:
                    await self._runner.until(self._leader_reachable, timeout_s)
                    try:
                        return await self._request_once(channel, payload)
                    except Unreachable, NoLeader:
                        await asyncio.sleep(_RETRY_S)
                    except RemoteError as error:
                        if error.remote_code != NoLeader.code:
                            raise
                        await asyncio.sleep(_RETRY_S)
        except TimeoutError:
            raise self._cluster.no_leader() from None

    async def _request_once(self, channel: str, payload: bytes) -> bytes:
        """Send a request to the leader, or handle it here if this server leads."""
        node = self._runner.node
        if node.leads:
            return await self._requests.handle(channel, payload)
        leader = node.leader_id
        if leader is None:
            raise self._cluster.no_leader()
        return await self._requests.request(
            leader, channel, payload, _ATTEMPT_S + 2 * node.commit_s()
        )

    def _leader_reachable(self) -> bool:
        """Return True if this server leads or is connected to the leader."""
        node = self._runner.node
        leader = node.leader_id
        return node.leads or (leader is not None and self._network.connected(leader))
