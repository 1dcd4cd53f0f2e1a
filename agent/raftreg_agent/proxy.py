"""Forwards requests to a server, and to the next server if one fails.

Reads may be repeated. Writes carry a request id, so that a repeated one takes effect once. A
blocking query whose server dies is sent to another one. Responses are returned as they are, without
the headers of the connection.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from http import HTTPStatus
from urllib.parse import quote

import structlog
from aiohttp import web

from raftreg.client import ANY_STATUS, REQUEST_ID_HEADER, RegistryClient
from raftreg.client.http import TOKEN_HEADER, Response
from raftreg.client.options import ParamValue
from raftreg.config import HttpLimits
from raftreg.config.descriptors import descriptor_limit
from raftreg.errors import (
    ConnectionLost,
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
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.operation import undocumented
from raftreg.http.params import read_options
from raftreg.http.problems import TooManyWatches
from raftreg.http.reads.delta_streams import BEAT_S, relay, wants_events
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

KV_PREFIX = "/v1/kv/"
SNAPSHOT_PATH = "/v1/snapshot"
SESSION_PATH = "/v1/session/create"
SNAPSHOT_DEADLINE_S = 600.0
OPERATOR_PREFIX = "/v1/operator/raft/"
OPERATOR_DEADLINE_S = 90.0  #: adding a server takes until it has all data
SNAPSHOT_SILENCE_S = 60.0
WATCHES_MAX = 4096
ANSWER_BYTES_MAX = 256 << 20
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


class ServerProxy:
    """Forwards requests to servers.

    Args:
        client: For requests that are answered at once.
        watch_client: For blocking queries, with connections of their own.
        limits: Time limits of reads and writes, and the largest size of a snapshot.
        node: Name of this host. Sessions that name no node are bound to it.
        default_token: Returns the secret for requests without a token; "" for none. It is never the
            agent's own one, which the clients must not have either.

    Attributes:
        watches: Number of blocking queries and streams at present.
    """

    def __init__(
        self,
        client: RegistryClient,
        watch_client: RegistryClient,
        limits: HttpLimits,
        node: str,
        default_token: Callable[[], str] = lambda: "",
    ) -> None:
        self._default_token = default_token
        self._node = node
        self._client = client
        self._watch_client = watch_client
        self._limits = limits
        # Each one uses two file descriptors: the client's connection and one to a server. Half of
        # all descriptors stay free.
        self._watches_max = min(WATCHES_MAX, descriptor_limit() // 4)
        self.watches = 0
        self._waits: set[asyncio.Timeout] = set()
        self._is_stopping = False

    def end_watches(self) -> None:
        """End all blocking queries and streams, also later ones: they would delay the stop."""
        self._is_stopping = True
        while self._waits:
            self._waits.pop().reschedule(0)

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
                raise _client_error(error, reads=request.method == "GET") from error
        options = read_options(query_of(request))
        follows = wants_events(request) and _is_tree(request)
        if not options.index and not follows:
            return await self._ask(request, self._client, 0.0)
        async with self._watch():
            request[UNTIMED] = True
            if follows:
                return await self._follow(request)
            return await self._ask(request, self._watch_client, options.wait_s)

    @asynccontextmanager
    async def _watch(self) -> AsyncIterator[None]:
        """Count a request that may wait long.

        Raises:
            TooManyWatches: There are too many already.
            NotProposed: The agent is stopping.
        """
        if self.watches >= self._watches_max:
            raise TooManyWatches(f"{self.watches} blocking queries wait at this agent already")
        self.watches += 1
        wait = asyncio.timeout(None)
        try:
            if not self._is_stopping:
                async with wait:
                    self._waits.add(wait)
                    yield
                    return
        except TimeoutError:
            if not wait.expired():
                raise
        finally:
            self._waits.discard(wait)
            self.watches -= 1
        raise NotProposed("the agent is stopping")

    async def read(
        self, path: str, params: Mapping[str, ParamValue], secret: str, wait_s: float = 0.0
    ) -> Response:
        """Send a read that many clients share; see `raftreg_agent.shared_reads.ServerReader`.

        A response with an error status is returned, not raised. With `wait_s` the read is a
        blocking query, and counts in `watches` meanwhile.

        Raises:
            RaftregError: No server could answer; the text is meant for clients.
            TooManyWatches: `wait_s` is set, and too many blocking queries wait already.
        """
        if not wait_s:
            return await self._read(self._client, path, params, secret, 0.0)
        async with self._watch():
            return await self._read(self._watch_client, path, params, secret, wait_s)

    async def _read(
        self,
        client: RegistryClient,
        path: str,
        params: Mapping[str, ParamValue],
        secret: str,
        wait_s: float,
    ) -> Response:
        """Send a read. A blocking query may take a sixteenth longer, as servers add jitter."""
        token = {TOKEN_HEADER: secret} if secret else {}
        if not secret and (default := self._default_token()):
            token = {TOKEN_HEADER: default, TOKEN_FROM_HEADER: "default"}
        try:
            return await client.request(
                "GET",
                path,
                params=params,
                headers={"Accept-Encoding": "identity"} | token,
                deadline_s=self._limits.read_timeout_s + wait_s * 17 / 16,
                wait_s=wait_s,
                accept=ANY_STATUS,
                body_bytes_max=ANSWER_BYTES_MAX,
            )
        except RaftregError as error:
            raise _client_error(error, reads=True) from error

    async def _ask(
        self, request: web.Request, client: RegistryClient, wait_s: float
    ) -> web.StreamResponse:
        reads = request.method in {"GET", "HEAD"}
        limit_s = self._limits.read_timeout_s if reads else self._limits.write_timeout_s
        try:
            answer = await self._answer(request, client, limit_s, wait_s)
        except RaftregError as error:
            raise _client_error(error, reads=reads) from error
        return _reply(request, answer.status, answer.headers, answer.body)

    async def _answer(
        self, request: web.Request, client: RegistryClient, limit_s: float, wait_s: float
    ) -> Response:
        steers = request.method not in {"GET", "HEAD"} and request.path.startswith(OPERATOR_PREFIX)
        return await client.request(
            # `Content-Length` of a response to HEAD is computed from the body.
            "GET" if request.method == "HEAD" else request.method,
            _raw_path(request),
            params=_params(request),
            data=await self._body(request),
            headers=self._forwarded(request),
            # These are not log entries, so a request id does not make them safe to repeat.
            idempotent=False if steers else None,
            # The server adds up to a sixteenth of the wait as jitter.
            deadline_s=OPERATOR_DEADLINE_S if steers else limit_s + wait_s * 17 / 16,
            repeat_s=limit_s if steers else None,
            wait_s=wait_s,
            accept=ANY_STATUS,
            body_bytes_max=ANSWER_BYTES_MAX,
        )

    async def _follow(self, request: web.Request) -> web.StreamResponse:
        """Forward an event stream. The client reconnects when it ends."""
        try:
            async with self._watch_client.stream(
                _raw_path(request),
                params=_params(request),
                headers=self._forwarded(request),
                silence_s=3 * BEAT_S,
                deadline_s=self._limits.read_timeout_s,
            ) as stream:
                head = _end_to_end(stream.headers)
                return await relay(request, head, aiter(stream))
        except RaftregError as error:
            raise _client_error(error, reads=True) from error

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
        token = token_of(request, self._default_token())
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


def _client_error(error: RaftregError, *, reads: bool) -> RaftregError:
    """Convert an error of the servers into the one for the client, without their addresses.

    Args:
        error: Error of the last server.
        reads: True if the request changes nothing, so that its outcome can't be unknown.
    """
    log.info("request_not_answered", reason=error.message)
    if isinstance(error, Unreachable) or (reads and not error.definite):
        return NoLeader()
    if not error.definite:
        return UnknownOutcome(error.message)
    return error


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
