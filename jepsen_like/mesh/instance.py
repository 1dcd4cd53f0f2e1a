"""An instance of `api`: responds to calls, keeps a journal of them, and misbehaves on request.

    python -m jepsen_like.mesh.instance --name api@a1 --version v1 --bind 10.77.0.101 --port 9000 …

* Any method on `/call/N?asks=BYTES&answer=BYTES&chunked=0|1&wait_ms=MS` is a call. It is written
  to the journal before the response is sent, so the journal has every executed call, even after a
  SIGKILL.
* `GET /journal` returns `[[N, PROBLEM], …]` in the order of execution. `GET /health` is the health
  check, `GET /definition` the service definition for the agent.
* `PUT /manner` with a `Manner` as JSON sets how calls are answered. `GET /manner` returns the
  number of responses by manner.

HTTP is written by hand with the standard library, because no HTTP library sends broken responses.
"""

import argparse
import asyncio
import enum
import json
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Final
from urllib.parse import parse_qsl, urlsplit

from jepsen_like.mesh.content import BYTES_MAX, content
from jepsen_like.mesh.layout import API, SIDECAR_PORT

SLOW_S: Final = 1.5
HEAD_BYTES_MAX: Final = 32 << 10
_HIGH_WATER_BYTES: Final = 1 << 20


class Manner(enum.Enum):
    """Kinds of responses to calls, correct and broken."""

    WELL = "well"
    SLOW = "slow"  #: correct, but after `SLOW_S`
    GARBAGE = "garbage"  #: bytes that are not HTTP
    CUT = "cut"  #: half of the body, then the connection ends
    MORE = "more"  #: a correct response, followed by another one without a request


class BadRequest(Exception):
    """A request can't be parsed; the text has the reason."""


class Request:
    """An HTTP request.

    Args:
        method, target: Method and target of the request line.
        body: The whole body.
    """

    def __init__(self, method: str, target: str, body: bytes) -> None:
        parts = urlsplit(target)
        self.method = method
        self.path = parts.path
        self.query = dict(parse_qsl(parts.query))
        self.body = body

    def number(self, name: str) -> int:
        """Return an integer parameter of the query; 0 when it is missing."""
        return int(self.query.get(name, "0"))


