"""A filled cluster as operations see it, and an HTTP client that costs little."""

import asyncio
import contextlib
import itertools
from collections import defaultdict
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from bench.failure import BenchFailure
from bench.generator.http_response import CHUNKED, body_bytes
from bench.holds.request import INDEX, Request, Token
from bench.holds.store import Size
from raftreg.config.certificates import client_context
from raftreg.http.access.authorizer import TOKEN_HEADER

_CONNECTIONS = 32
_ATTEMPTS = 20
_RETRY_S = 0.5

type _Connection = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Site(msgspec.Struct, kw_only=True, eq=False):
    """A cluster with an agent. It holds the data of `bench.holds.store.stages`.

    Attributes:
        size: Numbers of its rows.
        server: host:port of the leader's API, which is HTTPS if there is a `ca_file`.
        agent: host:port of the agent's API, which is plain HTTP.
        directory: For the files of operations.
        program: Command line of its `raftreg` or `consul`.
        is_consul: It is Consul.
        token: Management token; "" without access control.
        ca_file: CA of the server's certificate; None without TLS.
        kept: Values from the responses that filled it, by the names in `Request.keep`.
        exits: What operations have opened for the site's lifetime; `aclose` closes it.
    """

    size: Size
    server: str
    agent: str
    directory: Path
    program: Sequence[str] = ()
    is_consul: bool = False
    token: str = ""
    ca_file: Path | None = None
    kept: dict[str, Any] = {}
    exits: contextlib.AsyncExitStack = msgspec.field(default_factory=contextlib.AsyncExitStack)
    _calls: itertools.count[int] = msgspec.field(default_factory=itertools.count)
    _idle: defaultdict[bool, list[_Connection]] = msgspec.field(
        default_factory=lambda: defaultdict(list)
    )

    @property
    def url(self) -> str:
        """URL of the leader's API."""
        return f"{'https' if self.ca_file else 'http'}://{self.server}"

    @property
    def environment(self) -> dict[str, str]:
        """Variables that lead a command of either system to the leader."""
        given = {"HTTP_ADDR": self.url, "HTTP_TOKEN": self.token, "CACERT": self.ca_file}
        return {f"CONSUL_{name}": str(value) for name, value in given.items() if value}

    def new_call(self) -> dict[str, Any]:
        """Return the values of a new call: those of `kept`, and its unique number as `n`."""
        return self.kept | {"n": next(self._calls)}

    async def send(self, request: Request, kept: dict[str, Any]) -> bytes:
        """Send a request, and return the body of its response. `kept` gets what it asks to keep.

        A request that is refused for overload is repeated.

        Raises:
            BenchFailure: The request failed, or its status is not one that it expects.
        """
        for _ in range(_ATTEMPTS):
            try:
                head, body = await self._exchange(request, kept)
            except (OSError, EOFError) as error:
                raise BenchFailure(f"{request.name}: {error!r}") from error
            if (status := int(head[9:12])) != 429 or status in request.expect:
                break
            await asyncio.sleep(_RETRY_S)
        if status not in request.expect:
            raise BenchFailure(f"{request.name}: status {status}: {body[:200]!r}")
        if request.keep is not None:
            name, field = request.keep
            kept[name] = _field(field, head, body)
        return body

    async def send_all(self, requests: Iterable[Request]) -> None:
        """Send requests concurrently, with the values of `kept`. See `send` for errors."""
        rest = iter(requests)

        async def send_rest() -> None:
            for request in rest:
                await self.send(request, self.kept)

        await asyncio.gather(*(send_rest() for _ in range(_CONNECTIONS)))

    async def aclose(self) -> None:
        """Close `exits` and the idle connections."""
        await self.exits.aclose()
        for connections in self._idle.values():
            for _, writer in connections:
                writer.transport.abort()
            connections.clear()

    async def _exchange(self, request: Request, kept: dict[str, Any]) -> tuple[bytes, bytes]:
        """Return head and body of the response."""
        data = request.encoded(kept) or b""
        headers = {"Host": "localhost", "Content-Length": len(data)}
        if self.token and request.token is not Token.NONE:
            is_management = request.token is Token.MANAGEMENT
            headers[TOKEN_HEADER] = self.token if is_management else request.token.secret
        headers |= {name: value.format_map(kept) for name, value in request.headers.items()}
        fields = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        reader, writer = await self._connection(at_agent=request.agent)
        try:
            line = request.line.format_map(kept)
            writer.write(f"{line} HTTP/1.1\r\n{fields}\r\n".encode() + data)
            head = await reader.readuntil(b"\r\n\r\n")
            body = await _read_body(reader, body_bytes(head, len(head)))
        except BaseException:
            writer.transport.abort()
            raise
        self._idle[request.agent].append((reader, writer))
        return head, body

    async def _connection(self, *, at_agent: bool) -> _Connection:
        idle = self._idle[at_agent]
        while idle:
            reader, writer = idle.pop()
            if not reader.at_eof() and not writer.is_closing():
                return reader, writer
            writer.transport.abort()
        host, _, port = (self.agent if at_agent else self.server).rpartition(":")
        tls = None
        if self.ca_file and not at_agent:
            tls = client_context(ca_file=str(self.ca_file))
        return await asyncio.open_connection(host, int(port), ssl=tls)


async def _read_body(reader: asyncio.StreamReader, size_bytes: int) -> bytes:
    if size_bytes != CHUNKED:
        return await reader.readexactly(size_bytes)
    chunks = []
    while size_bytes:
        size_bytes = int(await reader.readline(), 16)
        chunks.append((await reader.readexactly(size_bytes + 2))[:-2])
    return b"".join(chunks)


def _field(name: str, head: bytes, body: bytes) -> Any:
    """Return a part of a response; see `Request.keep`."""
    if name == INDEX:
        return int(head.partition(INDEX.encode())[2].split()[1])
    return msgspec.json.decode(body)[name] if name else body
