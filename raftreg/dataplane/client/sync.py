"""Blocking `MeshClient`, for programs without asyncio.

    from raftreg.dataplane.client.sync import MeshClient

    mesh = MeshClient("web")
    orders = mesh.get("http://api/orders").json()

It runs the async client in a background thread. Threads may share a client, and forked processes
may go on using it.
"""

from collections.abc import Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import partial
from types import TracebackType
from typing import Any, Self, Unpack, overload

from yarl import URL

from raftreg.client.threads.blocking import BackgroundLoop
from raftreg.dataplane.client import api, context, response
from raftreg.dataplane.client.api import Options
from raftreg.dataplane.client.local import local_config
from raftreg.dataplane.client.threaded import ThreadedClient, async_body
from raftreg.dataplane.observe import Observer
from raftreg.mesh.proxy_config import ProxyConfig
from raftreg.runtime.clock import SystemClock

__all__ = ["MeshClient", "Response"]


class Response:
    """An HTTP response, with the attributes and errors of the async client's."""

    def __init__(self, loop: BackgroundLoop, source: response.Response) -> None:
        self._loop = loop
        self._source = source
        self.status, self.ok, self.headers = source.status, source.ok, source.headers
        self.url, self.instance = source.url, source.instance
        self.attempts, self.instead_of = source.attempts, source.instead_of

    def __repr__(self) -> str:
        return repr(self._source)

    def raise_for_status(self) -> None:
        """Raise `BadStatus` for a status of 400 or above."""
        self._source.raise_for_status()

    def chunks(self) -> Iterator[bytes]:
        """Yield the body as it arrives, once."""
        return self._loop.iterate(self._source.chunks())

    def read(self) -> bytes:
        """Return the whole body."""
        body = self._source.body
        return self._loop.run(self._source.read()) if body is None else body

    def text(self) -> str:
        """Return the body as text, decoded by its charset; UTF-8 if that is missing or unknown."""
        return response.text_of(self.read(), self.headers)

    @overload
    def json(self) -> Any: ...
    @overload
    def json[T](self, type_: type[T]) -> T: ...
    def json(self, type_: Any = Any) -> Any:
        """Decode the body as JSON, and check it against a type if one is given."""
        return response.json_of(self.read(), type_, self.url)


class MeshClient:
    """Calls other services; may be used as a context manager.

    Arguments, calls and errors are those of the async client. `data` may also be a file or an
    iterator of bytes. The arguments and the environment are first used by the first call.

    Attributes:
        service: Name of this program's service.
        threaded: The async client and its thread.
    """

    def __init__(
        self,
        service: str,
        *,
        agent: str | None = None,
        token: str | None = None,
        token_file: str = "",
        outside: Iterable[str] = (),
        observer: Observer | None = None,
        config: ProxyConfig | None = None,
    ) -> None:
        self.service = service
        self.threaded = ThreadedClient(
            partial(
                api.MeshClient,
                service,
                agent=agent,
                token=token,
                token_file=token_file,
                outside=tuple(outside),
                observer=observer,
                config=config,
            )
        )
        self._loop = self.threaded.loop

    @classmethod
    def local(
        cls,
        upstreams: Mapping[str, Sequence[str]],
        *,
        entries: Iterable[Mapping[str, Any]] = (),
        service: str = "local",
    ) -> Self:
        """Create a client that needs no agent, for tests; see the async client."""
        return cls(service, config=local_config(service, upstreams, entries))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        exc_type: type[BaseException] | None,
        exc: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close all connections. Calls of other threads, and later ones, raise a RuntimeError."""
        self._loop.close()

    def request(self, method: str, url: str | URL, **options: Unpack[Options]) -> Response:
        """Call a service and read the whole response, whatever its status."""
        options["data"] = async_body(options.get("data"))

        async def call() -> response.Response:
            return await (await self.threaded.client()).request(method, url, **options)

        return Response(self._loop, self._loop.run(call()))

    def get(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return self.request("GET", url, **options)

    def head(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return self.request("HEAD", url, **options)

    def post(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return self.request("POST", url, **options)

    def put(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return self.request("PUT", url, **options)

    def patch(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return self.request("PATCH", url, **options)

    def delete(self, url: str | URL, **options: Unpack[Options]) -> Response:
        """See `request`."""
        return self.request("DELETE", url, **options)

    @contextmanager
    def stream(
        self, method: str, url: str | URL, *, buffer_bytes: int = 0, **options: Unpack[Options]
    ) -> Generator[Response]:
        """Call a service, and give the response as soon as its head has arrived."""
        options["data"] = async_body(options.get("data"))
        client = self._loop.run(self.threaded.client())
        call = client.stream(method, url, buffer_bytes=buffer_bytes, **options)
        with self._loop.enter(call) as (source, _):
            yield Response(self._loop, source)

    def deadline(self, timeout_s: float) -> AbstractContextManager[None]:
        """Set a common time limit for all calls in a block."""
        return context.within(SystemClock().monotonic() + timeout_s)

    def incoming(self, headers: Mapping[str, str]) -> AbstractContextManager[None]:
        """Let the calls in a block inherit the deadline and the trace of a received request."""
        left_s, trace_headers = context.of_request(headers)
        return context.within(SystemClock().monotonic() + left_s, trace_headers)

    def metrics(self) -> bytes:
        """Return the metrics of this process's calls, in Prometheus's text format."""
        return self._loop.run(self._loop.run(self.threaded.client()).telemetry.page())
