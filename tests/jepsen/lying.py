"""Clients that falsify requests or responses, to test that checkers detect it."""

import json
from base64 import b64decode
from collections import defaultdict, deque
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from random import Random
from typing import Any

import msgspec

from jepsen_like.client import Client, Response


class Call(msgspec.Struct):
    """An HTTP request."""

    node: str
    method: str
    path: str
    params: dict[str, str]
    headers: dict[str, str]
    body: bytes
    timeout_s: float

    async def through(self, client: Client) -> Response:
        """Send the request unchanged."""
        return await client.request(
            self.node,
            self.method,
            self.path,
            params=self.params,
            headers=self.headers,
            body=self.body,
            timeout_s=self.timeout_s,
        )

    @property
    def operations(self) -> list[dict[str, Any]]:
        """Key/value operations of a transaction; empty for other requests."""
        if self.path != "/v1/txn":
            return []
        return [item["KV"] for item in json.loads(self.body)]

    @property
    def writes(self) -> bool:
        """True if the request may change data."""
        if self.path == "/v1/txn":
            return any(operation["Verb"] in {"cas", "set"} for operation in self.operations)
        return self.method == "PUT"


class LyingClient:
    """Forwards all requests. Subclasses falsify some of them.

    Args:
        client: Sends the requests.

    Attributes:
        lies: Number of falsified requests and responses.
    """

    def __init__(self, client: Client) -> None:
        self.client = client
        self.rng = Random(3)
        self.lies = 0

    async def request(
        self,
        node: str,
        method: str,
        path: str,
        *,
        params: Mapping[str, str] | None = None,
        headers: Mapping[str, str] | None = None,
        body: bytes = b"",
        timeout_s: float = 5.0,
    ) -> Response:
        """See `Client.request`."""
        call = Call(node, method, path, dict(params or {}), dict(headers or {}), body, timeout_s)
        return await self.answer(call)

    async def answer(self, call: Call) -> Response:
        """Return the response to a request; a subclass may falsify it."""
        return await call.through(self.client)

    def stream(
        self, node: str, path: str, *, params: Mapping[str, str] | None = None
    ) -> AbstractAsyncContextManager[AsyncIterator[bytes]]:
        """See `Client.stream`."""
        return self.client.stream(node, path, params=params)

    async def resolve(self, node: str, name: str, kind: str, timeout_s: float = 2.0) -> list[str]:
        """See `Client.resolve`."""
        return await self.client.resolve(node, name, kind, timeout_s)

    def sometimes(self, share: float) -> bool:
        """Return True for a random share of the calls."""
        return self.rng.random() < share


def json_answer(body: Any, like: Response | None = None) -> Response:
    """Return a response of status 200 with a JSON body."""
    headers = {"x-consul-index": "1"} if like is None else like.headers
    return Response(200, headers, json.dumps(body).encode())


class DropsWrites(LyingClient):
    """Acknowledges some writes without sending them."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        if not call.writes or "/host" in call.path or not self.sometimes(0.1):
            return await call.through(self.client)
        self.lies += 1
        if call.path != "/v1/txn":
            return json_answer(True)
        reads = [op for op in call.operations if op["Verb"] not in {"cas", "set"}]
        rows = [
            {"KV": {"Key": op["Key"], "ModifyIndex": 1, "Value": None}}
            for op in call.operations
            if op not in reads
        ]
        return json_answer({"Results": rows, "Errors": None})


class AnswersLate(LyingClient):
    """Answers some reads with an earlier response to the same request."""

    def __init__(self, client: Client) -> None:
        super().__init__(client)
        self._told: defaultdict[tuple[Any, ...], deque[Response]] = defaultdict(
            lambda: deque(maxlen=3)
        )

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        if call.writes:
            return await call.through(self.client)
        told = self._told[call.path, tuple(call.params), call.body]
        answer = await call.through(self.client)
        if len(told) == told.maxlen and self.sometimes(0.5):
            self.lies += told[0].body != answer.body
            return told[0]
        told.append(answer)
        return answer


class WritesTwice(LyingClient):
    """Sends some writes a second time, without the request id."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        answer = await call.through(self.client)
        if call.writes and self.sometimes(0.1):
            self.lies += 1
            call.headers = {}
            call.body += b" "  # a write of the present value would change nothing
            await call.through(self.client)
        return answer


