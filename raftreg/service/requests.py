"""An adapter by which requests calls services: `session.mount("http://", MeshAdapter("web"))`."""

import io
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from http.client import HTTPMessage, responses
from types import SimpleNamespace
from typing import Any, cast

import requests
from requests.adapters import HTTPAdapter
from urllib3 import HTTPResponse, Timeout
from yarl import URL

from raftreg.client.threads.blocking import BackgroundLoop
from raftreg.dataplane.client.sync import MeshClient
from raftreg.dataplane.client.threaded import async_body
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.service import relay

__all__ = ["MeshAdapter"]
_CHUNK_BYTES = 64 * 1024


class MeshAdapter(HTTPAdapter):
    """Adapter for a `requests.Session`, with the features of `MeshClient`.

    A failed call raises an error of requests whose `__cause__` is the client's error.

    Args:
        caller: Name of this program's service, or a blocking `MeshClient`.
        **others: Arguments of `HTTPAdapter`, which carries the requests whose URL names no service.
    """

    __attrs__ = [*HTTPAdapter.__attrs__, "_caller"]  # noqa: RUF012 (what a copy keeps)

    def __init__(self, caller: str | MeshClient, **others: Any) -> None:
        super().__init__(**others)
        self._caller = caller

    def send(  # type: ignore[override]  # a session passes the options by name
        self, request: requests.PreparedRequest, **options: Any
    ) -> requests.Response:
        """Send a request."""
        url = URL(request.url or "", encoded=True)
        if not relay.names_service(url):
            return super().send(request, **options)
        client = relay.client_of(self._caller)
        headers = {_text(name): _text(value) for name, value in request.headers.items()}
        body = request.body.encode() if isinstance(request.body, str) else async_body(request.body)
        silence_s = _read_timeout_s(options.get("timeout"))
        with _errors_of_requests(request):
            reply = client.loop.run(
                relay.send(client, request.method or "GET", url, headers, body, silence_s)
            )
        return self.build_response(request, _raw(client.loop, reply, request))


class _Stream(io.RawIOBase):
    """A response body that arrives on the client's loop, as a file."""

    def __init__(self, loop: BackgroundLoop, chunks: Any) -> None:
        self._loop = loop
        self._chunks = chunks
        self._arriving = loop.iterate(chunks)
        self._left = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        """Read what has arrived. Raises the errors of a socket, which urllib3 translates."""
        try:
            left = self._left or memoryview(next(self._arriving, b""))
        except RaftregError as error:
            kind = TimeoutError if relay.is_timeout(error) else ConnectionError
            raise kind(error.message) from error
        size = min(len(buffer), len(left))
        buffer[:size], self._left = left[:size], left[size:]
        return size

    read1 = io.RawIOBase.read

    def close(self) -> None:
        self._loop.discard(self._chunks)
        super().close()


class _Raw(HTTPResponse):
    def stream(
        self, amt: int | None = _CHUNK_BYTES, decode_content: bool | None = None
    ) -> Generator[bytes]:
        """Yield the body as it arrives; urllib3 would wait until it has `amt` bytes."""
        while chunk := self.read1(amt or _CHUNK_BYTES, decode_content):
            yield chunk


def _raw(
    loop: BackgroundLoop, reply: relay.Reply, request: requests.PreparedRequest
) -> HTTPResponse:
    source, chunks = reply.source, reply.chunks
    headers = [  # as `http.client` decodes them
        (name, value.encode(errors="surrogateescape").decode("latin-1"))
        for name, value in reply.headers
    ]
    body = io.BytesIO(source.body or b"") if chunks is None else _Stream(loop, chunks)
    message = HTTPMessage()
    for name, value in headers:
        message[name] = value
    # requests takes cookies from the response of `http.client`, which this stands for.
    original = SimpleNamespace(msg=message, close=body.close, isclosed=lambda: body.closed)
    return _Raw(
        cast(Any, body),
        cast(Any, headers),
        source.status,
        version=11,
        reason=responses.get(source.status, ""),
        preload_content=False,
        decode_content=False,
        original_response=cast(Any, original),
        request_method=request.method,
    )


def _text(value: str | bytes) -> str:
    """Return the text of a header. The client sends UTF-8, so such bytes arrive as they are."""
    try:
        return (value if isinstance(value, bytes) else value.encode("latin-1")).decode()
    except UnicodeError:
        return value.decode("latin-1") if isinstance(value, bytes) else value


def _read_timeout_s(timeout: Any) -> float | None:
    if isinstance(timeout, Timeout):
        return timeout.clone().read_timeout if timeout.total is None else cast(float, timeout.total)
    return cast(float | None, timeout[1] if isinstance(timeout, tuple) else timeout)


@contextmanager
def _errors_of_requests(request: requests.PreparedRequest) -> Iterator[None]:
    try:
        yield
    except InvalidRequest as error:
        raise requests.RequestException(error.message, request=request) from error
    except RaftregError as error:
        kind: type[requests.RequestException] = requests.ConnectionError
        if relay.is_timeout(error):
            kind = requests.ConnectTimeout if relay.is_unsent(error) else requests.ReadTimeout
        raise kind(error.message, request=request) from error
