"""Forwards requests to a server, and to the next server if one fails.

Reads may be repeated. Writes carry a request id, so that a repeated one takes effect once. A
blocking query waits at a server that is current (`current_server`). Responses are returned as they
are, without the headers of the connection.
"""

import asyncio
import re
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Mapping
from contextlib import asynccontextmanager
from typing import NamedTuple
from urllib.parse import quote, unquote

import structlog
from aiohttp import web

from raftreg.client import ANY_STATUS, REQUEST_ID_HEADER, RegistryClient
from raftreg.client.failures import transient
from raftreg.client.http import TOKEN_HEADER, Response
from raftreg.client.options import Params
from raftreg.client.records import duration_text
from raftreg.client.retry import Backoff
from raftreg.client.transport.progress import Progress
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
from raftreg.http.access.authorizer import TOKEN_FROM_HEADER, Token, or_default, token_of
from raftreg.http.access.permissions import PUBLIC
from raftreg.http.access.terraform import GO_CLIENT, is_terraform
from raftreg.http.connection_kind import connection_kind
from raftreg.http.datacenters import datacenter_of
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.middleware import BEGUN, UNTIMED
from raftreg.http.operation import undocumented
from raftreg.http.overload.signs import Overloaded, reason_in
from raftreg.http.params import Consistency, ReadOptions, read_options
from raftreg.http.reads.delta_streams import BEAT_S, relay, wants_events
from raftreg.http.reads.source_age import CURRENT_S, Wait
from raftreg.http.reply import AGENT_HEADER, Reply, wants_gzip
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import FORWARDED_HEADER
from raftreg.problems.thresholds import LimitUse
from raftreg.remote.forwarding.current_server import (
    CurrentServer,
    ForwardedRead,
    Moved,
    NoCurrentServer,
)
from raftreg.remote.forwarding.first_attempts import (
    FirstAttempt,
    ForwardingClient,
    Headers,
    ShortRequest,
)
from raftreg.remote.forwarding.responses import ServerResponse, end_to_end
from raftreg.remote.forwarding.shared_reads import SharedRead, SharedResponse
from raftreg.schema import json
from raftreg.schema.config.author import AUTHOR_HEADER, MESSAGE_HEADER

KV_PREFIX = "/v1/kv/"
HISTORY_PREFIX = "/v1/history"
SNAPSHOT_PATH = "/v1/snapshot"
SESSION_PATH = "/v1/session/create"
SNAPSHOT_DEADLINE_S = 600.0
OPERATOR_PREFIX = "/v1/operator/raft/"
OPERATOR_DEADLINE_S = 90.0  #: adding a server takes until it has all data
SNAPSHOT_SILENCE_S = 60.0
WATCHES_MAX = 4096
#: Beyond that limit, this part of it is added for the tokens that have less than `_FEW` of it.
_RESERVE = 1 / 16
_FEW = 1 / 64
WATCH_CONNECTIONS_MAX = int(WATCHES_MAX * (1 + _RESERVE))
#: After all servers have failed. It starts high, since thousands of queries may retry.
WATCH_BACKOFF = Backoff(first_s=0.5)
ANSWER_BYTES_MAX = 256 << 20
#: A blocking query that fails later than this is sent anew, with the rest of its wait.
_SAME_WAIT_S = 1.0
_CHUNK_BYTES = 64 * 1024
_PLAIN_TARGET = re.compile(r"/[!-~]*")
#: For a `?cached` read whose client set no limit of age (RFC 9111, section 5.2.1.2). Without the
#: field, a server of 0.5 confirms the read.
_ANY_AGE = "max-stale"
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

log = structlog.get_logger(__name__)

#: Has the arguments of `Forwarder.watch`, and sends equal queries once.
ShareWatch = Callable[[SharedRead, Headers, int, float], Awaitable[SharedResponse]]


class _Read(NamedTuple):
    """A read for a server; `wait_s` is 0 unless it is a blocking query."""

    path: str
    params: Params
    headers: Mapping[str, str]
    wait_s: float
    needs_current: bool
    datacenter: str = ""

    @property
    def accept(self) -> Container[int]:
        """Statuses for the client. A busy history (429) is no reason to leave a healthy server."""
        is_history = self.path.startswith(HISTORY_PREFIX) or "at" in self.params
        return range(500) if is_history else ANY_STATUS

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


