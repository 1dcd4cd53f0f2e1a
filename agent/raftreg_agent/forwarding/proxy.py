"""Forwards requests to a server, and to the next server if one fails.

Reads may be repeated. Writes carry a request id, so that a repeated one takes effect once. A
blocking query waits at a server that is current (`current_server`). Responses are returned as they
are, without the headers of the connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, nullcontext
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import quote

import structlog
from aiohttp import web

from raftreg.client import ANY_STATUS, REQUEST_ID_HEADER, RegistryClient
from raftreg.client.failures import transient
from raftreg.client.http import TOKEN_HEADER, Response
from raftreg.client.options import ParamValue
from raftreg.client.progress import Progress
from raftreg.client.records import duration_text
from raftreg.client.retry import Backoff
from raftreg.config import HttpLimits
from raftreg.config.descriptors import descriptor_limit
from raftreg.errors import (
    ConnectionLost,
    DeadlineExceeded,
    InvalidRequest,
    NoLeader,
    NotProposed,
    RaftregError,
    TooLarge,
    UnknownOutcome,
    Unreachable,
)
from raftreg.http.access import PUBLIC
from raftreg.http.authorizer import TOKEN_FROM_HEADER, token_of
from raftreg.http.connection_kind import connection_kind
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.operation import undocumented
from raftreg.http.params import Consistency, read_options
from raftreg.http.problems import TooManyWatches
from raftreg.http.reads.delta_streams import BEAT_S, relay, wants_events
from raftreg.http.reads.source_age import CURRENT_S, Wait
from raftreg.http.reply import (
    AGENT_HEADER,
    GZIP_HEAD,
    Reply,
    gzip_bytes,
    header,
    header_value,
    is_worth_packing,
    wants_gzip,
)
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import FORWARDED_HEADER, address_of
from raftreg.schema import json
from raftreg.schema.author import AUTHOR_HEADER, MESSAGE_HEADER
from raftreg_agent.forwarding.current_server import (
    CurrentServer,
    ForwardedRead,
    Moved,
    NoCurrentServer,
)

KV_PREFIX = "/v1/kv/"
SNAPSHOT_PATH = "/v1/snapshot"
SESSION_PATH = "/v1/session/create"
SNAPSHOT_DEADLINE_S = 600.0
OPERATOR_PREFIX = "/v1/operator/raft/"
OPERATOR_DEADLINE_S = 90.0  #: adding a server takes until it has all data
SNAPSHOT_SILENCE_S = 60.0
WATCHES_MAX = 4096
#: After all servers have failed. It starts high, since thousands of queries may retry.
WATCH_BACKOFF = Backoff(first_s=0.5)
ANSWER_BYTES_MAX = 256 << 20
#: A blocking query that fails later than this is sent anew, with the rest of its wait.
_SAME_WAIT_S = 1.0
_CHUNK_BYTES = 64 * 1024
#: For a `?cached` read whose client set no limit of age (RFC 9111, section 5.2.1.2).
_ANY_AGE = "max-stale"
_STATUSES = frozenset(status.value for status in HTTPStatus)
_FORWARDED = (
    "Accept",
    "Authorization",
    "Cache-Control",
    "Content-Type",
    "Last-Event-ID",
    TOKEN_HEADER,
    AUTHOR_HEADER,
    MESSAGE_HEADER,
    REQUEST_ID_HEADER,
)
#: Headers of one connection (RFC 9110, section 7.6.1), and those that the agent writes itself.
_HOP_BY_HOP = frozenset(
    {
        "connection",
        "content-encoding",
        "content-length",
        "content-type",
        "date",
        "keep-alive",
        "server",
        "te",
        "trailer",
        "transfer-encoding",
        "upgrade",
        "vary",
    }
)

log = structlog.get_logger(__name__)


class _Read(NamedTuple):
    """A read for a server; `wait_s` is 0 unless it is a blocking query."""

    path: str
    params: Mapping[str, ParamValue]
    headers: Mapping[str, str]
    wait_s: float
    needs_current: bool

    def is_repeated(self, error: RaftregError) -> bool:
        """Return whether the read is sent again after the client has raised this error."""
        if isinstance(error, Moved):
            return True
        return self.wait_s > 0 and transient(error) and not isinstance(error, NoCurrentServer)

    def with_wait(self, wait_s: float) -> _Read:
        """Return a blocking query with another wait, and any other read unchanged."""
        if not self.wait_s:
            return self
        wait_s = max(wait_s, 0.001)  # 0 would mean the default
        return self._replace(params={**self.params, "wait": duration_text(wait_s)}, wait_s=wait_s)


class ServerProxy:
    """Forwards requests to servers.

    Args:
        client: For requests that are answered at once.
        watch_client: For blocking queries, with connections of their own.
        current: Moves waiting reads to a server that is current, or ends them.
        limits: Time limits of reads and writes, and the largest size of a snapshot.
        node: Name of this host. Sessions that name no node are bound to it.
        default_token: Returns the secret for a request without a token, by whether it is from this
            host; "" for none. It is never the agent's own one, which the clients must not have.

    Attributes:
        watches: Number of blocking queries and streams at present.
    """

    def __init__(
        self,
        client: RegistryClient,
        watch_client: RegistryClient,
        current: CurrentServer,
        limits: HttpLimits,
        node: str,
        default_token: Callable[[bool], str] = lambda _: "",
    ) -> None:
        self._default_token = default_token
        self._node = node
        self._client = client
        self._watch_client = watch_client
        self._current = current
        self._limits = limits
        # Each one uses two file descriptors: the client's connection and one to a server. Half of
        # all descriptors stay free.
        self._watches_max = min(WATCHES_MAX, descriptor_limit() // 4)
        self.watches = 0
        self._waits: dict[Wait, None] = {}
        self._is_stopping = False

    def end_watches(self) -> None:
        """End all blocking queries and streams, also later ones: they would delay the stop."""
        self._is_stopping = True
        for wait in self._waits:
            wait.end(NotProposed("the agent is stopping"))

    @undocumented(needs=PUBLIC)  # a server checks it
    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Forward a request and return the server's response.

        Raises:
            RaftregError: No server could answer.
        """
        if request.path == SNAPSHOT_PATH:
            try:
                return await self._snapshot(request)
            except (ConnectionLost, Unreachable) as error:
                raise self._client_error(error, reads=request.method == "GET") from error
        options = read_options(query_of(request))
        follows = wants_events(request) and _is_tree(request)
        is_stale = options.consistency is Consistency.STALE
        if not options.index and not follows:
            return await self._ask(request, 0.0, is_stale=is_stale)
        async with self._watch():
            request[UNTIMED] = True
            if follows:
                return await self._follow(request, is_stale=is_stale)
            return await self._ask(request, options.wait_s, is_stale=is_stale)

    @asynccontextmanager
    async def _watch(self) -> AsyncIterator[None]:
        """Count a request that may wait long.

        Raises:
            TooManyWatches: There are too many already.
            NotProposed: The agent is stopping.
        """
        if self.watches >= self._watches_max:
            raise TooManyWatches(f"{self.watches} blocking queries wait at this agent already")
        if self._is_stopping:
            raise NotProposed("the agent is stopping")
        self.watches += 1
        try:
            async with Wait(self._waits):
                yield
        finally:
            self.watches -= 1

    async def read(
        self, path: str, params: Mapping[str, ParamValue], secret: str, wait_s: float = 0.0
    ) -> Response:
        """Send a read that many clients share; see `raftreg_agent.forwarding.shared_reads.ServerReader`.

        A response with an error status is returned, not raised. With `wait_s` the read is a
        blocking query, and counts in `watches` meanwhile.

        Raises:
            RaftregError: No server could answer; the text is meant for clients.
            TooManyWatches: `wait_s` is set, and too many blocking queries wait already.
        """
        token = {TOKEN_HEADER: secret} if secret else {}
        if not secret and (default := self._default_token(True)):
            token = {TOKEN_HEADER: default, TOKEN_FROM_HEADER: "default"}
        headers = {"Accept-Encoding": "identity"} | token
        async with self._watch() if wait_s else nullcontext():
            try:
                return await self._read(_Read(path, params, headers, wait_s, needs_current=True))
            except RaftregError as error:
                raise self._client_error(error, reads=True) from error

    async def _ask(
        self, request: web.Request, wait_s: float, *, is_stale: bool
    ) -> web.StreamResponse:
        reads = request.method in {"GET", "HEAD"}
        try:
            if reads:
                # Servers answer some other reads without a leader, such as those of their status.
                is_data = wait_s > 0 or request.path.startswith(KV_PREFIX)
                path, params, headers = (
                    _raw_path(request),
                    _params(request),
                    self._forwarded(request),
                )
                read = _Read(path, params, headers, wait_s, is_data and not is_stale)
                answer = await self._read(read)
            else:
                answer = await self._write(request)
        except RaftregError as error:
            raise self._client_error(error, reads=reads) from error
        return _reply(request, answer.status, answer.headers, answer.body)

    async def _read(self, read: _Read) -> Response:
        """Send a read. Repeat it after a move, and once if another server has newer data."""
        client = self._watch_client if read.wait_s else self._client
        now = asyncio.get_running_loop().time
        until_s, may_be_old = now() + read.wait_s, False
        self._current.steer(client, again=read.wait_s > 0)
        while True:
            try:
                answer = await self._send(client, read)
                is_good = may_be_old or answer.age_s <= CURRENT_S
                if is_good or self._current.address in {"", answer.address}:
                    return answer
                may_be_old = True
                self._current.steer(client)
            except RaftregError as error:
                if not read.is_repeated(error) or now() >= until_s + self._limits.read_timeout_s:
                    raise
                if isinstance(error, Moved):
                    self._current.steer(client)
            read = read.with_wait(until_s - now())

    async def _send(self, client: RegistryClient, read: _Read) -> Response:
        async with ForwardedRead(
            self._current, needs_current=read.needs_current, blocks=read.wait_s > 0
        ) as forwarded:
            return await client.request(
                "GET",  # `Content-Length` of a response to HEAD is computed from the body
                read.path,
                params=read.params,
                headers=read.headers,
                # The server adds up to a sixteenth of the wait as jitter.
                deadline_s=self._limits.read_timeout_s + read.wait_s * 17 / 16,
                repeat_s=_SAME_WAIT_S if read.wait_s else None,
                wait_s=read.wait_s,
                accept=ANY_STATUS,
                body_bytes_max=ANSWER_BYTES_MAX,
                progress=forwarded.progress,
            )

    async def _write(self, request: web.Request) -> Response:
        steers, limit_s = request.path.startswith(OPERATOR_PREFIX), self._limits.write_timeout_s
        return await self._client.request(
            request.method,
            _raw_path(request),
            params=_params(request),
            data=await self._body(request),
            headers=self._forwarded(request),
            # These are not log entries, so a request id does not make them safe to repeat.
            idempotent=False if steers else None,
            deadline_s=OPERATOR_DEADLINE_S if steers else limit_s,
            repeat_s=limit_s,
            accept=ANY_STATUS,
            body_bytes_max=ANSWER_BYTES_MAX,
            progress=Progress(),
        )

    async def _follow(self, request: web.Request, *, is_stale: bool) -> web.StreamResponse:
        """Forward an event stream. The client reconnects when it ends, as it does to move."""
        self._current.steer(self._watch_client)
        try:
            async with (
                self._watch_client.stream(
                    _raw_path(request),
                    params=_params(request),
                    headers=self._forwarded(request),
                    silence_s=3 * BEAT_S,
                    deadline_s=self._limits.read_timeout_s,
                ) as stream,
                ForwardedRead(self._current, needs_current=not is_stale, blocks=True) as forwarded,
            ):
                forwarded.progress.begin(stream.address)
                return await relay(request, _end_to_end(stream.headers), aiter(stream))
        except RaftregError as error:
            raise self._client_error(error, reads=True) from error

    def _client_error(self, error: RaftregError, *, reads: bool) -> RaftregError:
        """Convert an error of the servers into the one for the client, without their addresses.

        Args:
            error: Error of the last server.
            reads: True if the request changes nothing, so that its outcome can't be unknown.
        """
        log.info("request_not_answered", reason=error.message)
        if isinstance(error, Unreachable):
            return NoLeader()
        if error.definite:
            return error
        if not reads:
            return UnknownOutcome(error.message)
        if self._current.address:
            return DeadlineExceeded("the cluster has a leader, but no server has answered in time")
        return NoLeader()

    async def _body(self, request: web.Request) -> bytes:
        """Return the body; a new session without a node is bound to this host."""
        body = await request.read()
        if request.path == SESSION_PATH and request.method == "PUT":
            return bound_session(body, self._node)
        return body

    def _forwarded(self, request: web.Request) -> dict[str, str]:
        """Return the headers for the server, with this agent's name and the client's address."""
        headers = request.headers
        kept = {name: headers[name] for name in _FORWARDED if name in headers}
        token = token_of(request, self._default_token(connection_kind(request.transport).is_local))
        if token.source == "default":
            kept |= {TOKEN_HEADER: token.secret, TOKEN_FROM_HEADER: token.source}
        # No compression between agent and server; the agent compresses for the client.
        return (
            {"Cache-Control": _ANY_AGE}
            | kept
            | {
                "Accept-Encoding": "identity",
                AGENT_HEADER: quote(self._node),
                FORWARDED_HEADER: address_of(request),
            }
        )

    # -- snapshots: too large for memory, so they are streamed ---------------------------------

    async def _snapshot(self, request: web.Request) -> web.StreamResponse:
        """Forward a request to save (GET) or restore a snapshot."""
        if request.method == "GET":
            return await self._save(request)
        answer = await self._client.request(
            request.method,
            _raw_path(request),
            params=_params(request),
            data=self._bounded(request),
            headers=self._forwarded(request),
            deadline_s=SNAPSHOT_DEADLINE_S,
            accept=ANY_STATUS,
            progress=Progress(),
        )
        return _reply(request, answer.status, answer.headers, answer.body)

    async def _save(self, request: web.Request) -> web.StreamResponse:
        """Stream a snapshot from a server to the client."""
        async with self._client.stream(
            _raw_path(request),
            params=_params(request),
            headers=self._forwarded(request),
            silence_s=SNAPSHOT_SILENCE_S,
            deadline_s=SNAPSHOT_SILENCE_S,  # a server packs all of it before the first byte
            attempt_s=SNAPSHOT_SILENCE_S,
            repeat_s=self._limits.read_timeout_s,
        ) as stream:
            response = web.StreamResponse(status=stream.status, headers=_end_to_end(stream.headers))
            response.content_type = stream.headers.get("Content-Type", "application/octet-stream")
            await response.prepare(request)
            request[BEGUN] = response
            async for chunk in stream:
                await response.write(chunk)
            await response.write_eof()
            return response

    async def _bounded(self, request: web.Request) -> AsyncIterator[bytes]:
        """Yield the body of a request, as a snapshot to restore.

        Raises:
            TooLarge: It has more than `snapshot_bytes_max` bytes.
            ConnectionLost: The client disconnected before the end.
        """
        size = 0
        async for chunk in request.content.iter_chunked(_CHUNK_BYTES):
            size += len(chunk)
            if size > self._limits.snapshot_bytes_max:
                size_max = self._limits.snapshot_bytes_max
                raise TooLarge(f"a snapshot may have at most {size_max} bytes")
            yield chunk
        if request.content.exception() is not None:
            raise ConnectionLost("the snapshot was cut short")


