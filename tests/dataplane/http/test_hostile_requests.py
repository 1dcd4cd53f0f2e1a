"""Requests that are none, or that two readers could read in two ways: refused, never sent on."""

import asyncio

import pytest

from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.request_fields import HOPS_MAX
from tests.dataplane.http.rig import Peer, echo, field, rig, status_of
from tests.support.waiting import eventually

_POST = b"POST / HTTP/1.1\r\nHost: a\r\n"
_CHUNKS = _POST + b"Transfer-Encoding: chunked\r\n\r\n"
_GET = b"GET / HTTP/1.1\r\nHost: a\r\n"
_SMUGGLED = b"GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n"

BAD = {
    "length and coding": _POST + b"Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n",
    "coding and length": _POST
    + b"Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n0\r\n\r\n",
    "two lengths": _POST + b"Content-Length: 0\r\nContent-Length: 5\r\n\r\nhello",
    "two equal lengths": _POST + b"Content-Length: 5\r\nContent-Length: 5\r\n\r\nhello",
    "a list of lengths": _POST + b"Content-Length: 5, 5\r\n\r\nhello",
    "a signed length": _POST + b"Content-Length: +5\r\n\r\nhello",
    "a negative length": _POST + b"Content-Length: -5\r\n\r\nhello",
    "a length in Python's way": _POST + b"Content-Length: 1_0\r\n\r\nhello",
    "a length of other digits": _POST + "Content-Length: \u0665\r\n\r\nhello".encode(),
    "an endless length": _POST + b"Content-Length: " + b"9" * 40 + b"\r\n\r\n",
    "an empty length": _POST + b"Content-Length:\r\n\r\n",
    "a hexadecimal length": _POST + b"Content-Length: 0x5\r\n\r\nhello",
    "two codings": _POST + b"Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked\r\n\r\n",
    "a coding with \\v": _POST + b"Transfer-Encoding: \x0bchunked\r\n\r\n0\r\n\r\n",
    "a coding in HTTP/1.0": b"POST / HTTP/1.0\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "space before a colon": _POST + b"Content-Length : 5\r\n\r\nhello",
    "tab before a colon": _POST + b"Transfer-Encoding\t: chunked\r\n\r\n0\r\n\r\n",
    "a folded line": _GET + b"X: a\r\n b\r\n\r\n",
    "a folded first line": b"GET / HTTP/1.1\r\n Host: a\r\n\r\n",
    "a bare LF": _GET + b"X: a\nContent-Length: 5\r\n\r\n",
    "lines of bare LF": b"GET / HTTP/1.1\nHost: a\n\n",
    "a bare CR": _GET + b"X: a\rY: b\r\n\r\n",
    "a NUL": _GET + b"X: a\0b\r\n\r\n",
    "a NUL in a name": _GET + b"X\0: a\r\n\r\n",
    "a line without colon": _GET + b"nonsense\r\n\r\n",
    "a line without name": _GET + b": a\r\n\r\n",
    "no host": b"GET / HTTP/1.1\r\nX: y\r\n\r\n",
    "no fields": b"GET / HTTP/1.1\r\n\r\n",
    "two hosts": _GET + b"Host: b\r\n\r\n",
    "a bad host": b"GET / HTTP/1.1\r\nHost: a/b\r\n\r\n",
    "a host with a user": b"GET / HTTP/1.1\r\nHost: u@a\r\n\r\n",
    "a host in two words": b"GET / HTTP/1.1\r\nHost: a b\r\n\r\n",
    "a target in two words": b"GET /a b HTTP/1.1\r\nHost: a\r\n\r\n",
    "two spaces": b"GET  / HTTP/1.1\r\nHost: a\r\n\r\n",
    "a tab": b"GET\t/ HTTP/1.1\r\nHost: a\r\n\r\n",
    "a fragment": b"GET /a#b HTTP/1.1\r\nHost: a\r\n\r\n",
    "a target without slash": b"GET a HTTP/1.1\r\nHost: a\r\n\r\n",
    "a host beyond ASCII": "GET http://ä/ HTTP/1.1\r\nHost: a\r\n\r\n".encode(),
    "a bad escape": b"GET /%zz HTTP/1.1\r\nHost: a\r\n\r\n",
    "an escaped NUL": b"GET /a%00b HTTP/1.1\r\nHost: a\r\n\r\n",
    "another scheme": b"GET https://a/ HTTP/1.1\r\nHost: a\r\n\r\n",
    "a URL with a user": b"GET http://u:p@a/ HTTP/1.1\r\nHost: a\r\n\r\n",
    "a URL without host": b"GET http:///x HTTP/1.1\r\nHost: a\r\n\r\n",
    "a star for GET": b"GET * HTTP/1.1\r\nHost: a\r\n\r\n",
    "a method in lower case": b"get / HTTP/1.1\r\nHost: a\r\n\r\n",
    "no version": b"GET /\r\nHost: a\r\n\r\n",
    "a long version": b"GET / HTTP/1.10\r\nHost: a\r\n\r\n",
    "TLS": b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
    "another expectation": _POST + b"Expect: 200-ok\r\nContent-Length: 1\r\n\r\n",
    "Host as an option": _GET + b"Connection: host\r\n\r\n",
    "a length as an option": _POST + b"Connection: content-length\r\nContent-Length: 5\r\n\r\n",
    "a chunk without size": _CHUNKS + b"\r\nhello\r\n",
    "a chunk with a sign": _CHUNKS + b"+5\r\nhello\r\n0\r\n\r\n",
    "a chunk in C's way": _CHUNKS + b"0x5\r\nhello\r\n0\r\n\r\n",
    "a chunk that is longer": _CHUNKS + b"4\r\nhello\r\n0\r\n\r\n",
    "a chunk with a bare LF": _CHUNKS + b"5\nhello\r\n0\r\n\r\n",
    "an extension with a LF": _CHUNKS + b"5;a\nb\r\nhello\r\n0\r\n\r\n",
    "an endless chunk": _CHUNKS + b"f" * 20 + b"\r\n",
    "a folded trailer": _CHUNKS + b"0\r\na: b\r\n c\r\n\r\n",
}
OTHERS = {
    "an unknown coding": (501, _POST + b"Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n"),
    "a coding in disguise": (501, _POST + b"Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n"),
    "a coding after chunked": (501, _POST + b"Transfer-Encoding: chunked, identity\r\n\r\n"),
    "HTTP/1.2": (505, b"GET / HTTP/1.2\r\nHost: a\r\n\r\n"),
    "HTTP/2": (505, b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"),
    "CONNECT": (405, b"CONNECT a:80 HTTP/1.1\r\nHost: a\r\n\r\n"),
    "a circle": (508, _GET + b"X-Raftreg-Hops: %d\r\n\r\n" % HOPS_MAX),
    "a strange circle": (508, _GET + b"X-Raftreg-Hops: x\r\n\r\n"),
}


@pytest.mark.parametrize("name", [*BAD, *OTHERS])
async def test_refused(name: str) -> None:
    """It gets a clear answer, the connection ends, and nothing behind it is taken for a request."""
    status, request = OTHERS[name] if name in OTHERS else (400, BAD[name])
    seen: list[bytes] = []

    async def listen(peer: Peer) -> None:
        seen.append(await peer.rest())

    async with rig(listen) as proxy:
        caller = await proxy.caller()
        caller.send(request + _SMUGGLED)
        head, body = await caller.answer()
        assert status_of(head) == status
        assert field(head, "connection") == "close"
        assert field(head, "x-raftreg-reason") == "bad-request"
        assert body
        assert await caller.rest() == b""
    assert b"smuggled" not in b"".join(seen)


LARGE = {
    "a long line": (414, b"GET /" + b"a" * 2000 + b" HTTP/1.1\r\nHost: a\r\n\r\n"),
    "a line without end": (414, b"GET /" + b"a" * 2000),
    "a long head": (431, _GET + b"X: " + b"a" * 5000 + b"\r\n\r\n"),
    "a head without end": (431, _GET + b"X: " + b"a" * 5000),
    "many fields": (431, _GET + b"X: a\r\n" * 30 + b"\r\n"),
    "a long body": (413, _POST + b"Content-Length: 100001\r\n\r\n"),
    "a long body in chunks": (
        413,
        _CHUNKS + b"186a1\r\n" + b"a" * 100001 + b"\r\n",
    ),
}


@pytest.mark.parametrize("name", LARGE)
async def test_too_large(name: str) -> None:
    """A request over a limit is refused with the status for that limit."""
    status, request = LARGE[name]
    limits = Limits(line_bytes_max=1000, head_bytes_max=4000, fields_max=20, body_bytes_max=100_000)
    async with rig(echo, limits=limits) as proxy:
        caller = await proxy.caller()
        caller.send(request)
        head, _ = await caller.answer()
        assert status_of(head) == status


SLOW = (
    b"GE",
    _GET,
    _POST + b"Content-Length: 5\r\n\r\nhell",
    _CHUNKS + b"5\r\nhell",
)


async def test_slow_senders() -> None:
    """A head or a body that does not come in time ends the connection, and so does silence.

    It ends for good: who is told so need not do anything for it.
    """
    async with rig(echo, limits=Limits(head_s=0.4, stall_s=0.4, linger_s=0.02)) as proxy:
        silent = await proxy.caller()
        slow = [await proxy.caller() for _ in SLOW]
        for caller, part in zip(slow, SLOW, strict=True):
            caller.send(part)
        for caller in slow:
            assert status_of((await caller.answer())[0]) == 408
        assert await silent.rest() == b""
        await proxy.connections(0)


async def test_idle_connection() -> None:
    """A connection without a next request is closed after a while."""
    async with rig(echo, limits=Limits(idle_s=0.05)) as proxy:
        idle = await proxy.caller()
        idle.send(_GET + b"\r\n")
        assert status_of((await idle.answer())[0]) == 200
        assert await idle.rest() == b""


async def test_drop_by_drop() -> None:
    """A head that comes byte by byte has no more time than one that is cut once."""
    async with rig(echo, limits=Limits(head_s=0.4)) as proxy:
        caller = await proxy.caller()
        async with asyncio.TaskGroup() as tasks:
            answer = tasks.create_task(caller.answer())
            while not answer.done():
                caller.send(b"A")
                await asyncio.sleep(0.005)
        assert status_of(answer.result()[0]) == 408


async def test_too_many_connections() -> None:
    """A connection above the limit gets an error if none is idle; the others continue."""
    async with rig(echo, limits=Limits(connections_max=2)) as proxy:
        first, second = await proxy.caller(), await proxy.caller()
        for caller in (first, second):
            caller.send(_GET + b"Transfer-Encoding: chunked\r\n\r\n")
        await eventually(lambda: proxy.engine.outbound.calls == 2)
        third = await proxy.caller()
        assert status_of((await third.answer())[0]) == 503
        first.send(b"0\r\n\r\n")
        assert status_of((await first.answer())[0]) == 200
