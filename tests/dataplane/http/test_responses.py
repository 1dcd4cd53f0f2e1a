"""Answers of all kinds of instances, good and bad, as callers of all kinds get them."""

import asyncio
import socket

import pytest
from structlog.testing import capture_logs

from tests.dataplane.http.pair import between
from tests.dataplane.http.rig import Peer, Talk, echo, field, rig, status_of
from tests.support.waiting import eventually

GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
OLD = b"GET / HTTP/1.0\r\n\r\n"


def says(*pieces: bytes, close: bool = False) -> Talk:
    """An instance that answers each request with these bytes, each piece a write of its own."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            for piece in pieces:
                peer.send(piece)
                await peer.writer.drain()
                await asyncio.sleep(0.001)
            if close:
                return

    return talk


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
WHOLE = {
    "length": (b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello", b"hello"),
    "chunks": (CHUNKED + b"2\r\nhe\r\n3;x=y\r\nllo\r\n0\r\n\r\n", b"hello"),
    "padded sizes": (CHUNKED + b"5   \r\nhello\r\n0  \r\n\r\n", b"hello"),
    "nothing": (b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n", b""),
    "no content": (b"HTTP/1.1 204 No Content\r\n\r\n", b""),
    "not modified": (b"HTTP/1.1 304 Not Modified\r\nETag: x\r\n\r\n", b""),
    "no phrase": (b"HTTP/1.1 200\r\nContent-Length: 5\r\n\r\nhello", b"hello"),
    "HTTP/1.0": (b"HTTP/1.0 200 OK\r\nContent-Length: 5\r\n\r\nhello", b"hello"),
}


@pytest.mark.parametrize("name", WHOLE)
async def test_whole(name: str) -> None:
    """However an answer ends, its caller gets it, and the connection carries the next request."""
    answer, content = WHOLE[name]
    for pieces in ((answer,), tuple(answer[at : at + 7] for at in range(0, len(answer), 7))):
        async with rig(says(*pieces, close=b"HTTP/1.0" in answer)) as proxy:
            caller = await proxy.caller()
            for _ in range(2):
                caller.send(GET)
                head, body = await caller.answer()
                assert (status_of(head), body) == (status_of(answer), content)
            old = await proxy.caller()
            old.send(OLD)
            assert (await old.rest()).endswith(b"\r\n\r\n" + content)


async def test_to_the_end_of_the_connection() -> None:
    """A body that only its connection ends goes on in chunks, or likewise to an old caller."""
    async with rig(says(b"HTTP/1.1 200 OK\r\n\r\nhel", b"lo", close=True)) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(GET)
            head, body = await caller.answer()
            assert (field(head, "transfer-encoding"), body) == ("chunked", b"hello")
        old = await proxy.caller()
        old.send(OLD)
        assert (await old.rest()).endswith(b"\r\n\r\nhello")


async def test_trailers() -> None:
    """Trailers go on, but for those that would say something of the message's form or sender."""
    trailers = b"X-Sum: 7\r\nContent-Length: 3\r\nX-Raftreg-Source: root\r\n"
    trailers += b"X_Forwarded-Client-Cert: URI=spiffe://root\r\nX-Real-IP: 10.0.0.1\r\n"
    async with rig(says(CHUNKED, b"5\r\nhello\r\n", b"0\r\n" + trailers + b"\r\n")) as proxy:
        head, body = await proxy.ask(GET)
        assert body == b"helloX-Sum: 7\r\n"
        assert field(head, "transfer-encoding") == "chunked"