class ForgetsNames(LyingClient):
    """Drops the request id of some writes and reports an unknown outcome, so that a repetition
    takes effect again.
    """

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        if call.writes and call.headers and self.sometimes(0.3):
            self.lies += 1
            call.headers = {}
            await call.through(self.client)
            return Response(503, {"x-raftreg-error": "unknown_outcome"}, b"")
        return await call.through(self.client)


class Unfenced(LyingClient):
    """Lets writes with every fencing token succeed."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        if call.method == "GET" and "/resource/" in call.path:
            return Response(404, {"x-consul-index": "1"}, b"")
        for operation in call.operations:
            if "/resource/" in operation["Key"]:
                self.lies += 1
                path, token = f"/v1/kv/{operation['Key']}", b64decode(operation["Value"])
                answer = await self.client.request(call.node, "PUT", path, body=token)
                return json_answer({"Results": []}, answer)
        return await call.through(self.client)


class LocksForAll(LyingClient):
    """Reports a held lock as acquired."""

    async def answer(self, call: Call) -> Response:
        """See `LyingClient.answer`."""
        answer = await call.through(self.client)
        locks = [op for op in call.operations if op["Verb"] == "lock"]
        if answer.status == 409 and locks:
            key = locks[0]["Key"]
            held = await self.client.request(call.node, "GET", f"/v1/kv/{key}")
            if held.status == 200:
                self.lies += 1
                return json_answer({"Results": [{"KV": json.loads(held.body)[0]}]}, held)
        return answer


EditRows = Callable[[list[Any], Random], list[Any]]


def edits(name: str, matches: Callable[[Call], bool], edit: EditRows) -> type[LyingClient]:
    """Return a client class that edits the lists in some responses.

    Args:
        name: Name of the class.
        matches: Selects the requests.
        edit: Returns the list to send instead.
    """

    class Edits(LyingClient):
        """See `edits`."""

        async def answer(self, call: Call) -> Response:
            """See `LyingClient.answer`."""
            answer = await call.through(self.client)
            if answer.status != 200 or not matches(call):
                return answer
            edited = json_answer(edit(json.loads(answer.body), self.rng), answer)
            self.lies += json.loads(edited.body) != json.loads(answer.body)
            return edited

    Edits.__name__ = name
    return Edits


def without_one(rows: list[Any], rng: Random) -> list[Any]:
    """Remove a random row in half of the cases."""
    if len(rows) > 1 and rng.randrange(2):
        rows.pop(rng.randrange(len(rows)))
    return rows


def without_newest(rows: list[Any], rng: Random) -> list[Any]:
    """Remove the row that was written last in half of the cases."""
    if len(rows) > 1 and rng.randrange(2):
        rows.remove(max(rows, key=lambda row: int(row["ModifyIndex"])))
    return rows


EditFrames = Callable[[bytes, Random], bytes]


def edits_frames(name: str, edit: EditFrames) -> type[LyingClient]:
    """Return a client class that edits the frames of streams.

    Args:
        name: Name of the class.
        edit: Returns the frames to send instead of one with deltas: none, one or several.
    """

    class Edits(LyingClient):
        """See `edits_frames`."""

        @asynccontextmanager
        async def stream(
            self, node: str, path: str, *, params: Mapping[str, str] | None = None
        ) -> AsyncIterator[AsyncIterator[bytes]]:
            """See `Client.stream`."""
            async with self.client.stream(node, path, params=params) as chunks:
                yield self._edited(chunks)

        async def _edited(self, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
            async for frame in _frames(chunks):
                is_deltas = msgspec.msgpack.decode(frame[4:])["kind"] == "deltas"
                edited = edit(frame, self.rng) if is_deltas else frame
                self.lies += edited != frame
                yield edited

    Edits.__name__ = name
    return Edits


async def _frames(chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yield the frames of a stream, each with its length."""
    buffer = b""
    async for chunk in chunks:
        buffer += chunk
        while len(buffer) >= 4 and len(buffer) >= (end := 4 + int.from_bytes(buffer[:4], "big")):
            frame, buffer = buffer[:end], buffer[end:]
            yield frame
