"""Requests and responses at the limits of the edge, which curl exchanges with a raw server."""

import asyncio
import gzip
import json
from collections.abc import Iterable
from contextlib import closing, suppress
from hashlib import sha256
from typing import NamedTuple, Self

import h11

from raftreg.dataplane.http.limits import Limits
from tests.e2e.edges import Site
from tests.e2e.test_joining import run
from tests.support.ports import free_port
from tests.support.tools import find

MIRROR = "mirror.example.test"

# curl and each proxy add some headers, which count against the limits.
_LINE_BYTES = Limits().line_bytes_max - len("GET  HTTP/1.1")
_HEAD_BYTES = Limits().head_bytes_max - 512
_FIELDS = Limits().fields_max - 12
#: Headers that proxies add, or that describe one connection.
_OF_PROXIES = (
    *("x-forwarded-", "x-raftreg-", "traceparent", "via", "host", "server", "date", "alt-svc"),
    *("connection", "content-length", "transfer-encoding", "expect"),
)
_LARGE = bytes(range(256)) * 12_000


def _response(*lines: str, status: str = "200 OK", body: bytes = b"ok") -> bytes:
    head = (f"HTTP/1.1 {status}", *lines, "Content-Type: a/b", f"Content-Length: {len(body)}")
    return "\r\n".join((*head, "", "")).encode() + body


