"""`MeshClient`: calls to other services from inside a program, with the features of a sidecar.

    async with MeshClient("web") as mesh:
        response = await mesh.get("http://api/orders?open=1", timeout_s=2.0)
        orders = await response.json()

The host of the URL names the service. Load balancing, retries, circuit breakers and routing follow
the service's settings in the registry, which the local agent provides. See
docs/guides/mesh-client.md.
"""

import asyncio
import math
import os
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, asynccontextmanager
from random import Random
from types import TracebackType
from typing import Any, Final, Self, TypedDict, Unpack, cast

from aiohttp import ClientWebSocketResponse
from yarl import URL

from raftreg.client.access.defaults import find_target
from raftreg.dataplane.client import context
from raftreg.dataplane.client.body import Body, Upload
from raftreg.dataplane.client.call import ClientCall, reporter
from raftreg.dataplane.client.connection_pools import ConnectionPools
from raftreg.dataplane.client.local import local_config
from raftreg.dataplane.client.outside import OutsideHosts
from raftreg.dataplane.client.request import Request, call_of, upstream_of
from raftreg.dataplane.client.response import Response
from raftreg.dataplane.client.source import AgentSource, FixedSource
from raftreg.dataplane.client.websocket import WebSocketRequest, open_websocket
from raftreg.dataplane.engine import SWEEP_S, MeshEngine
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.observe import Observer
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.dataplane.telemetry.trace_context import parse
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.mesh.upstream import Moment
from raftreg.runtime.clock import Clock, SystemClock
from raftreg.runtime.slices import sweep_caches

BODY_BYTES_MAX: Final = 64 * 1024 * 1024

_log = get_logger(__name__)


class SocketOptions(TypedDict, total=False):
    """Options of every call.

    Attributes:
        params: Added to the query.
        headers: Request headers; names in any letter case. An empty Content-Type sends none.
        timeout_s: Time limit for the whole call, retries included; for a WebSocket, for its
            handshake. The service's settings may set a shorter one.
    """

    params: Mapping[str, str]
    headers: Mapping[str, str]
    timeout_s: float | None


class Options(SocketOptions, total=False):
    """Options of a call with a body.

    Attributes:
        data: The body: bytes, text, a mapping (sent as a form), a stream, or a function that
            returns a new stream. A body can be retried unless it is a stream.
        json: A value to send as JSON; may be a dataclass or a `msgspec.Struct`.
        silence_s: Time limit for each wait for data of the response, in each attempt.
    """

    data: Body
    json: Any
    silence_s: float | None


