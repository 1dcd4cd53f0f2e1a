"""The client's transport against servers that send given bytes: own connections and `session=`."""

import asyncio
import gzip
import io
import itertools
import socket
import threading
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Any

import aiohttp
import pytest

from raftreg.client import BadAnswer, http
from raftreg.client.http import HttpTransport
from raftreg.client.tls import TlsOptions, client_tls
from raftreg.client.transport.connection import HEAD_BYTES_MAX, PIECE_BYTES_MAX
from raftreg.client.transport.request import Request
from raftreg.errors import ConnectionLost, InvalidRequest, TooLarge, Unreachable
from tests.client.rigs import NOBODY, client_of, drops, fails, running, says
from tests.support.streams import stream_server
from tests.support.waiting import eventually

OK = b"HTTP/1.1 200 OK\r\n"
HELLO = OK + b"Content-Length: 5\r\n\r\nhello"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n"
GET = Request(method="GET", path="/", idempotent=True, body_bytes_max=1 << 20)


def packed(body: bytes) -> bytes:
    return OK + b"content-encoding: gzip\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body)


class Canned:
    """Answers each request of a connection with the next response, then closes it or hangs."""

    def __init__(self, *responses: bytes, hangs: bool = False) -> None:
        self.url = ""
        self.heads: list[bytes] = []
        self.writers: list[asyncio.StreamWriter] = []
        self.ended = 0
        self._responses, self._hangs = responses, hangs

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection."""
        self.writers.append(writer)
        with suppress(ConnectionError, asyncio.IncompleteReadError):
            for response in self._responses:
                self.heads.append(await reader.readuntil(b"\r\n\r\n"))
                writer.write(response)
            await writer.drain()
            while self._hangs and await reader.read(1 << 16):
                pass
        writer.close()
        self.ended += 1


@asynccontextmanager
async def canned(*responses: bytes, hangs: bool = False) -> AsyncIterator[Canned]:
    server = Canned(*responses, hangs=hangs)
    async with stream_server(server.serve) as port:
        server.url = f"http://127.0.0.1:{port}"
        yield server


@asynccontextmanager
async def opened(session: Any = None, connections_max: int = 8) -> AsyncIterator[HttpTransport]:
    tls = client_tls(TlsOptions(enabled=False))
    transport = HttpTransport(
        connect_timeout_s=60, connections_max=connections_max, tls=tls, session=session
    )
    try:
        yield transport
    finally:
        await transport.close()


@pytest.fixture(params=["own", "session"])
async def transport(request: pytest.FixtureRequest) -> AsyncIterator[HttpTransport]:
    async with (
        aiohttp.ClientSession() as session,
        opened(session if request.param == "session" else None) as transport,
    ):
        yield transport


@pytest.mark.parametrize(
    "response",
    [
        HELLO,
        b"HTTP/1.1 103 Early Hints\r\n\r\n" + HELLO,
        CHUNKED + b"2\r\nhe\r\n3\r\nllo\r\n0\r\nTrailer: 1\r\n\r\n",
        b"HTTP/1.0 200 OK\r\n\r\nhello",
        packed(gzip.compress(b"hello")),
        packed(gzip.compress(b"he") + gzip.compress(b"llo")),
    ],
    ids=itertools.count(),
)
async def test_every_form_of_a_body_is_read(transport: HttpTransport, response: bytes) -> None:
    async with canned(response) as server:
        answer = await transport.send(server.url, GET)
    assert (answer.status, answer.body) == (200, b"hello")


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"", ConnectionLost),
        (OK, ConnectionLost),
        (HELLO[:-1], ConnectionLost),
        (CHUNKED + b"2\r\nhe\r\n", ConnectionLost),
        (b"SSH-2.0-server\r\n", BadAnswer),
        (OK + b"Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", BadAnswer),
        (OK + b"Content-Length: 2000000\r\n\r\n", TooLarge),
        (OK + b"\r\n" + b"x" * (2 << 20), TooLarge),
        (packed(gzip.compress(bytes(2 << 20))), TooLarge),
    ],
    ids=itertools.count(),
)
async def test_a_faulty_response_is_an_error(
    transport: HttpTransport, response: bytes, error: type[Exception]
) -> None:
    async with canned(response) as server:
        with pytest.raises(error):
            await transport.send(server.url, GET)


@pytest.mark.parametrize(
    ("response", "error"),
    [
        (b"+PONG", BadAnswer),
        (OK + b"X: " + b"x" * HEAD_BYTES_MAX, BadAnswer),
        (b"HTTP/1.1 101 Switching Protocols\r\n\r\n", BadAnswer),
        (CHUNKED + b"1" * 2 * HEAD_BYTES_MAX, ConnectionLost),
        (CHUNKED + b"nonsense\r\n", ConnectionLost),
        (packed(b"not packed"), ConnectionLost),
    ],
    ids=itertools.count(),
)
async def test_a_fault_is_found_while_the_server_keeps_the_connection(
    response: bytes, error: type[Exception]
) -> None:
    async with canned(response, hangs=True) as server, opened() as transport:
        with pytest.raises(error):
            await transport.send(server.url, GET)
        await eventually(lambda: server.ended == 1)


async def test_a_packed_body_expands_in_pieces() -> None:
    async with (
        canned(packed(gzip.compress(bytes(8 * PIECE_BYTES_MAX + 1)))) as server,
        client_of(server.url) as client,
        client.stream("/") as stream,
    ):
        sizes = [len(piece) async for piece in stream]
    assert (max(sizes), sum(sizes)) == (PIECE_BYTES_MAX, 8 * PIECE_BYTES_MAX + 1)


async def test_a_body_that_nobody_reads_stays_with_the_server() -> None:
    size = 32 << 20
    async with (
        canned(OK + b"Content-Length: %d\r\n\r\n" % size + bytes(size)) as server,
        opened() as transport,
        transport.open(server.url, GET) as answer,
    ):
        await eventually(lambda: not answer._transport.is_reading())
        assert server.writers[0].transport.get_write_buffer_size()
        while piece := await answer.content.readany():
            size -= len(piece)
    assert size == 0


async def test_nobody_listens(transport: HttpTransport) -> None:
    with pytest.raises(Unreachable, match="connection refused"):
        await transport.send(f"http://{NOBODY}", GET)


async def test_a_write_is_sent_once_and_a_read_again(transport: HttpTransport) -> None:
    """The connection was idle, so the server may have closed it before it read the request."""
    put = Request(method="PUT", path="/", body=b"x", idempotent=True)
    async with running(says(1), drops, says(2), drops) as server:
        url = f"http://{server.address}"
        assert [(await transport.send(url, GET)).body for _ in "12"] == [b"1", b"2"]
        with pytest.raises(ConnectionLost):
            await transport.send(url, put)
    assert [request[0] for request in server.requests] == ["GET", "GET", "GET", "PUT"]


@pytest.mark.parametrize("is_late", [False, True])
async def test_a_response_without_a_request_ends_the_connection(is_late: bool) -> None:
    surplus = OK + b"Content-Length: 5\r\n\r\nwrong"
    first = HELLO if is_late else HELLO + surplus
    async with canned(first, hangs=True) as server, opened() as transport:
        await transport.send(server.url, GET)
        if is_late:
            server.writers[0].write(surplus)
        await eventually(lambda: server.ended == 1)
        assert (await transport.send(server.url, GET)).body == b"hello"


async def test_an_idle_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "IDLE_S", 0)
    async with canned(HELLO, hangs=True) as server, opened() as transport:
        await transport.send(server.url, GET)
        await eventually(lambda: server.ended == 1)


async def test_requests_wait_for_a_free_connection() -> None:
    async with canned(*[HELLO] * 5) as server, opened(connections_max=1) as transport:
        await asyncio.gather(*(transport.send(server.url, GET) for _ in range(5)))
    assert (len(server.heads), len(server.writers)) == (5, 1)


async def test_a_refused_attempt_of_a_stream_gives_its_connection_back() -> None:
    async with (
        running(fails(503, "busy"), says(1)) as server,
        client_of(server.address, connections_max=1) as client,
        client.stream("/") as stream,
    ):
        assert await stream.head(9) == b"1"


async def test_a_refusal_ends_an_endless_upload() -> None:
    async def endless() -> AsyncIterator[bytes]:
        while True:
            yield bytes(1 << 16)

    refusal = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\n\r\n"
    async with canned(refusal, hangs=True) as server, opened() as transport:
        answer = await transport.send(server.url, Request(method="PUT", path="/", body=endless()))
    assert answer.status == 403


async def test_an_invalid_token_is_not_sent_and_not_shown() -> None:
    async with client_of(NOBODY, token="secret\r\nX-Other: 1") as client:
        with pytest.raises(InvalidRequest, match="line break") as raised:
            await client.request("GET", "/")
    assert "secret" not in str(raised.value)


@pytest.mark.parametrize("data", ["é", bytearray("é".encode()), io.BytesIO("é".encode())])
async def test_text_buffers_and_files_are_sent_whole_in_each_attempt(data: Any) -> None:
    async with running(drops, says(1)) as server, client_of(server.address) as client:
        await client.request("PUT", "/é", data=data)
    assert [(each[1], each[3]) for each in server.requests] == [("/%C3%A9", "é".encode())] * 2


async def test_connections_share_the_look_up_of_a_name(monkeypatch: pytest.MonkeyPatch) -> None:
    real, names, all_began = socket.getaddrinfo, [], threading.Event()

    def look_up(host: str, port: int, **options: Any) -> Any:
        names.append(host)
        all_began.wait()
        return real("127.0.0.1", port, **options)

    async with canned(HELLO) as server, opened() as transport:
        monkeypatch.setattr(socket, "getaddrinfo", look_up)
        url = server.url.replace("127.0.0.1", "registry.test")
        sending = asyncio.gather(*(transport.send(url, GET) for _ in range(3)))
        for _ in range(10):
            await asyncio.sleep(0)
        all_began.set()
        await sending
    assert names == ["registry.test"]
    assert b"Host: registry.test:" in server.heads[0]