def bound_session(body: bytes, node: str) -> bytes:
    """Add the node to the body of a session's creation, unless it has one.

    Args:
        body: Body from the client. If it is invalid, it is returned as it is, and the server
            reports the error.
        node: Name of this host.
    """
    try:
        fields = json.loads(body) if body.strip() else {}
    except InvalidRequest:
        return body
    if not isinstance(fields, dict) or any(
        isinstance(name, str) and name.lower() == "node" and fields[name] for name in fields
    ):
        return body
    return json.dumps({**{k: v for k, v in fields.items() if k.lower() != "node"}, "Node": node})


def _is_tree(request: web.Request) -> bool:
    return request.path.startswith(KV_PREFIX) and "recurse" in request.query


def _raw_path(request: web.Request) -> str:
    """Return the path with its escapes: a server must see the same key."""
    return request.raw_path.partition("?")[0]


def _params(request: web.Request) -> Mapping[str, ParamValue]:
    return {name: request.query.getall(name) for name in request.query}


def _end_to_end(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of a response that are meant for the client."""
    return {name: value for name, value in headers.items() if name.lower() not in _HOP_BY_HOP}


def _reply(
    request: web.Request, status: int, headers: Mapping[str, str], body: bytes
) -> web.StreamResponse:
    """Build the client's response from a server's; compress it if the client wants that."""
    kind = headers.get("Content-Type", "application/octet-stream")
    if status not in _STATUSES:
        return web.Response(status=status, body=body, content_type=kind.partition(";")[0])
    kind_bytes, head = forwarded_head(headers)
    if is_worth_packing(body) and wants_gzip(request):
        body, head = gzip_bytes(body), head + GZIP_HEAD
    # Keep the server's date (RFC 9110, section 6.6.1): clients compare its clock with this host's.
    return Reply(body, status, kind_bytes, head, date=header_value(headers.get("Date", "")))


def forwarded_head(headers: Mapping[str, str]) -> tuple[bytes, bytes]:
    """Return `Content-Type` and the other header lines of a server's response for the client."""
    kind = headers.get("Content-Type", "application/octet-stream")
    head = b"".join(header(name, value) for name, value in _end_to_end(headers).items())
    return kind.encode("latin-1", "replace"), head