class MeshClient:
    """Calls other services; an async context manager.

    Args:
        service: Name of this program's service. Intentions and metrics refer to it.
        agent: Address of the local agent, "host:port"; None: the first of `RegistryClient`'s.
        token: Token for the agent. None: the one in `token_file`, or else in RAFTREG_HTTP_TOKEN or
            the file that RAFTREG_HTTP_TOKEN_FILE names; the same names with CONSUL_ do, too.
            Without these, the token from `raftreg grant`.
        token_file: File that holds the token. It is read again when it changes.
        outside: Hosts outside the mesh that may be called too, with any scheme and port.
        observer: Receives finished calls, for access logs and traces.
        config: A fixed configuration, used without an agent; see `local`.
        clock: Source of time.
        rng: Source of random numbers.

    Attributes:
        service: Name of this program's service.
        body_bytes_max: Limit on the length of a response body that is read as a whole.
        engine: Makes the decisions.
        telemetry: Metrics of calls; `await telemetry.page()` returns them in Prometheus's format.

    Raises:
        ConfigurationError: The agent's address is invalid, or the token file can't be read.
        MeshConfigError: `config` is invalid.
    """

    def __init__(  # noqa: PLR0913 (settings with defaults, by name)
        self,
        service: str,
        *,
        agent: str | None = None,
        token: str | None = None,
        token_file: str = "",
        outside: Iterable[str] = (),
        observer: Observer | None = None,
        config: ProxyConfig | None = None,
        clock: Clock | None = None,
        rng: Random | None = None,
    ) -> None:
        self.service = service
        self.body_bytes_max = BODY_BYTES_MAX
        clock, rng = clock or SystemClock(), rng or Random()
        self._rng, self._process = rng, os.getpid()
        self.telemetry = Telemetry()
        self.engine = MeshEngine(
            clock, rng, self.telemetry.outbound.tell, self.telemetry.inbound.tell
        )
        self.telemetry.watch(self.engine)
        self._clock = clock
        self._observer = observer or Observer()
        self._source: AgentSource | FixedSource
        if config is None:
            target = find_target(agent or None, None, token or None, token_file, is_local=True)
            self._source = AgentSource(target, service, self.engine, self.telemetry, clock, rng)
        else:
            self._source = FixedSource(config, self.engine)
        self._pools = ConnectionPools(self._source.identity)
        moment = Moment(clock.monotonic(), clock.wall())
        self._outside = OutsideHosts(outside, rng, self.telemetry.outbound.tell, moment)
        self._tasks = asyncio.TaskGroup()
        self._running: list[asyncio.Task[None]] = []
        self._loop: asyncio.AbstractEventLoop | None = None

    @classmethod
    def local(
        cls,
        upstreams: Mapping[str, Sequence[str]],
        *,
        entries: Iterable[Mapping[str, Any]] = (),
        service: str = "local",
    ) -> Self:
        """Create a client that needs no agent, for tests.

            async with MeshClient.local({"api": ["127.0.0.1:9000"]}) as mesh: ...

        Args:
            upstreams: Addresses of instances by service.
            entries: Configuration entries, as `raftreg config write` takes them.
            service: Service that makes the calls.

        Raises:
            ConfigurationError: An address is invalid.
            InvalidRequest: An entry is invalid, or entries contradict each other.
        """
        return cls(service, config=local_config(service, upstreams, entries))

    # -- life cycle ------------------------------------------------------------------------------

    async def __aenter__(self) -> Self:
        if self._loop is not None:
            raise RuntimeError("a MeshClient can be entered only once: create another one")
        self._loop = asyncio.get_running_loop()
        if self._process != os.getpid():
            # A server forked this process: its workers must differ in random numbers and ids.
            self._rng.seed()
            self._source.begin()
        await self._tasks.__aenter__()
        self._running = [
            self._tasks.create_task(work)
            for work in (self._follow_source(), self._sweep(), sweep_caches())
        ]
        return self

    async def __aexit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        running, self._running = self._running, []
        for task in running:
            task.cancel()
        try:
            # Without the caller's exception: the task group would wrap it into an ExceptionGroup.
            await self._tasks.__aexit__(None, None, None)
        finally:
            await self._pools.close()
            await self._outside.pools.close()
            await self._source.close()

    async def _follow_source(self) -> None:
        try:
            await self._source.run()
        except Exception:  # noqa: BLE001 (a fault of this library must not end the program)
            _log.exception("mesh_not_followed")

    async def _sweep(self) -> None:
        """Every `SWEEP_S`, do the regular work of the engines and close unused connection pools."""
        while True:
            await asyncio.sleep(SWEEP_S)
            try:
                self.engine.sweep()
                self._outside.mesh.sweep(self.engine.now_s())
                if self.engine.config is not None:
                    self._pools.sweep(self.engine.config.endpoints)
                await self._pools.retain(each.target for each in self.engine.outbound.targets())
            except Exception:  # noqa: BLE001 (likewise)
                _log.exception("mesh_not_swept")

    # -- calls -----------------------------------------------------------------------------------

    async def request(self, method: str, url: str | URL, **options: Unpack[Options]) -> Response:
        """Call a service and read the whole response, whatever its status.

        Args:
            method: HTTP method.
            url: `http://SERVICE/…`, or `http://SUBSET.SERVICE/…`.
            options: See `Options`.

        Raises:
            MeshRefused: There is no response; the message says why, and what to do.
            RaftregError: The request can't be sent, or its response can't be read.
        """
        with await self._begin(method, url, options) as call:
            response = await call.response()
            await response.read()
        return response

    async def get(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return await self.request("GET", url, **options)

    async def head(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return await self.request("HEAD", url, **options)

    async def post(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return await self.request("POST", url, **options)

    async def put(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return await self.request("PUT", url, **options)

    async def patch(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return await self.request("PATCH", url, **options)

    async def delete(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return await self.request("DELETE", url, **options)

    @asynccontextmanager
    async def stream(
        self, method: str, url: str | URL, *, buffer_bytes: int = 0, **options: Unpack[Options]
    ) -> AsyncIterator[Response]:
        """Call a service, and return the response as soon as its head has arrived.

            async with mesh.stream("GET", "http://api/export") as response:
                async for chunk in response.chunks():
                    ...

        A failure in the body is not retried.

        Args:
            method: HTTP method.
            url: See `request`.
            buffer_bytes: A body that announces at most this length is read at once, as by
                `request`, so a failure in it is retried.
            options: See `Options`.

        Raises:
            RaftregError: See `request`.
        """
        with await self._begin(method, url, options) as call:
            call.request.read_body, call.request.buffer_bytes = False, buffer_bytes
            yield await call.response()

    @asynccontextmanager
    async def websocket(
        self, url: str | URL, **options: Unpack[SocketOptions]
    ) -> AsyncIterator[ClientWebSocketResponse]:
        """Open a WebSocket to a service; the socket is aiohttp's.

            async with mesh.websocket("http://api/live") as socket:
                async for message in socket: ...

        Args:
            url: See `request`.
            options: See `SocketOptions`.

        Raises:
            BadStatus: The service answered without opening a WebSocket.
            RaftregError: See `request`.
        """
        with await self._begin("GET", url, cast(Options, options), WebSocketRequest) as call:
            socket = await open_websocket(call, self.engine.long_connections)
            try:
                yield socket
            finally:
                await socket.close()

    # -- inherited values ------------------------------------------------------------------------

    def deadline(self, timeout_s: float) -> AbstractContextManager[None]:
        """Set a common time limit for all calls in a block.

        with mesh.deadline(2.0):
            user = await mesh.get("http://users/7")
            orders = await mesh.get("http://orders/?user=7")
        """
        return context.within(self.engine.now_s() + timeout_s)

    def incoming(self, headers: Mapping[str, str]) -> AbstractContextManager[None]:
        """Let the calls in a block inherit the deadline and the trace of a received request.

        Args:
            headers: Headers of that request.
        """
        left_s, trace_headers = context.of_request(headers)
        return context.within(self.engine.now_s() + left_s, trace_headers)

    # -- start of a call -------------------------------------------------------------------------

    async def _begin(
        self, method: str, url: str | URL, options: Options, kind: type[Request] = Request
    ) -> ClientCall:
        """Create a call to a service, or to a host that `outside` lists.

        For a new service, waits for its configuration. Only calls to services inherit the trace
        headers of the request that the program is handling (see `context`).

        Raises:
            RuntimeError: The client is not open, or belongs to another event loop.
            RaftregError: The URL names no service, or the agent sent no configuration for it.
        """
        if not self._running:
            raise RuntimeError("a MeshClient must be used within `async with`")
        if self._loop is not asyncio.get_running_loop():
            raise RuntimeError("a MeshClient belongs to one event loop: create one for each")
        url = _url(url, options.get("params"))
        timeout_s = options.get("timeout_s")
        deadline_s = math.inf if timeout_s is None else self.engine.now_s() + timeout_s
        silence_s = options.get("silence_s") or math.inf
        upload = Upload(options.get("data"), options.get("json"))
        request: Request
        if kind is Request and self._outside.has(url):
            headers = _headers({}, upload.content_type, options.get("headers"))
            report = self._reporter({})
            call = call_of(method, url, headers, self.service)
            request = self._outside.request(call, url, upload)
        else:
            upstream = upstream_of(url)
            if not self._source.want(upstream):
                until_s = min(deadline_s, context.inherited().deadline_s)
                await self._source.obtain(upstream, min(until_s - self.engine.now_s(), silence_s))
            inherited = context.inherited().headers
            headers = _headers(inherited, upload.content_type, options.get("headers"))
            report = self._reporter(headers)
            call = call_of(method, url, headers, self.service, upgrade=kind is WebSocketRequest)
            request = kind(self.engine.outbound, upstream, call, url, upload, self._pools)
        request.body_bytes_max = self.body_bytes_max
        request.silence_s = silence_s
        return ClientCall(request, deadline_s, self._clock.monotonic, report)

    def _reporter(self, headers: dict[str, str]) -> Callable[[ClientCall], None] | None:
        """Return the function that reports a call to the observer; None without an observer.

        With tracing, this replaces the trace in `headers` by the call's own span.
        """
        observer = self._observer
        received = sent = headers.get("traceparent", "")
        if observer.traces:
            headers["traceparent"] = sent = observer.pass_on(received)
            if parse(received) is None:  # a new trace begins: the state belongs to no valid one
                headers.pop("tracestate", None)
        return reporter(observer, self._clock, received, sent) if observer.looks else None


def _url(url: str | URL, params: Mapping[str, str] | None) -> URL:
    found = URL(url) if isinstance(url, str) else url
    if "@" in found.raw_authority:  # credentials are never sent, and errors quote the URL
        found = found.with_user(None)
    return found.extend_query(params) if params else found


def _headers(
    inherited: Mapping[str, str], content_type: str, given: Mapping[str, str] | None
) -> dict[str, str]:
    """Merge headers by name in lower case; the caller's own override the others."""
    headers = dict(inherited)
    if content_type:
        headers["content-type"] = content_type
    if given:
        headers.update((name.lower(), value) for name, value in given.items())
    return headers
