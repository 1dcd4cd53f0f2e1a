"""The HTTP proxy without sockets: tests provide the bytes of a client and of an instance.

Other parsers read what the proxy writes. Whatever it received, they must find one request for each
that was forwarded, one response for each that a client got, and nothing in between.
"""

import asyncio
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any, Final

import msgspec
from aiohttp.base_protocol import BaseProtocol
from aiohttp.http_exceptions import BadHttpMethod
from aiohttp.http_parser import (
    HttpRequestParser,
    HttpRequestParserPy,
    HttpResponseParser,
    HttpResponseParserPy,
)

from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.http.upstream_connection import UpstreamConnection
from raftreg.mesh.proxy_config import Endpoint
from raftreg.runtime.clock import ManualClock
from tests.dataplane.http.rig import config

OK: Final = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
_CONFIG: Final = config({"api": (Endpoint(key="n/1", address="127.0.0.1", port=1),)})
_SIZES: Final[dict[str, Any]] = {"limit": 2**30, "max_line_size": 2**20, "max_field_size": 2**20}


class Transport(asyncio.Transport):
    """Transport that stores what is written."""

    def __init__(self) -> None:
        super().__init__({"peername": ("127.0.0.1", 1)})
        self.written = bytearray()
        self.closed = False
        self.protocol: Any = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Store bytes."""
        if not self.closed:
            self.written += data

    def close(self) -> None:
        """Close, and tell the protocol at once."""
        if not self.closed:
            self.closed = True
            self.protocol.connection_lost(None)

    def abort(self) -> None:
        """Close at once."""
        self.close()

    def write_eof(self) -> None:
        """Ignore further writes."""
        self.closed = True

    def can_write_eof(self) -> bool:
        """Return True."""
        return True

    def is_closing(self) -> bool:
        """Tell whether the transport is closed."""
        return self.closed

    def pause_reading(self) -> None:
        """Do nothing: tests send few bytes."""

    def resume_reading(self) -> None:
        """Do nothing."""

    def get_write_buffer_size(self) -> int:
        """Return 0: nothing is buffered."""
        return 0


class Message(msgspec.Struct, frozen=True):
    """A message as another parser reads it."""

    first: str
    headers: tuple[tuple[str, str], ...]
    body: bytes


class Connections:
    """A client, the proxy, and an instance.

    Attributes:
        sent: Requests that the instance got.
        instance: Transport of the connection to the instance.
    """

    def __init__(self, tasks: asyncio.TaskGroup) -> None:
        clock = ManualClock()
        engine = MeshEngine(clock, Random(1), _ignore, _ignore)
        engine.apply(_CONFIG)
        self.proxy = HttpProxy(engine, tasks)
        self.sent: list[bytes] = []
        self.instance = Transport()
        (state,) = engine.outbound.targets()
        (instance,) = state._instances
        pool = self.proxy.pools.of(instance, state.target)
        answers = self.proxy.pools._parse_head
        self._connection = UpstreamConnection(answers, 65536, pool)
        self.instance.protocol = self._connection
        self._connection.connection_made(self.instance)
        pool.put(self._connection, clock.monotonic())
        self.caller = Transport()
        self._caller: Any = self.proxy.upstream("api")()
        self.caller.protocol = self._caller
        self._caller.connection_made(self.caller)

    def ask(self, pieces: Iterable[bytes], answer: bytes = OK) -> None:
        """Send bytes of the client; the instance answers each complete request.

        Args:
            pieces: The bytes; each piece is a read of its own.
            answer: Response of the instance; b"" for none yet.
        """
        for piece in pieces:
            if self.caller.closed:
                break
            self._caller.data_received(piece)
            while answer and self._is_asked():
                self.sent.append(bytes(self.instance.written))
                self.instance.written.clear()
                head = self.sent[-1].startswith(b"HEAD ")
                self._connection.data_received(answer[:-2] if head else answer)

    def answer(self, pieces: Iterable[bytes]) -> None:
        """Send bytes of the instance, whether a request waits or not, then close its connection."""
        for piece in pieces:
            if not self.instance.closed:
                self._connection.data_received(piece)
        if not self.instance.closed:
            self._connection.eof_received()
            self.instance.close()

    def end(self) -> None:
        """Disconnect the client."""
        self.caller.close()

    def _is_asked(self) -> bool:
        relay = self._caller.active
        return (
            self._connection._handler is not None
            and relay is not None
            and not relay._is_uploading()
        )


def _ignore(event: object) -> None:
    del event


def requests(data: bytes) -> list[Message]:
    """Parse requests with both parsers of aiohttp, which must agree.

    Raises:
        AssertionError: They differ, or the bytes are not valid requests.
    """
    return _read(data, HttpRequestParser, HttpRequestParserPy)


def answers(data: bytes) -> list[Message]:
    """Parse responses in the same way; none of them may be to HEAD."""
    return _read(data, HttpResponseParser, HttpResponseParserPy)


def _read(data: bytes, *parsers: Any) -> list[Message]:
    found = []
    for make in parsers:
        loop = asyncio.get_running_loop()
        parser = make(BaseProtocol(loop), loop, **_SIZES, auto_decompress=False)
        try:
            messages, _, tail = parser.feed_data(data)
        except BadHttpMethod:
            continue  # one of them knows a list of methods, and no other
        assert not tail, "there is something behind the message"
        read = []
        for head, payload in messages:
            assert payload.is_eof(), "the message has no end"
            first = f"{head.method} {head.path}" if hasattr(head, "method") else str(head.code)
            lines = tuple(
                (name.decode().lower(), text.decode("latin-1")) for name, text in head.raw_headers
            )
            read.append(
                Message(first, lines, payload.read_nowait() if payload.total_bytes else b"")
            )
        found.append(read)
    assert found[0] == found[-1]
    return found[0]


def passed(reads: Sequence[bytes]) -> list[Message]:
    """Return the requests that reach the instance when a client sends these reads."""

    async def run() -> list[Message]:
        async with asyncio.TaskGroup() as tasks:
            made = Connections(tasks)
            made.ask(reads)
            written = bytes(made.caller.written)
            made.end()
        asked = [requests(each) for each in made.sent]
        assert all(len(each) == 1 for each in asked)
        if b"HEAD " not in b"".join(reads):  # the others have bodies where their heads say so
            good = [each for each in answers(written) if each.first == "200"]
            assert len(good) == len(asked)
        return [each[0] for each in asked]

    return asyncio.run(run())


def got(reads: Sequence[bytes]) -> tuple[list[Message], bool]:
    """Return the responses that a client gets when an instance sends these reads.

    The second value tells whether the client's connection was closed.
    """

    async def run() -> tuple[list[Message], bool]:
        async with asyncio.TaskGroup() as tasks:
            made = Connections(tasks)
            made.ask([b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\n"])
            made.ask([b"x"], answer=b"")
            made.answer(reads)
            written, ended = bytes(made.caller.written), made.caller.closed
            made.end()
        found = [] if ended else answers(written)
        return [each for each in found if not each.first.startswith("1")], ended

    return asyncio.run(run())