def _lines(name: str, count: int, size_bytes: int = _HEAD_BYTES) -> list[str]:
    """Return header lines that have a size together. A `#` in the name becomes a number."""
    starts = (f"{name.replace('#', str(at))}: c{at}=" for at in range(count))
    return [start.ljust(size_bytes // count - 2, "a") for start in starts]


def _sent(lines: Iterable[str]) -> tuple[str, ...]:
    return tuple(f"-H{line}" for line in lines)


class Case(NamedTuple):
    """Options of curl, target and body of a request; the service's response; the edge's status."""

    options: tuple[str, ...] = ()
    target: str = "/"
    body: bytes = b""
    response: bytes = _response()
    status: int = 200


CASES = {
    "long path": Case(target="/".ljust(_LINE_BYTES, "a")),
    "long query": Case(target="/?q=".ljust(_LINE_BYTES, "a")),
    "too long path": Case(target="/".ljust(_LINE_BYTES + 1, "a"), status=414),
    "long header": Case(_sent(_lines("Authorization", 1))),
    "long cookie": Case(_sent(_lines("Cookie", 1))),
    "large head": Case(_sent(_lines("X-#", 3))),
    "many headers": Case(_sent(_lines("X-#", _FIELDS, _HEAD_BYTES - 4096))),
    "too many headers": Case(_sent(_lines("X-#", Limits().fields_max, 2000)), status=431),
    "underscore in a name": Case(_sent(["api_key: 1"])),
    "signs in a name": Case(_sent(["a.b: 1", "a+b!: 2"])),
    "disguised names": Case(_sent(["X_Forwarded_Host: a", "X.Forwarded.Proto: b"])),
    "values": Case(_sent(["X-Empty;", "X-Text: grüße", "X-Twice: 1", "X-Twice: 2"])),
    "encoded slashes": Case(target="/a%2Fb%2f%25%20c?d=%2F"),
    "double slashes": Case(target="//a///b/"),
    "dot segments": Case(target="/a/../b/./c"),
    "above the root": Case(target="/../a"),
    "signs in a path": Case(target="/a;b=c,d:e@f+[g]"),
    "unescaped signs in a path": Case(target='/a|b{c}^"'),
    "signs in a query": Case(target='/?a=1;b=%&c[]={"d"}|&&z&a'),
    "empty query": Case(target="/a?"),
    "UTF-8 in a path": Case(target="/grüße"),
    "UTF-8 in a query": Case(target="/?q=grüße"),
    **{
        method: Case(("-X", method), body=b"text")
        for method in ("GET", "DELETE", "PATCH", "OPTIONS", "PROPFIND", "QUERY", "M-SEARCH")
    },
    "HEAD": Case(("--head",), response=_response().removesuffix(b"ok")),
    "TRACE": Case(("-X", "TRACE")),
    "OPTIONS *": Case(("-X", "OPTIONS"), target="*"),
    "POST without a length": Case(("-X", "POST")),
    "HTTP/1.0": Case(("--http1.0", "--no-alpn"), body=b"text"),
    "large upload": Case(_sent(["Expect: 100-continue"]), body=_LARGE),
    "chunked upload": Case(_sent(["Transfer-Encoding: chunked", "Expect:"]), body=_LARGE),
    "two cookies": Case(response=_response(*_lines("Set-Cookie", 2, 6000))),
    "long response header": Case(response=_response(*_lines("Link", 1))),
    "many response headers": Case(response=_response(*_lines("Set-Cookie", _FIELDS))),
    "too large response head": Case(
        response=_response(*_lines("Set-Cookie", 2, 2 * _HEAD_BYTES)), status=502
    ),
    "names in a response": Case(response=_response("a_b: 1", "a.b: grüße")),
    "large response": Case(response=_response(body=_LARGE)),
    "compressed response": Case(
        response=_response("Content-Encoding: gzip", body=gzip.compress(b"text"))
    ),
    "response without a type": Case(response=b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n<p>"),
    "response until the close": Case(response=b"HTTP/1.0 200 OK\r\nContent-Type: a/b\r\n\r\nok"),
    "early hints": Case(response=b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + _response()),
    "no content": Case(response=b"HTTP/1.1 204 No Content\r\n\r\n", status=204),
    "redirect": Case(response=_response("Location: /a//b", status="302 Found"), status=302),
    "error page": Case(response=_response(status="599 Own"), status=599),
    "timeout": Case(target="/silent", response=b"", status=504),
}


class Outcome(NamedTuple):
    """The response that curl got, and the requests that the service got. Bodies are digests."""

    status: int
    headers: list[tuple[str, str]]
    body: str
    requests: list[tuple[bytes, bytes, list[tuple[str, str]], str]]


def _end_to_end(headers: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    kept = (each for each in headers if not each[0].startswith(_OF_PROXIES))
    return sorted(kept, key=lambda each: each[0])


class Table:
    """Runs `CASES` against the service `mirror` of a site."""

    def __init__(self, site: Site) -> None:
        self._file = site.directory / "body"
        self._case = Case()
        self._requests: list[tuple[bytes, bytes, list[tuple[str, str]], str]] = []

    @classmethod
    async def start(cls, site: Site) -> Self:
        """Put the service online."""
        made, port = cls(site), free_port()
        site.parts.callback((await asyncio.start_server(made._serve, "127.0.0.1", port)).close)
        route = {"Match": {"HTTP": {"PathExact": "/silent"}}}
        routes = [route | {"Destination": {"RequestTimeout": "700ms"}}]
        for entry in (
            {"Kind": "service-defaults", "Name": "mirror", "Protocol": "http"},
            {"Kind": "service-router", "Name": "mirror", "Routes": routes},
        ):
            await run(site.operator, "config", "write", "-", stdin=json.dumps(entry))
        await site.publish(MIRROR, "mirror", port)
        return made

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        parser, body = h11.Connection(h11.SERVER, 2 * _HEAD_BYTES), sha256()
        with closing(writer), suppress(ConnectionError):
            while not isinstance(event := parser.next_event(), h11.EndOfMessage):
                match event:
                    case h11.Request():
                        request = event
                        if parser.they_are_waiting_for_100_continue:
                            writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                    case h11.Data():
                        body.update(event.data)
                    case h11.ConnectionClosed():
                        return
                    case _:
                        parser.receive_data(await reader.read(2**16))
            headers = _end_to_end((name.decode(), text.decode()) for name, text in request.headers)
            self._requests.append((request.method, request.target, headers, body.hexdigest()))
            before, last, rest = self._case.response.rpartition(b"\r\nContent-")
            if not rest:
                await reader.read()
            # One request for each connection, so that no case affects the next one.
            writer.write(before + (last and b"\r\nConnection: close") + last + rest)
            await writer.drain()

    async def outcomes(self, url: str, protocol: str) -> dict[str, Outcome]:
        """Run all cases at a URL without a path, with curl's option for a version of HTTP."""
        return {name: await self._outcome(case, url, protocol) for name, case in CASES.items()}

    async def _outcome(self, case: Case, url: str, protocol: str) -> Outcome:
        self._case, self._requests = case, []
        self._file.write_bytes(b"")
        curl = await asyncio.create_subprocess_exec(
            *(find("curl"), "-qsk", "--noproxy", "*", "--connect-to", "::127.0.0.1:", "-m", "30"),
            *(protocol, *case.options, "--request-target", case.target, url, "-D-"),
            *("-o", self._file, *(("--data-binary", "@-") if case.body else ())),
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
        )
        heads, _ = await curl.communicate(case.body)
        if curl.returncode:
            return Outcome(0, [], f"curl's exit code is {curl.returncode}", self._requests)
        first, *lines = heads.decode().strip().rpartition("\r\n\r\n")[2].split("\r\n")
        version, status = first.split()[:2]
        assert (version == "HTTP/2") == (protocol == "--http2" and "--http1.0" not in case.options)
        pairs = (line.partition(":") for line in lines)
        headers = _end_to_end((name.lower(), text.strip()) for name, _, text in pairs)
        body = b"" if "--head" in case.options else self._file.read_bytes()
        return Outcome(int(status), headers, sha256(body).hexdigest(), self._requests)
