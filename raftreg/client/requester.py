"""Requests, watches and streams: everything that the API classes build on.

This module builds a request and judges its response. `transport.retries` tries the servers.
"""

import asyncio
import io
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Mapping,
    Sequence,
)
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, nullcontext
from random import Random
from typing import Any

import msgspec

from raftreg.client.access.client_file import ClientFile
from raftreg.client.access.hidden import refuse_if_hidden
from raftreg.client.access.remedies import token_remedy
from raftreg.client.access.tokens import TokenChanged, TokenChanges, TokenFile
from raftreg.client.failures import classify, transient
from raftreg.client.http import (
    FILTERED_HEADER,
    TOKEN_HEADER,
    HttpTransport,
    Response,
)
from raftreg.client.options import Params, encode_params
from raftreg.client.records import duration_text
from raftreg.client.retry import AddressPool, Backoff
from raftreg.client.stream import Stream
from raftreg.client.transport.progress import Progress
from raftreg.client.transport.request import SAFE_METHODS, Body, Request, failure_of
from raftreg.client.transport.request_ids import RequestIds
from raftreg.client.transport.retries import Attempts, Retries, within
from raftreg.client.watch import Change, Cursor
from raftreg.errors import (
    Forbidden,
    InvalidRequest,
    IssuerDown,
    NoPath,
    RaftregError,
    UnknownOutcome,
)
from raftreg.runtime.clock import Clock, new_id

REQUEST_ID_HEADER = "X-Raftreg-Request-Id"
_REFUSED = 429
_SUCCESS = range(200, 300)
_ERROR_BODY_BYTES_MAX = 64 * 1024


class _AnyStatus:
    """Contains every status."""

    def __contains__(self, status: object) -> bool:
        return True


#: For `accept`: return every response, except errors that another attempt may avoid. An error
#: status with JSON data, such as autopilot's health with status 429, is returned.
ANY_STATUS: Container[int] = _AnyStatus()

#: Time limit of one attempt, in seconds, before the next server is tried. A server without a
#: leader refuses a write after 4 s; a client that gave up earlier would not know the outcome.
_READ_ATTEMPT_S = 3.0
_WRITE_ATTEMPT_S = 5.0
#: Servers prolong a blocking query by a random part of up to a sixteenth (Consul's rule).
_WAIT_FACTOR = 17 / 16
#: Time for which a refused watch waits for a new token while its token file is missing.
_TOKEN_WAIT_S = 60.0