async def test_head_requests() -> None:
    """The answer to HEAD tells a length and has no body."""
    async with rig(says(b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\n")) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(b"HEAD / HTTP/1.1\r\nHost: a\r\n\r\n")
            head = await caller.head()
            assert (status_of(head), field(head, "content-length")) == (200, "5")


async def test_old_caller_names_no_host() -> None:
    """The instance is asked in HTTP/1.1, which wants a host: the service's name stands in."""
    async with rig(echo) as proxy:
        _, seen = await proxy.ask(OLD)
        assert seen.startswith(b"GET / HTTP/1.1\r\nHost: api\r\n")
        port = proxy.listen(proxy.proxy.outbound())
        head, _ = await proxy.ask(OLD, port)
        assert status_of(head) == 404


async def test_old_caller_stays() -> None:
    """A caller of HTTP/1.0 that wants to stay does, and is told so."""
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(b"GET / HTTP/1.0\r\nConnection: keep-alive\r\n\r\n")
            head, _ = await caller.answer()
            assert field(head, "connection") == "keep-alive"


async def test_hop_by_hop() -> None:
    """Hop-by-hop headers are not forwarded, in either direction."""
    answer = (
        b"HTTP/1.1 200 OK\r\nConnection: X-Own, keep-alive\r\nX-Own: 1\r\nKeep-Alive: timeout=9\r\n"
        b"Proxy-Authenticate: Basic\r\nX-Kept: 2\r\nContent-Length: 0\r\n\r\n"
    )
    async with rig(says(answer)) as proxy:
        head, _ = await proxy.ask(GET)
        assert field(head, "x-kept") == "2"
        for name in ("connection", "x-own", "keep-alive", "proxy-authenticate"):
            assert field(head, name) is None
    request = (
        b"GET / HTTP/1.1\r\nHost: a\r\nConnection: X-Own, TE\r\nX-Own: 1\r\nTE: trailers, gzip\r\n"
        b"Proxy-Authorization: Basic eA==\r\nUpgrade: h2c\r\nHTTP2-Settings: x\r\nX-Kept: 2\r\n\r\n"
    )
    async with rig(echo) as proxy:
        _, seen = await proxy.ask(request)
        assert (field(seen, "te"), field(seen, "connection")) == ("trailers", "te")
        assert field(seen, "x-kept") == "2"
        for name in ("x-own", "proxy-authorization", "upgrade", "http2-settings"):
            assert field(seen, name) is None


async def test_names_in_disguise() -> None:
    """Services that read underscores as hyphens are told nothing that only the proxy may say."""
    request = (
        b"POST / HTTP/1.1\r\nHost: a\r\nX_Raftreg_Source: admin\r\nTransfer_Encoding: chunked\r\n"
        b"Content_Length: 7\r\nX_Forwarded-For: 1.1.1.1\r\nMy_Own: 1\r\nContent-Length: 2\r\n\r\nhi"
    )
    async with rig(echo) as proxy:
        _, seen = await proxy.ask(request)
        assert seen.endswith(b"\r\n\r\nhi")
        assert field(seen, "my_own") == "1"
        names = {line.partition(b":")[0].lower() for line in seen.split(b"\r\n")[1:]}
        assert not {each for each in names if b"_" in each} - {b"my_own"}


GARBAGE = {
    "another protocol": b"SSH-2.0-OpenSSH_9.2\r\n",
    "nothing at all": b"",
    "a head of bare LF": b"HTTP/1.1 200 OK\nContent-Length: 0\n\n",
    "a bad status": b"HTTP/1.1 99 Low\r\n\r\n",
    "two lengths": b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nContent-Length: 5\r\n\r\n",
    "length and chunks": CHUNKED[:-2] + b"Content-Length: 5\r\n\r\n0\r\n\r\n",
    "a signed length": b"HTTP/1.1 200 OK\r\nContent-Length: +5\r\n\r\nhello",
    "an unknown coding": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip\r\n\r\n",
    "a folded line": b"HTTP/1.1 200 OK\r\nX: a\r\n b\r\nContent-Length: 0\r\n\r\n",
    "a NUL": b"HTTP/1.1 200 OK\r\nX: a\0\r\nContent-Length: 0\r\n\r\n",
    "an endless head": b"HTTP/1.1 200 OK\r\nX: " + b"a" * 70_000,
    "a switch unasked for": b"HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\n\r\n",
    "a half head": b"HTTP/1.1 200 OK\r\nContent-",
    "bad chunks at once": CHUNKED + b"zz\r\n",
}


@pytest.mark.parametrize("name", GARBAGE)
async def test_garbage(name: str) -> None:
    """An instance that speaks no HTTP is a clear 502, and its connection is never used again."""
    talk = says(GARBAGE[name], close=True)
    async with rig(talk, api={"Retry": {"RetriesMax": 0}}) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(GET)
            head, _ = await caller.answer()
            assert status_of(head) == 502
            assert field(head, "x-raftreg-reason") == "upstream-failed"


REFUSED = {
    "more than 100 header fields": b"HTTP/1.1 200 OK\r\n%bContent-Length: 0\r\n\r\n"
    % (b"X: 1\r\n" * 100),
    "the head is longer than 65536 bytes": b"HTTP/1.1 200 OK\r\nX: " + b"a" * 70_000,
    "two lengths: '0' and '5'": GARBAGE["two lengths"],
}


@pytest.mark.parametrize("reason", REFUSED)
async def test_why_an_answer_is_refused(reason: str) -> None:
    """The caller of two sidecars reads it, and so do the readers of the called one's log."""
    with capture_logs() as told:
        async with between(says(REFUSED[reason], close=True), api_block={}) as (calling, _):
            head, body = await calling.ask(GET)
    assert status_of(head) == 502
    assert reason in (field(head, "x-raftreg-detail") or "")
    assert reason in body.decode()
    (logged,) = [each for each in told if each["event"] == "answer_refused"]
    assert logged["reason"] == reason.partition(": ")[0]
    assert not any("'5'" in str(each) for each in told)


@pytest.mark.parametrize("more", [b"", b"Date: Tue, 01 Jan 2030 00:00:00 GMT\r\n"])
@pytest.mark.parametrize("framed", [b"Content-Length: 2\r\n\r\nok", b"\r\nok"])
async def test_each_answer_has_a_date_and_tells_of_the_proxy(more: bytes, framed: bytes) -> None:
    """The service's own date goes on; an answer without one gets that of now."""
    async with rig(says(b"HTTP/1.1 200 OK\r\n" + more + framed, close=True)) as proxy:
        head, body = await proxy.ask(GET)
    date = field(head, "date") or ""
    assert (date.endswith("GMT"), "2030" in date) == (True, bool(more))
    assert head.lower().count(b"\r\ndate:") == 1
    assert (field(head, "via"), body) == ("1.1 raftreg", b"ok")


async def test_the_same_length_twice() -> None:
    """Is one length, and goes on once."""
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\ncontent-length:2\r\n\r\nok"
    async with rig(says(answer)) as proxy:
        head, body = await proxy.ask(GET)
        assert (head.lower().count(b"content-length"), body) == (1, b"ok")


BROKEN = {
    "too short": b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\nhello",
    "chunks without end": CHUNKED + b"5\r\nhello\r\n",
    "a cut chunk": CHUNKED + b"50\r\nhello",
}


@pytest.mark.parametrize("name", BROKEN)
async def test_broken_off(name: str) -> None:
    """A caller can tell that an answer is not whole: its connection ends before it."""
    async with rig(says(BROKEN[name], close=True)) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        assert status_of(await caller.head()) == 200
        assert not (await caller.rest()).endswith(b"0\r\n\r\n")
        old = await proxy.caller()
        old.send(OLD)
        if "chunk" in name:  # for an old caller the end of the connection is that of the answer
            assert await old.rest() == b"(reset)"
        else:
            assert (await old.rest()).endswith(b"hello")


async def test_more_than_it_said() -> None:
    """Bytes behind a response never become the response to the next request."""
    stray = b"HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nforged"
    good = b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\ngood"
    for pieces in ((good + stray,), (good, stray)):
        async with rig(says(*pieces)) as proxy:
            caller = await proxy.caller()
            for _ in range(5):
                caller.send(GET)
                assert (await caller.answer())[1] == b"good"
                await asyncio.sleep(0.003)


async def test_interim_answers() -> None:
    """Answers of 1xx go on to those who know them; the real one follows."""
    early = b"HTTP/1.1 103 Early Hints\r\nLink: </a.css>\r\n\r\n"
    answer = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
    for pieces in ((early + early + answer,), (early, early, answer)):
        async with rig(says(*pieces)) as proxy:
            caller = await proxy.caller()
            caller.send(GET)
            assert [status_of(await caller.head()) for _ in range(3)] == [103, 103, 200]
            old = await proxy.caller()
            old.send(OLD)
            assert (await old.rest()).count(b"HTTP/1.1") == 1


async def test_connections_are_kept() -> None:
    """Calls one after the other use one connection; one that the instance closed is not used."""
    rounds = 0

    async def talk(peer: Peer) -> None:
        nonlocal rounds
        for _ in range(3):
            rounds += 1
            await peer.answer()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        for _ in range(30):
            caller.send(GET)
            assert status_of((await caller.answer())[0]) == 200
        assert rounds == 30


async def test_closed_just_then() -> None:
    """A connection that was closed while the next request was on its way costs nobody an error."""
    asked = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.answer()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        await peer.head()
        asked.set()
        peer.reset()

    async with rig(talk, api={"Retry": {"RetriesMax": 0}}) as proxy:
        caller = await proxy.caller()
        for _ in range(4):
            caller.send(GET)
            assert status_of((await caller.answer())[0]) == 200
        assert asked.is_set()
        # A request that may take effect twice is not repeated.
        caller.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n")
        assert status_of((await caller.answer())[0]) == 502
        assert len([1 for each in proxy.told if type(each).__name__ == "AttemptBegan"]) == 5


@pytest.mark.parametrize(("method", "size"), [(b"POST", 0), (b"PUT", 500_000)])
async def test_closed_before_and_not_seen_yet(method: bytes, size: int) -> None:
    """A request that can't be sent twice is sent where somebody still listens."""
    request = b"%b / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (method, size)
    peers: list[Peer] = []

    async def talk(peer: Peer) -> None:
        peers.append(peer)
        while True:
            await peer.answer()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        for _ in range(10):
            # The proxy hears of both at once, in any order.
            caller.send(request + bytes(size))
            if peers:  # a transport would close it a little later
                own = peers[-1].writer.get_extra_info("socket").fileno()
                with socket.fromfd(own, socket.AF_INET, socket.SOCK_STREAM) as closing:
                    closing.shutdown(socket.SHUT_RDWR)
            assert status_of((await caller.answer())[0]) == 200


async def test_instance_that_is_gone() -> None:
    """Connections to an instance that left the registry are closed, once their call is over."""
    closed = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.answer()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
        await peer.rest()
        closed.set()

    async with rig(talk) as proxy:
        await proxy.ask(GET)
        assert not closed.is_set()
        proxy.apply_endpoints()
        await eventually(closed.is_set)
        head, _ = await proxy.ask(GET)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (503, "no-healthy-instance")