class Forwarder:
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
        limits: See the argument.
        watches: Number of blocking queries and streams at servers.
        share_watch: Gets the blocking queries of keys; None sends each by itself.
    """

    _compares_ages = True  # an old response is a reason to ask the current server

    def __init__(
        self,
        client: ForwardingClient,
        watch_client: RegistryClient,
        current: CurrentServer,
        limits: HttpLimits,
        node: str,
        default_token: Callable[[bool], str] = lambda _: "",
    ) -> None:
        self._default_token = default_token
        self._node = node
        # No compression between agent and server; the agent compresses for the client.
        self._own_headers: Headers = (("Accept-Encoding", "identity"), (AGENT_HEADER, quote(node)))
        self._client = client
        self._watch_client = watch_client
        self._current = current
        self.limits = limits
        # Each one uses two file descriptors: the client's connection and one to a server. Half of
        # all descriptors stay free.
        self._watches_max = min(WATCHES_MAX, descriptor_limit() // 4)
        self.watches = 0
        self._by_token: Counter[str] = Counter()
        self.share_watch: ShareWatch | None = None
        self._waits: dict[Wait, None] = {}
        self._is_stopping = False

    def usage(self) -> LimitUse:
        """Return the use of the limit of blocking queries."""
        remedy = "Find the client that leaks them, or let it ask the servers."
        return LimitUse("forwarded blocking queries", self.watches, self._watches_max, remedy)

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
        follows = wants_events(request) and self._has_events(request) and "at" not in request.query
        is_stale = self._takes_old(options)
        if not options.index and not follows:
            return await self._ask(request, 0.0, is_stale=is_stale)
        request[UNTIMED] = True
        if self.share_watch is not None and not follows and _reads_present_keys(request):
            read = SharedRead.of(_raw_path(request), query_of(request), is_stale=is_stale)
            headers = tuple(self._forwarded(request).items())
            response = await self.share_watch(read, headers, options.index, options.wait_s)
            return response.reply(gzip=wants_gzip(request))
        async with self._watch(self._forwarded(request), _params(request)):
            if follows:
                return await self._follow(request, is_stale=is_stale)
            return await self._ask(request, options.wait_s, is_stale=is_stale)

    def _takes_old(self, options: ReadOptions) -> bool:
        """Return whether a read goes on while no server is current."""
        return options.consistency is Consistency.STALE

    def _has_events(self, request: web.Request) -> bool:
        return request.path.startswith(KV_PREFIX) and "recurse" in request.query

    @asynccontextmanager
    async def _watch(self, headers: Mapping[str, str], params: Params) -> AsyncIterator[None]:
        """Count a request that may wait long.

        Raises:
            TooManyWatches: There are too many already.
            NotProposed: The agent is stopping.
        """
        token = str(
            params.get("token") or headers.get(TOKEN_HEADER) or headers.get("Authorization")
        )
        has_few = self._by_token[token] < self._watches_max * _FEW
        if self.watches >= self._watches_max + has_few * int(self._watches_max * _RESERVE):
            raise TooManyWatches(f"{self.watches} blocking queries wait at this agent already")
        if self._is_stopping:
            raise NotProposed("the agent is stopping")
        self.watches += 1
        self._by_token[token] += 1
        try:
            async with Wait(self._waits):
                yield
        finally:
            self.watches -= 1
            self._by_token[token] -= 1
            if not self._by_token[token]:
                del self._by_token[token]

    def headers_for(self, token: Token, address: str, *, is_local: bool) -> Headers:
        """Return the headers that tell a server who sends a request.

        Args:
            token: The client's token. Without one, the default token is sent.
            address: The client's address; "" if there is none.
            is_local: See `ConnectionKind.is_local`.
        """
        if not token.secret:
            token = or_default(token, self._default_token(is_local))
        headers = (*self._own_headers, (FORWARDED_HEADER, address))
        if token.source == "bearer":
            return (*headers, ("Authorization", f"Bearer {token.secret}"))
        if token.source == "default":
            headers += ((TOKEN_FROM_HEADER, token.source),)
        is_sent = token.secret and token.source != "query"
        return (*headers, (TOKEN_HEADER, token.secret)) if is_sent else headers

    def begin(self, request: ShortRequest, on_end: Callable[[FirstAttempt], None]) -> FirstAttempt:
        """Begin a request of the fast path. If it ends without a response, call `finish`."""
        if request.method == "GET":
            self._current.steer(self._client, again=False)
        return self._client.begin(request, on_end)

    async def finish(self, attempt: FirstAttempt, *, is_stale: bool = False) -> ServerResponse:
        """Continue a request of `begin` like any other one.

        Raises:
            RaftregError: No server could answer; the text is meant for clients.
        """
        request, (headers, progress) = attempt.request, attempt.continuation()
        if request.method == "GET":
            sent = self._read(_Read(request.target, {}, headers, 0.0, not is_stale), progress)
        else:
            sent = self._write(request.method, request.target, {}, headers, request.body, progress)
        return ServerResponse.of(await sent)

    async def read(self, read: SharedRead, headers: Headers) -> ServerResponse:
        """Send a read that many clients share."""
        sent = _Read(read.target, {}, dict(headers), 0.0, not read.is_stale)
        return await self._read_short(sent, ShortRequest("GET", read.target, headers))

    async def _read_short(self, read: _Read, request: ShortRequest) -> ServerResponse:
        """Send a read that does not wait. The client takes over only if the first attempt fails."""
        ended = asyncio.Event()
        with self.begin(request, lambda _: ended.set()) as attempt:
            await ended.wait()
            if attempt.response is not None:
                return attempt.response
            return ServerResponse.of(await self._read(read, attempt.continuation()[1]))

    async def watch(
        self, read: SharedRead, headers: Headers, index: int, wait_s: float
    ) -> ServerResponse:
        """Send it as a blocking query, which counts in `watches`."""
        params: Params = {**dict(read.params), "index": index}
        sent = _Read(read.path, params, dict(headers), wait_s, not read.is_stale).with_wait(wait_s)
        async with self._watch(sent.headers, params):
            return ServerResponse.of(await self._read(sent, Progress()))

    def shared_headers(self, secret: str) -> Headers:
        """Return the headers for all clients with this `SentToken.forwarded`."""
        return self.headers_for(Token(secret, "header"), "", is_local=True)

    async def _ask(
        self, request: web.Request, wait_s: float, *, is_stale: bool
    ) -> web.StreamResponse:
        path, params, headers = _raw_path(request), _params(request), self._forwarded(request)
        if request.method in {"GET", "HEAD"}:
            # Servers answer some other reads without a leader, such as those of their status.
            is_data = wait_s > 0 or request.path.startswith(KV_PREFIX)
            read = _Read(
                path, params, headers, wait_s, is_data and not is_stale, datacenter_of(request)
            )
            if not (wait_s or read.datacenter) and _PLAIN_TARGET.fullmatch(request.raw_path):
                short = ShortRequest("GET", request.raw_path, tuple(headers.items()))
                return (await self._read_short(read, short)).reply(gzip=wants_gzip(request))
            sent = self._read(read, Progress())
        else:
            body = await self._body(request)
            sent = self._write(request.method, path, params, headers, body, Progress())
        return _reply(request, await sent)

    async def _read(self, read: _Read, progress: Progress) -> Response:
        """Send a read. Repeat it after a move, and once if another server has newer data.

        A read with the default token is also repeated if that was rotated while it waited.
        """
        client = self._watch_client if read.wait_s else self._client
        now = asyncio.get_running_loop().time
        until_s, may_be_old = now() + read.wait_s, not self._compares_ages
        self._current.steer(client, read.datacenter, again=read.wait_s > 0)
        default = self._default_token(True) if TOKEN_FROM_HEADER in read.headers else ""
        while True:
            try:
                answer = await self._send(client, read, progress)
                is_refused = answer.status == 403 and read.headers.get(TOKEN_HEADER) == default
                if is_refused and default != (default := self._default_token(True)):
                    read = read._replace(headers={**read.headers, TOKEN_HEADER: default})
                    read, progress = read.with_wait(until_s - now()), Progress()
                    continue
                is_good = may_be_old or answer.age_s <= CURRENT_S
                if is_good or self._current.address in {"", answer.address}:
                    return answer
                may_be_old = True
                self._current.steer(client)
            except RaftregError as error:
                if not read.is_repeated(error) or now() >= until_s + self.limits.read_timeout_s:
                    raise self._client_error(error, reads=True) from error
                if isinstance(error, Moved):
                    self._current.steer(client, read.datacenter)
            read, progress = read.with_wait(until_s - now()), Progress()

    async def _send(self, client: RegistryClient, read: _Read, progress: Progress) -> Response:
        async with ForwardedRead(
            self._current,
            progress,
            read.datacenter,
            needs_current=read.needs_current,
            blocks=read.wait_s > 0,
        ):
            return await client.request(
                "GET",  # `Content-Length` of a response to HEAD is computed from the body
                read.path,
                params=read.params,
                headers=read.headers,
                # The server adds up to a sixteenth of the wait as jitter.
                deadline_s=self.limits.read_timeout_s + read.wait_s * 17 / 16,
                repeat_s=_SAME_WAIT_S if read.wait_s else None,
                wait_s=read.wait_s,
                accept=read.accept,
                body_bytes_max=ANSWER_BYTES_MAX,
                progress=progress,
            )

    async def _write(
        self,
        method: str,
        path: str,
        params: Params,
        headers: Mapping[str, str],
        body: bytes,
        progress: Progress,
    ) -> Response:
        steers = unquote(path).startswith((OPERATOR_PREFIX, "/v1/datacenters/join"))
        limit_s = self.limits.write_timeout_s
        try:
            return await self._client.request(
                method,
                path,
                params=params,
                data=body,
                headers=headers,
                # These are not log entries, so a request id does not make them safe to repeat.
                idempotent=False if steers else None,
                deadline_s=OPERATOR_DEADLINE_S if steers else limit_s,
                repeat_s=limit_s,
                accept=ANY_STATUS,
                body_bytes_max=ANSWER_BYTES_MAX,
                progress=progress,
            )
        except RaftregError as error:
            raise self._client_error(error, reads=False) from error

    async def _follow(self, request: web.Request, *, is_stale: bool) -> web.StreamResponse:
        """Forward an event stream. The client reconnects when it ends, as it does to move."""
        progress, datacenter = Progress(), datacenter_of(request)
        self._current.steer(self._watch_client, datacenter)
        try:
            async with (
                self._watch_client.stream(
                    _raw_path(request),
                    params=_params(request),
                    headers=self._forwarded(request),
                    silence_s=3 * BEAT_S,
                    deadline_s=self.limits.read_timeout_s,
                ) as stream,
                ForwardedRead(
                    self._current, progress, datacenter, needs_current=not is_stale, blocks=True
                ),
            ):
                progress.begin(stream.address)
                return await relay(request, end_to_end(stream.headers), aiter(stream))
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
            # A server that feeds the view is alive, and has a leader.
            return (
                Overloaded("it accepts no more requests") if self._current.address else NoLeader()
            )
        if error.definite:
            return Overloaded(reason) if (reason := reason_in(error.message)) else error
        if not reads:
            return UnknownOutcome(error.message)
        if self._current.address:
            return DeadlineExceeded("the cluster has a leader, but no server has answered in time")
        return NoLeader()

    async def _body(self, request: web.Request) -> bytes:
        """Return the body; a new session without a node is bound to this host."""
        body = await request.read()
        if request.path == SESSION_PATH and request.method == "PUT":
            return self._bound(body)
        return body

    def _bound(self, session: bytes) -> bytes:
        return bound_session(session, self._node)

    def _forwarded(self, request: web.Request) -> dict[str, str]:
        """Return the headers for the server, with this agent's name and the client's address."""
        headers = request.headers
        kept = {name: headers[name] for name in _FORWARDED if name in headers}
        if is_terraform(request.method, headers):
            kept["User-Agent"] = GO_CLIENT
        if "cached" in request.query:
            kept.setdefault("Cache-Control", _ANY_AGE)
        is_local = connection_kind(request.transport).is_local
        kept.update(self.headers_for(token_of(request), request.remote or "", is_local=is_local))
        return kept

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
        return _reply(request, answer)

    async def _save(self, request: web.Request) -> web.StreamResponse:
        """Stream a snapshot from a server to the client."""
        async with self._client.stream(
            _raw_path(request),
            params=_params(request),
            headers=self._forwarded(request),
            silence_s=SNAPSHOT_SILENCE_S,
            deadline_s=SNAPSHOT_SILENCE_S,  # a server packs all of it before the first byte
            attempt_s=SNAPSHOT_SILENCE_S,
            repeat_s=self.limits.read_timeout_s,
        ) as stream:
            response = web.StreamResponse(status=stream.status, headers=end_to_end(stream.headers))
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
            if size > self.limits.snapshot_bytes_max:
                size_max = self.limits.snapshot_bytes_max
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


def _reads_present_keys(request: web.Request) -> bool:
    path = _raw_path(request)
    is_read = request.method == "GET" and "at" not in request.query
    return is_read and path.startswith(KV_PREFIX) and path.isascii()


def _raw_path(request: web.Request) -> str:
    """Return the path with its escapes: a server must see the same key."""
    return request.raw_path.partition("?")[0]


def _params(request: web.Request) -> Params:
    return {name: request.query.getall(name) for name in request.query}


def _reply(request: web.Request, response: Response) -> Reply:
    return ServerResponse.of(response).reply(gzip=wants_gzip(request))