class Instance:
    """Server of one instance.

    Args:
        name: Its name in the run.
        version: Version of `api` that it stands for.
        journal: File of the journal; it survives restarts.

    Attributes:
        endpoint: Address that it listens on, "host:port"; "" before.
    """

    def __init__(self, name: str, version: str, journal: Path) -> None:
        self.name = name
        self.version = version
        self.endpoint = ""
        self._journal = journal
        self._manner = Manner.WELL
        self._given: Counter[str] = Counter()
        self._routes: dict[tuple[str, str], Callable[[Request], bytes]] = {
            ("GET", "/health"): lambda _: b"ok",
            ("GET", "/journal"): lambda _: b"[" + self._rows() + b"]",
            ("GET", "/definition"): lambda _: json.dumps(self._definition()).encode(),
            ("GET", "/manner"): lambda _: json.dumps(self._given).encode(),
            ("PUT", "/manner"): self._behave,
        }

    async def serve(self, address: str, port: int) -> asyncio.Server:
        """Listen for connections."""
        server = await asyncio.start_server(
            self._handle_connection, address, port, limit=HEAD_BYTES_MAX
        )
        host, port = server.sockets[0].getsockname()[:2]
        self.endpoint = f"{host}:{port}"
        return server

    # -- administration --------------------------------------------------------------------------

    def _rows(self) -> bytes:
        if not self._journal.exists():
            return b""
        return b",".join(self._journal.read_bytes().splitlines())

    def _definition(self) -> dict[str, object]:
        """Return the registration of this instance with its sidecar."""
        host, _, port = self.endpoint.rpartition(":")
        check = {"HTTP": f"http://{self.endpoint}/health", "Interval": "1s", "Timeout": "5s"}
        sidecar = {"Port": SIDECAR_PORT, "Proxy": {"LocalServiceAddress": host}}
        return {
            "ID": API,
            "Name": API,
            "Port": int(port),
            "Meta": {"version": self.version},
            "Check": check,
            "Connect": {"SidecarService": sidecar},
        }

    def _behave(self, request: Request) -> bytes:
        self._manner = Manner(json.loads(request.body))
        return b"true"

    # -- connections -----------------------------------------------------------------------------

    async def _handle_connection(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Handle the requests of a connection. One that can't be read is noted in the journal."""
        try:
            while await self._handle_request(reader, writer):
                await writer.drain()
        except ConnectionError, asyncio.IncompleteReadError:
            pass  # the client has closed the connection
        except (BadRequest, ValueError, asyncio.LimitOverrunError) as error:
            self._note(-1, f"a request that can't be read: {error}")
        finally:
            writer.close()

    async def _handle_request(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> bool:
        """Respond to a request; return False if the connection must be closed."""
        request = await read_request(reader)
        if request.path.startswith("/call/"):
            return await self._call(request, writer)
        route = self._routes.get((request.method, request.path))
        body = b"" if route is None else route(request)
        writer.write(answer(200 if route else 404, {}, body))
        return True

    async def _call(self, request: Request, writer: asyncio.StreamWriter) -> bool:
        """Execute a call as the present manner demands. Return False to close the connection."""
        number = int(request.path.removeprefix("/call/"))
        expected = content(number, request.number("asks"))
        self._note(number, "" if request.body == expected else "the request's body is another")
        manner = self._manner
        self._given[manner.value] += 1
        slow_s = SLOW_S if manner is Manner.SLOW else 0.0
        if slow_s or request.number("wait_ms"):
            await asyncio.sleep(slow_s + request.number("wait_ms") / 1000)
        writer.write(self._distort(manner, self._answer(request, number), number))
        return manner in {Manner.WELL, Manner.SLOW, Manner.MORE}

    def _answer(self, request: Request, number: int) -> bytes:
        headers = {"X-Call": str(number), "X-Instance": self.name, "X-Version": self.version}
        body = content(number, request.number("answer"))
        return answer(200, headers, body, chunked=bool(request.number("chunked")))

    def _distort(self, manner: Manner, good: bytes, number: int) -> bytes:
        """Return the response to send: `good`, or what is left of it in a broken manner."""
        if manner is Manner.GARBAGE:
            return b"\x16\x03\x01 no HTTP at all\r\n\r\n" * 4
        if manner is Manner.CUT:
            head = good.index(b"\r\n\r\n") + 4
            return good[: head + (len(good) - head) // 2]
        if manner is Manner.MORE:
            return good + answer(200, {"X-Call": "-1"}, content(number + 1, 10))
        return good

    def _note(self, number: int, problem: str) -> None:
        with self._journal.open("ab") as file:
            file.write(json.dumps([number, problem]).encode() + b"\n")


def answer(status: int, headers: dict[str, str], body: bytes, *, chunked: bool = False) -> bytes:
    """Return a complete response as bytes."""
    lines = [f"HTTP/1.1 {status} Some", *(f"{name}: {text}" for name, text in headers.items())]
    if chunked:
        lines.append("Transfer-Encoding: chunked")
        half = len(body) // 2
        pieces = [piece for piece in (body[:half], body[half:]) if piece]
        body = b"".join(b"%x\r\n%b\r\n" % (len(piece), piece) for piece in pieces) + b"0\r\n\r\n"
    else:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode() + body


async def read_request(reader: asyncio.StreamReader) -> Request:
    """Read one request. Reject it unless its framing is unambiguous.

    Raises:
        BadRequest: The request is malformed, or its length is ambiguous.
        IncompleteReadError: The connection ended.
    """
    head = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")[:-2]
    words = head[0].split(" ")
    if len(words) != 3 or words[2] != "HTTP/1.1" or not words[1].startswith("/"):
        raise BadRequest(f"{head[0][:100]!r} is no request line")
    fields = Counter(line.partition(":")[0].lower() for line in head[1:])
    values = {line.partition(":")[0].lower(): line.partition(":")[2].strip() for line in head[1:]}
    framing = fields["content-length"] + fields["transfer-encoding"]
    if framing > 1 or values.get("transfer-encoding", "chunked") != "chunked":
        raise BadRequest("ambiguous length of the body")
    if fields["transfer-encoding"]:
        return Request(words[0], words[1], await _chunks(reader))
    length = int(values.get("content-length", "0"))
    if not 0 <= length <= BYTES_MAX:
        raise BadRequest(f"a body of {length} bytes")
    return Request(words[0], words[1], await reader.readexactly(length))


async def _chunks(reader: asyncio.StreamReader) -> bytes:
    """Read a body in chunks (RFC 9112, 7.1)."""
    body = b""
    while length := int((await reader.readuntil(b"\r\n")).partition(b";")[0], 16):
        body += await reader.readexactly(length)
        if len(body) > BYTES_MAX or await reader.readexactly(2) != b"\r\n":
            raise BadRequest("a chunk is not as long as it says")
    while await reader.readuntil(b"\r\n") != b"\r\n":
        pass  # trailers
    return body


async def _run(arguments: argparse.Namespace) -> None:
    instance = Instance(arguments.name, arguments.version, Path(arguments.journal))
    server = await instance.serve(arguments.bind, arguments.port)
    await server.serve_forever()


def main() -> None:
    """Serve until a signal ends the process; no clean-up is needed."""
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--name", "--version", "--bind", "--journal"):
        parser.add_argument(name, required=True)
    parser.add_argument("--port", type=int, required=True)
    asyncio.run(_run(parser.parse_args()))


if __name__ == "__main__":
    main()
