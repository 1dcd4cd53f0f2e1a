"""A transport by which httpx calls services: `httpx.Client(transport=MeshTransport("web"))`."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Iterable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, cast

import httpx
from yarl import URL

from raftreg.client.threads.blocking import BackgroundLoop
from raftreg.dataplane.client.sync import MeshClient
from raftreg.dataplane.client.threaded import async_body
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.service import relay

__all__ = ["MeshTransport"]


class MeshTransport(httpx.BaseTransport, httpx.AsyncBaseTransport):
    """Transport for `httpx.Client` and `httpx.AsyncClient`, with the features of `MeshClient`.

    A failed call raises an error of httpx whose `__cause__` is the client's error. After a
    `ConnectError` or `ConnectTimeout` the request has had no effect.

    Args:
        caller: Name of this program's service, or a blocking `MeshClient`.
        **others: Arguments of httpx's own transport, such as `verify` or `proxy`. That transport
            carries the requests whose URL names no service.
    """

    def __init__(self, caller: str | MeshClient, **others: Any) -> None:
        self._caller = caller
        self._others = others

    @cached_property
    def _blocking(self) -> httpx.HTTPTransport:
        return httpx.HTTPTransport(**self._others)

    @cached_property
    def _async(self) -> httpx.AsyncHTTPTransport:
        return httpx.AsyncHTTPTransport(**self._others)

    def handle_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request of a blocking client."""
        url = URL(str(request.url), encoded=True)
        if not relay.names_service(url):
            return self._blocking.handle_request(request)
        client = relay.client_of(self._caller)
        if isinstance(request.stream, httpx.ByteStream):  # also after a redirect
            body = request.read() or None
        else:
            body = async_body(iter(cast(Iterable[bytes], request.stream)))
        call = relay.send(client, request.method, url, request.headers, body, _silence_s(request))
        with _errors_of_httpx():
            return _response(client.loop, client.loop.run(call))

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Send a request of an async client."""
        url = URL(str(request.url), encoded=True)
        if not relay.names_service(url):
            return await self._async.handle_async_request(request)
        client = relay.client_of(self._caller)
        body: bytes | AsyncIterator[bytes] | None
        if isinstance(request.stream, httpx.ByteStream):
            body = request.read() or None
        else:
            body = _from_loop(
                asyncio.get_running_loop(), cast(AsyncIterable[bytes], request.stream)
            )
        call = relay.send(client, request.method, url, request.headers, body, _silence_s(request))
        with _errors_of_httpx():
            return _response(client.loop, await asyncio.wrap_future(client.loop.submit(call)))

    def close(self) -> None:
        """Close the connections to other hosts. The transport stays usable."""
        if "_blocking" in vars(self):
            self._blocking.close()

    async def aclose(self) -> None:
        """See `close`."""
        if "_async" in vars(self):
            await self._async.aclose()


class _Stream(httpx.SyncByteStream, httpx.AsyncByteStream):
    """A response body that arrives on the client's loop."""

    def __init__(self, loop: BackgroundLoop, chunks: AsyncGenerator[bytes]) -> None:
        self._loop = loop
        self._chunks = chunks

    def __iter__(self) -> Iterator[bytes]:
        with _errors_of_httpx():
            yield from self._loop.iterate(self._chunks)

    async def __aiter__(self) -> AsyncIterator[bytes]:
        with _errors_of_httpx():
            while (
                chunk := await asyncio.wrap_future(self._loop.submit(_next(self._chunks)))
            ) is not None:
                yield chunk

    def close(self) -> None:
        self._loop.discard(self._chunks)

    async def aclose(self) -> None:
        self.close()


async def _next(chunks: AsyncIterator[bytes]) -> bytes | None:
    async for chunk in chunks:
        return chunk
    return None


async def _from_loop(
    loop: asyncio.AbstractEventLoop, stream: AsyncIterable[bytes]
) -> AsyncIterator[bytes]:
    """Yield a stream that belongs to another event loop."""
    chunks = aiter(stream)
    while True:
        chunk = await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(_next(chunks), loop))
        if chunk is None:
            return
        yield chunk


def _silence_s(request: httpx.Request) -> float | None:
    return cast(float | None, request.extensions.get("timeout", {}).get("read"))


def _response(loop: BackgroundLoop, reply: relay.Reply) -> httpx.Response:
    source, headers, chunks = reply
    return httpx.Response(
        source.status,
        headers=[(name.encode(), text.encode(errors="surrogateescape")) for name, text in headers],
        stream=httpx.ByteStream(source.body or b"") if chunks is None else _Stream(loop, chunks),
    )


@contextmanager
def _errors_of_httpx() -> Iterator[None]:
    try:
        yield
    except InvalidRequest as error:
        raise httpx.LocalProtocolError(error.message) from error
    except RaftregError as error:
        kind: type[httpx.TransportError]
        if relay.is_unsent(error):
            kind = httpx.ConnectTimeout if relay.is_timeout(error) else httpx.ConnectError
        else:
            kind = httpx.ReadTimeout if relay.is_timeout(error) else httpx.ReadError
        raise kind(error.message) from error
