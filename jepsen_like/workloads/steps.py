"""Operations that consist of several requests, each of which may end the operation.

A workload describes an operation that succeeds. A request that fails raises `Ended`, and `Stepwise`
turns that into the completion.
"""

from abc import abstractmethod
from collections.abc import Mapping
from typing import Any

import msgspec

from jepsen_like.client import Client, NoResponse, NotSent, Response, outcome
from jepsen_like.history import Type
from jepsen_like.workloads.base import Completion, Context, Invocation, Workload

REASON_CHARS_MAX = 120


class Ended(Exception):
    """An operation ended before its last request.

    Args:
        type: FAIL or INFO.
        reason: Reason.
        raft_index: The registry's index in the last response.
    """

    def __init__(self, type: Type, reason: str, raft_index: int | None = None) -> None:  # noqa: A002
        super().__init__(reason)
        self.type = type
        self.reason = reason
        self.raft_index = raft_index


class Stepwise(Workload):
    """A workload whose operations are sequences of requests to one server."""

    async def invoke(self, context: Context, invocation: Invocation) -> Completion:
        """Execute an operation once; see `Workload.invoke`."""
        node = self.node_for(context, invocation)
        try:
            return await self.steps(context, node, invocation)
        except Ended as ended:
            return Completion(
                ended.type, invocation.value, node, ended.raft_index, error=ended.reason
            )

    def node_for(self, context: Context, invocation: Invocation) -> str:
        """Return the server or agent for an operation: that of the invocation, else any server."""
        return invocation.node or context.rng.choice(context.servers)

    @abstractmethod
    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute the operation.

        Raises:
            Ended: A request failed.
        """


async def write(
    client: Client,
    node: str,
    method: str,
    path: str,
    *,
    params: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
) -> Response:
    """Send a request that may change data; return the response if it succeeded.

    Raises:
        Ended: FAIL if it definitely had no effect, INFO if the outcome is unknown.
    """
    try:
        response = await client.request(
            node, method, path, params=params, headers=headers, body=body
        )
    except NotSent as error:
        raise Ended(Type.FAIL, f"not sent: {error}") from error
    except NoResponse as error:
        raise Ended(Type.INFO, f"no answer: {error}") from error
    kind = outcome(response)
    if kind is not Type.OK:
        raise Ended(kind, refusal(response), response.index)
    return response


async def read(
    client: Client,
    node: str,
    path: str,
    *,
    params: Mapping[str, str] | None = None,
    timeout_s: float = 5.0,
) -> Response:
    """Send a GET; return a response of status 200, or 404 for something absent.

    Raises:
        Ended: Always FAIL, because a read has no effect.
    """
    try:
        response = await client.request(node, "GET", path, params=params, timeout_s=timeout_s)
    except (NotSent, NoResponse) as error:
        raise Ended(Type.FAIL, f"no answer: {error}") from error
    absent = response.status == 404 and response.index is not None
    if response.status != 200 and not absent:
        raise Ended(Type.FAIL, refusal(response), response.index)
    return response


def decoded(response: Response, type_: Any) -> Any:
    """Return the body of the response to a write as JSON of a type; raise as `readable`."""
    return readable(response.body, type_)


def shown(response: Response, type_: Any) -> Any:
    """Return the body of the response to a read as JSON of a type.

    Raises:
        Ended: FAIL: the body is of another type.
    """
    try:
        return readable(response.body, type_)
    except Ended as ended:
        raise Ended(Type.FAIL, ended.reason, response.index) from ended


def readable(data: bytes, type_: Any) -> Any:
    """Decode JSON of a type.

    Raises:
        Ended: INFO: the data is of another type, so the effect of the request is unknown.
    """
    try:
        return msgspec.json.decode(data, type=type_)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Ended(Type.INFO, f"the answer can't be read: {error}") from error


def refusal(response: Response) -> str:
    """Return status, error code and text of an error response, in one line."""
    text = response.body[:REASON_CHARS_MAX].decode("utf-8", "replace").strip()
    code = response.headers.get("x-raftreg-error", "")
    return " ".join(part for part in (str(response.status), code, text) if part)