class Requester:
    """Sends requests to a group of equal servers and follows their changes.

    Args:
        transport: Connections; closed with this object.
        pool: Addresses of the servers.
        headers: Sent with each request.
        clock: Source of time.
        rng: Source of jitter and of the client's id.
        backoff: Waits between rounds over all servers.
        timeout_s: Deadline of a request that names none, in seconds.
        attempt_timeout_s: Time limit of one attempt, in seconds; None: 3 for reads, 5 for writes.
        hedges: See `RegistryClient`.

    Attributes:
        refuse_hidden: Raise `Forbidden` for a list that may be empty only because of the token.
            Streams of deltas are not checked.
        was_filtered: True once a response has lacked rows that the token may not read.
        age_s: Greatest `Response.age_s` so far; `last_age_s`: that of the last response.
        token_file: The file whose token is sent; None for a fixed token.
    """

    def __init__(  # noqa: PLR0913 (named arguments)
        self,
        *,
        transport: HttpTransport,
        pool: AddressPool,
        headers: Mapping[str, str],
        clock: Clock,
        rng: Random,
        backoff: Backoff,
        timeout_s: float,
        attempt_timeout_s: float | None,
        hedges: int = 0,
    ) -> None:
        self.clock = clock
        self.rng = rng
        self.backoff = backoff
        self.timeout_s = timeout_s
        self._attempt_timeout_s = attempt_timeout_s
        self._hedges = hedges
        self._transport = transport
        self._pool = pool
        self._retries = Retries(pool, clock, rng, backoff, hedges)
        self._headers: Callable[[], Mapping[str, str]] = lambda: headers
        self._file: ClientFile | None = None
        self.token_file: TokenFile | None = None
        self._token_changes = TokenChanges(self.present_token)
        self.refuse_hidden = False
        self.was_filtered = False
        self.age_s = self.last_age_s = 0.0
        self.datacenter = ""
        self._ids = RequestIds(new_id(rng))

    async def close(self) -> None:
        """Close all connections."""
        await self._transport.close()

    @property
    def last_good(self) -> str | None:
        """URL of the server that answered last; None if there is none or it failed since."""
        return self._pool.last_good

    def add(self, address: str) -> None:
        """Add a server. Does nothing when it is known already.

        Raises:
            ConfigurationError: The address is malformed, or there are too many.
        """
        self._pool.add(address)

    def use(self, addresses: Sequence[str]) -> None:
        """Replace the servers. They are tried in this order, but the last good one first.

        Raises:
            ConfigurationError: An address is malformed, or there are too many.
        """
        self._pool.use(addresses)

    def uses(self, url: str) -> bool:
        """Return whether a server (a URL as in `Response.address`) is among the present ones."""
        return url in self._pool

    def present_token(self) -> str:
        """Return the token of the next request; "" for none."""
        return self._headers().get(TOKEN_HEADER, "")

    def use_headers(self, headers: Mapping[str, str]) -> None:
        """Replace the headers, with the token, that all later requests have."""
        self._headers = lambda: headers

    def prefer(self, address: str) -> None:
        """Try this server (a URL as in `Response.address`) first, until it fails."""
        self._pool.succeeded(address)

    def distrust(self, address: str) -> None:
        """Try this server (a URL as in `Response.address`) after the others for a while."""
        self._pool.failed(address, self.clock.monotonic())

    async def request(  # noqa: PLR0913 (named arguments)
        self,
        method: str,
        path: str,
        *,
        params: Params | None = None,
        json: Any = None,
        data: Body = None,
        headers: Mapping[str, str] | None = None,
        idempotent: bool | None = None,
        deadline_s: float | None = None,
        repeat_s: float | None = None,
        wait_s: float = 0.0,
        accept: Container[int] = _SUCCESS,
        body_bytes_max: int = 64 * 1024 * 1024,
        progress: Progress | None = None,
    ) -> Response:
        """Send a request and return the response.

        Args:
            method: HTTP method.
            path: Percent-encoded path from "/v1/…" on.
            params: Query; None values are left out, lists repeat, "" is a bare flag.
            json: Body to send as JSON.
            data: Body to send unchanged; an async iterable can't be sent twice.
            headers: Further headers. A request id among them is kept.
            idempotent: The request may be sent again although it may have taken effect. None: yes,
                except with an async iterable as `data`: writes carry a request id, so that a
                repeated one takes effect once. False: no, and no request id is added.
            deadline_s: Time limit of all attempts, in seconds; None: `timeout_s`, after `wait_s`.
            repeat_s: Seconds for which failures are repeated, if less than the deadline; None:
                until the deadline.
            wait_s: Seconds for which the server may hold the response back (a blocking query).
            accept: Statuses to return. All others raise an error.
            body_bytes_max: Size limit of the response's body.
            progress: Follows the request. With it, the deadline begins anew whenever a part of a
                long body is transferred.

        Raises:
            RaftregError: The error of the response (see `failures.classify`), or of the connection.
        """
        reads, given = method in SAFE_METHODS, dict(headers or {})
        body = _body(data) if json is None else msgspec.json.encode(json)
        is_streamed = isinstance(body, AsyncIterable)
        repeat = not is_streamed if idempotent is None else idempotent
        longest_wait_s = wait_s * _WAIT_FACTOR
        keeps_token = is_streamed or TOKEN_HEADER in given
        blocks = reads and wait_s and not keeps_token
        if takes_id := repeat and not reads and REQUEST_ID_HEADER not in given:
            given[REQUEST_ID_HEADER] = self._ids.take()
        try:
            while True:  # again after each change of the token
                own = self._headers()
                request = Request(
                    method=method,
                    path=path,
                    query=encode_params(params, self.datacenter),
                    headers={**own, **given},
                    body=body,
                    idempotent=repeat,
                    body_bytes_max=body_bytes_max,
                    progress=progress or Progress(),
                )
                attempts = Attempts(
                    self.timeout_s + longest_wait_s if deadline_s is None else deadline_s,
                    self._attempt_s(reads=reads) + longest_wait_s,
                    repeat_s,
                    reads=reads,
                )
                attempts.wait_s, attempts.is_extended = longest_wait_s, progress is not None
                token = own.get(TOKEN_HEADER, "")
                try:
                    async with self.while_token_is(token) if blocks else nullcontext():
                        with attempts:
                            return await self._send(request, attempts, accept)
                except TokenChanged:
                    continue
                except Forbidden:
                    if keeps_token or own == self._headers():
                        raise
        finally:
            if takes_id:
                self._ids.release(given[REQUEST_ID_HEADER])

    def while_token_is(self, token: str) -> AbstractAsyncContextManager[None]:
        """Return a context that ends with `TokenChanged` when `token_file` has another token."""
        return self._token_changes.ending(token) if self.token_file else nullcontext()

    def awaits_token(self, error: RaftregError, failing_s: float) -> bool:
        """Return whether a watch goes on after a refusal, since its token is being replaced."""
        is_missing = self.token_file is not None and self.token_file.is_missing
        return isinstance(error, Forbidden) and is_missing and failing_s < _TOKEN_WAIT_S

    async def _send(self, request: Request, attempts: Attempts, accept: Container[int]) -> Response:
        """Send a request until a server returns one of the accepted statuses."""

        async def send(server: str) -> Response:
            sent = self._transport.send(server, request)
            request.progress.begin(server)
            limited = attempts.is_limited
            response = await (within(attempts, request, server, sent) if limited else sent)
            self.was_filtered |= FILTERED_HEADER in response.headers
            self.last_age_s = response.age_s
            self.age_s = max(self.age_s, self.last_age_s)
            if response.status not in _SUCCESS:
                error = self._classify(response.status, response.body, response.headers)
                if isinstance(error, NoPath) and attempts.is_in_doubt:
                    error = UnknownOutcome(f"{error.message}; an attempt may have taken effect")
                may_pass = transient(error) or isinstance(error, IssuerDown)
                if response.status not in accept or (
                    accept is ANY_STATUS and may_pass and not _is_json(response)
                ):
                    raise error
            if self.refuse_hidden:
                refuse_if_hidden(request.path, response, self.datacenter)
            return response

        try:
            return await self._retries.run(send, request, attempts)
        except Forbidden as error:
            is_session = request.path == "/v1/session/create" and isinstance(request.body, bytes)
            words = request.body.decode(errors="replace") if is_session else ""
            if remedy := token_remedy(error.message, self._file, words):
                error.add_note(remedy)
            raise

    def _classify(self, status: int, body: bytes, headers: Mapping[str, str]) -> RaftregError:
        return classify(status, body, headers)

    def _attempt_s(self, *, reads: bool) -> float:
        """Return the time limit of one attempt."""
        if self._attempt_timeout_s is not None:
            return self._attempt_timeout_s
        return _READ_ATTEMPT_S if reads else _WRITE_ATTEMPT_S

    async def pause(self, round_number: int) -> None:
        """Sleep for the backoff after a failed round; the first one has the number 0."""
        await asyncio.sleep(self.backoff.delay_s(round_number, self.rng))

    async def watch[T](
        self,
        path: str,
        decode: Callable[[Response], T],
        *,
        params: Params | None = None,
        accept: Container[int] = _SUCCESS,
        wait_s: float = 300.0,
        patience_s: float | None = None,
    ) -> AsyncGenerator[Change[T]]:
        """Yield the result of a read now and after each change; server failures don't end it.

        Intermediate states may be skipped, the newest one never is. `NoPath` ends the watch only
        before its first result.

        Args:
            path: Percent-encoded path of a read that takes `?index`.
            decode: Converts a response to the value to yield.
            params: Query of the read.
            accept: Statuses that are values (404 for a missing key).
            wait_s: Time limit of one blocking query, in seconds, at most 600.
            patience_s: Seconds of failures in a row after which the last one is raised; None: it
                is tried again for ever.

        Raises:
            RaftregError: An error that a repetition can't avoid, or failures for `patience_s`.
        """
        cursor = Cursor()
        idle_rounds = 0
        failing_since: float | None = None
        # Without room for a blocking query, plain reads take its place: a lock must see its loss.
        or_refused, is_refused = {it for it in range(600) if it in accept} | {_REFUSED}, False
        while True:
            asked_at = self.clock.monotonic()
            # After a failure the first query does not block: if the registry was replaced by
            # another one, its index may be lower, and the query would wait in vain.
            blocks = cursor.index > 0 and failing_since is None and not is_refused
            blocking: Params = (
                {"index": cursor.index, "wait": duration_text(wait_s)} if blocks else {}
            )
            try:
                response = await self.request(
                    "GET",
                    path,
                    params={**(params or {}), **blocking},
                    wait_s=wait_s if blocks else 0.0,
                    accept=or_refused if blocks else accept,
                )
                if is_refused := response.status == _REFUSED:
                    continue
                value = decode(response)  # first: after an error the cursor must not have moved
                changed = cursor.observe(response)
            except RaftregError as error:
                failing_since = asked_at if failing_since is None else failing_since
                failing_s = self.clock.monotonic() - failing_since
                is_cut = cursor.index > 0 and isinstance(error, NoPath)
                if not (transient(error) or is_cut or self.awaits_token(error, failing_s)) or (
                    patience_s is not None and failing_s >= patience_s
                ):
                    raise
                await self.pause(idle_rounds)
                idle_rounds += 1
                continue
            recovered, failing_since = failing_since is not None, None
            if changed:
                idle_rounds = 0
                yield Change(cursor.index, value)
            elif not recovered and self.clock.monotonic() - asked_at < wait_s / 2:
                await self.pause(idle_rounds)  # an early response without a change: no tight loop
                idle_rounds += 1

    @asynccontextmanager
    async def stream(
        self,
        path: str,
        *,
        params: Params | None = None,
        headers: Mapping[str, str] | None = None,
        silence_s: float | None = None,
        deadline_s: float | None = None,
        attempt_s: float | None = None,
        repeat_s: float | None = None,
    ) -> AsyncIterator[Stream]:
        """Open a GET whose body has no end, or is too large for memory (view feed, snapshot).

        Servers are tried in turn until one responds with success. After that nothing is repeated:
        iterating over the stream raises an error when it breaks, and a new `stream` starts at
        another server.

        Args:
            path: Percent-encoded path.
            params: Query, as in `request`.
            headers: Further headers.
            silence_s: Longest wait for the next bytes, in seconds; None: no limit.
            deadline_s: Time limit for the response's head, in seconds; None: `timeout_s`.
            attempt_s: Time limit for the head from one server, in seconds; None: as for other
                reads.
            repeat_s: As in `request`.

        Raises:
            RaftregError: No server responded with success, or the stream broke within the block.
        """
        request = Request(
            method="GET",
            path=path,
            query=encode_params(params, self.datacenter),
            headers={**self._headers(), **(headers or {})},
            idempotent=True,
        )
        attempts = Attempts(
            self.timeout_s if deadline_s is None else deadline_s,
            self._attempt_s(reads=True) if attempt_s is None else attempt_s,
            repeat_s,
            reads=True,
        )

        async def connect(server: str) -> Stream:
            async with AsyncExitStack() as own:
                try:
                    async with asyncio.timeout(silence_s):
                        answer = await own.enter_async_context(
                            self._transport.open(server, request)
                        )
                except TimeoutError as error:
                    raise failure_of(error, server) from error
                stream = Stream(answer, server, silence_s)
                if stream.status not in _SUCCESS:
                    body = await stream.head(_ERROR_BODY_BYTES_MAX)
                    raise self._classify(stream.status, body, stream.headers)
                stack.push_async_exit(own.pop_all())
            return stream

        def attempt(server: str) -> Awaitable[Stream]:
            opened = connect(server)
            return opened if self._hedges else within(attempts, request, server, opened)

        async with AsyncExitStack() as stack:
            with attempts:
                stream = await self._retries.run(attempt, request, attempts)
            try:
                yield stream
            except RaftregError as error:
                if transient(error):
                    self._pool.failed(stream.address, self.clock.monotonic())
                raise


def _body(data: object) -> Body:
    """Return the body of a request; text, a buffer or a file is converted to bytes.

    Raises:
        InvalidRequest: It has another type.
    """
    if isinstance(data, io.IOBase):
        data = data.read()
    if isinstance(data, str):
        return data.encode()
    if isinstance(data, bytearray | memoryview):
        return bytes(data)
    if data is None or isinstance(data, bytes | AsyncIterable):
        return data
    raise InvalidRequest(f"a body must be bytes, not {type(data).__name__}; send JSON with `json`")


def _is_json(response: Response) -> bool:
    """Tell an error status with data from an error, whose body is plain text."""
    kind = response.headers.get("Content-Type", "")
    return kind.partition(";")[0].strip().lower() == "application/json"
