"""Sends HTTP/1 messages byte for byte through sidecars, and reports what changed on the way."""

import asyncio
import contextlib
from collections.abc import Mapping

import msgspec

from raftreg.dataplane.http.names import HOP_BY_HOP
from raftreg.mesh.outside import stays_inside
from tests.envoy.environment import PATIENCE_S

OK = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"
GET = b"GET / HTTP/1.1\r\nHost: api\r\n\r\n"
#: The body of a message whose connection ended too early.
TRUNCATED = "(truncated)"
_BYTES_MAX = 1 << 20
#: Headers that each hop writes for itself. They are not compared.
_OF_THE_HOP = (HOP_BY_HOP - {"upgrade"}) | {"content-length", "date", "expect", "via"}
#: Headers by name as it is spelled, and `:line`, `:body`, `:trailer NAME` and `:interim`.
Message = dict[str, str]


class Outcome(msgspec.Struct, frozen=True, repr_omit_defaults=True):
    """Result of an exchange.

    Attributes:
        status: Status that the client got; 0 for none.
        reason: Its `X-Raftreg-Reason`.
        changed: Parts of the request or response that arrived with another value; None for a
            removed part. Empty with a `reason`.
    """

    status: int = 200
    reason: str = ""
    changed: Mapping[str, str | None] = {}


class Exchange(msgspec.Struct, frozen=True):
    """A row of the tables.

    Attributes:
        request, response: Bytes of client and server. The server then closes its connection.
        outcome: Expected result.
        envoy: Expected result with Envoy, if docs/reference/envoy.md lists a difference.
    """

    request: bytes = GET
    outcome: Outcome = Outcome()
    envoy: Outcome | None = None
    response: bytes = OK


class Server:
    """A server that sends a given response, and keeps the last request."""

    def __init__(self) -> None:
        self.port = 0
        self.response = OK
        self.received: Message = {}

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Respond to one request."""
        reader._limit = _BYTES_MAX
        with contextlib.closing(writer):
            self.received = await _read(reader)
            head, _, rest = self.response.partition(b"\r\n")
            closing = b"" if head.startswith(b"HTTP/1.1 1") else b"Connection: close\r\n"
            writer.write(self.response and head + b"\r\n" + closing + rest)

    async def exchange(self, port: int, row: Exchange) -> Outcome:
        """Send a request to the port of a sidecar that leads to this server."""
        self.response, self.received = row.response, {}
        reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=_BYTES_MAX)
        with contextlib.closing(writer):
            async with asyncio.timeout(PATIENCE_S):
                writer.write(row.request)
                got = await _read(reader, row.request)
        status = int(got.get(":line", "0")[:3])
        if reason := _header(got, "x-raftreg-reason"):
            return Outcome(status, reason)
        changed = _changes(await _parsed(row.request), self.received)
        changed |= _changes(await _parsed(row.response, row.request), got)
        return Outcome(status, "", changed)


def _changes(sent: Message, got: Message) -> dict[str, str | None]:
    added = {name for name in got if stays_inside(name.lower()) or name == "x-request-id"}
    return {
        name: got.get(name)
        for name in sent.keys() | (got.keys() - added)
        if name.lower() not in _OF_THE_HOP and sent.get(name) != got.get(name)
    }


def _header(message: Message, name: str) -> str:
    return next((text for key, text in message.items() if key.lower() == name), "")


async def _parsed(data: bytes, request: bytes = b"") -> Message:
    reader = asyncio.StreamReader(_BYTES_MAX)
    reader.feed_data(data)
    reader.feed_eof()
    return await _read(reader, request)


async def _read(reader: asyncio.StreamReader, request: bytes = b"") -> Message:
    """Read a request, or the response to `request`; empty if no head arrives."""
    message: Message = {}
    try:
        line = (await reader.readline()).decode("latin-1").strip() or await _next_line(reader)
        message = await _fields(reader)
        message[":line"] = line.partition(" ")[2] if request else line.rpartition(" ")[0]
        status = message[":line"][:3] if request else ""
        if status.startswith("1") and status != "101":
            return await _read(reader, request) | ({} if status == "100" else {":interim": status})
        if status not in ("101", "204", "304") and not request.startswith(b"HEAD"):
            message |= await _body(reader, message, until_close=bool(request))
    except asyncio.IncompleteReadError, ConnectionError:
        return message and message | {":body": TRUNCATED}
    return message


async def _next_line(reader: asyncio.StreamReader) -> str:
    return (await reader.readuntil(b"\n")).decode("latin-1").strip()


async def _fields(reader: asyncio.StreamReader) -> Message:
    """Read header lines. The values of a repeated name are joined by line breaks."""
    found: Message = {}
    while line := await _next_line(reader):
        name, _, text = line.partition(":")
        name = name.lower() if name.lower() in ("host", "upgrade") else name
        found[name] = f"{found[name]}\n{text.strip()}" if name in found else text.strip()
    return found


async def _body(reader: asyncio.StreamReader, head: Message, *, until_close: bool) -> Message:
    if "chunked" in _header(head, "transfer-encoding").lower():
        body = b""
        while size := int((await _next_line(reader)).partition(";")[0], 16):
            body += (await reader.readexactly(size + 2))[:-2]
        fields = await _fields(reader)
        trailers = {f":trailer {name.lower()}": text for name, text in fields.items()}
        return {":body": body.decode("latin-1"), **trailers}
    length = _header(head, "content-length").partition("\n")[0]
    if length or not until_close:
        return {":body": (await reader.readexactly(int(length or 0))).decode("latin-1")}
    return {":body": (await reader.read()).decode("latin-1")}
