"""Typed requests from any server to the leader, outside the log.

Requests and responses are msgpack. A prefix tells the kinds of request apart; prefixes and fields
are part of the protocol between servers of different versions.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

import msgspec

from raftreg.decoding import MsgpackDecoder
from raftreg.errors import InvalidRequest, NotFound, NotProposed
from raftreg.raft.api import ReplicaAPI, ReplicaStatus

_Handler = Callable[[Any], Awaitable[Any]]

_encode: Final = msgspec.msgpack.Encoder().encode


class LeaderRequest[Request, Response]:
    """A kind of request.

    Args:
        prefix: Bytes in front of the request; empty for at most one kind.
        request: Type of the request. NoneType: the prefix is all that is sent.
        response: Type of the response.
    """

    def __init__(self, prefix: bytes, request: type[Request], response: type[Response]) -> None:
        self.prefix = prefix
        self._requests: MsgpackDecoder[Request] | None = None
        if request is not type(None):
            self._requests = MsgpackDecoder(request)
        self._responses = MsgpackDecoder[Response](response)

    def encode(self, request: Request) -> bytes:
        """Encode a request with its prefix."""
        return self.prefix if self._requests is None else self.prefix + _encode(request)

    def decode(self, payload: bytes) -> Request | None:
        """Decode a request.

        Raises:
            msgspec.DecodeError: The payload is invalid.
        """
        if self._requests is None:
            return None
        return self._requests.decode(payload[len(self.prefix) :])

    def decode_response(self, data: bytes) -> Response:
        """Decode a response.

        Raises:
            NotProposed: It is invalid: the leader runs another version.
        """
        try:
            return self._responses.decode(data)
        except msgspec.DecodeError as error:
            raise NotProposed(f"the leader's answer can't be read: {error}") from error


#: The leader's own status: only the leader knows how far the other servers have come.
STATUS: Final = LeaderRequest(b"\xa6status", type(None), ReplicaStatus)


class Refusable(msgspec.Struct, frozen=True):
    """Response to a request that the leader may refuse.

    Attributes:
        body: The result.
        error: Reason of the refusal; "" for a result.
        missing: The refusal is a `NotFound`.
    """

    body: bytes = b""
    error: str = ""
    missing: bool = False

    @staticmethod
    async def of(result: Awaitable[bytes]) -> Refusable:
        """Await a result; an InvalidRequest or NotFound becomes a refusal."""
        try:
            return Refusable(await result)
        except (InvalidRequest, NotFound) as error:
            return Refusable(error=error.message, missing=isinstance(error, NotFound))

    def unwrap(self) -> bytes:
        """Return the result.

        Raises:
            InvalidRequest, NotFound: The leader refused the request.
        """
        if self.error:
            raise (NotFound if self.missing else InvalidRequest)(self.error)
        return self.body


class LeaderChannel:
    """Sends requests to the leader, and handles those of other servers while this one leads.

    Args:
        replica: Carries the messages.
    """

    def __init__(self, replica: ReplicaAPI) -> None:
        self._replica = replica
        self._handlers: list[tuple[LeaderRequest[Any, Any], _Handler]] = []
        replica.on_leader_request(self._answer)

        async def status(_: None) -> ReplicaStatus:
            return replica.status()

        self.handle(STATUS, status)

    def handle[Request, Response](
        self,
        kind: LeaderRequest[Request, Response],
        handler: Callable[[Request], Awaitable[Response]],
    ) -> None:
        """Set the handler of a kind of request. It may raise NoLeader."""
        assert all(each is kind or each.prefix != kind.prefix for each, _ in self._handlers)
        self._handlers.append((kind, handler))
        # The empty prefix fits all requests, so it comes last.
        self._handlers.sort(key=lambda each: len(each[0].prefix), reverse=True)

    async def send[Request, Response](
        self,
        kind: LeaderRequest[Request, Response],
        request: Request,
        *,
        timeout_s: float = 5.0,
    ) -> Response:
        """Send a request to the leader, which may be this server.

        The request is sent again if the response is late, so its handler must accept repetitions.

        Raises:
            NoLeader: There is no leader, or it did not answer in time. It may have handled the
                request.
            NotProposed: The response is invalid.
        """
        data = await self._replica.ask_leader(kind.encode(request), timeout_s=timeout_s)
        return kind.decode_response(data)

    async def _answer(self, payload: bytes) -> bytes:
        """Handle a request on the leader with the handler of its kind, and encode the response.

        Raises:
            NotProposed: This version does not know the request, or can't decode it.
        """
        for kind, handler in self._handlers:
            if payload.startswith(kind.prefix):
                try:
                    request = kind.decode(payload)
                except msgspec.DecodeError as error:
                    raise NotProposed(f"Request decode failed: {error}") from error
                return _encode(await handler(request))
        raise NotProposed("the leader runs a version that does not know this request")
