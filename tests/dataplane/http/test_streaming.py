"""Bodies on their way: piece by piece, repeated, answered early, slower than they come."""

import asyncio
import socket
from typing import Any

import pytest

from raftreg.dataplane.connections import connect
from raftreg.dataplane.http.limits import Limits
from tests.dataplane.http.rig import Peer, echo, field, rig, status_of
from tests.support.waiting import eventually

CHUNKED = b"POST / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n"
OK = b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n"
MB = 1024 * 1024


async def test_both_ways_at_once() -> None:
    """Pieces of a request go on as they come, and so does an answer that began before its end."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        async for piece in peer.chunks():
            peer.send(b"%x\r\n%b\r\n" % (len(piece), piece))
        peer.send(b"0\r\n\r\n")

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(CHUNKED)
        assert status_of(await caller.head()) == 200
        answer = caller.chunks()
        for piece in (b"one", b"two", b"three"):
            caller.send(b"%x\r\n%b\r\n" % (len(piece), piece))
            assert await anext(answer) == piece
        caller.send(b"0\r\n\r\n")
        assert [piece async for piece in answer] == []


async def test_answer_that_waits_for_the_request() -> None:
    """While one of both still moves, the call is not idle."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n")
        assert [piece async for piece in peer.chunks()] == [b"x"] * 60
        peer.send(b"ok")

    async with rig(talk, api={"Timeouts": {"Idle": "2s"}}) as proxy:
        caller = await proxy.caller()
        caller.send(CHUNKED)
        assert status_of(await caller.head()) == 200
        for _ in range(60):
            await asyncio.sleep(0.04)
            caller.send(b"1\r\nx\r\n")
        caller.send(b"0\r\n\r\n")
        assert await caller.take(2) == b"ok"


async def test_large_bodies() -> None:
    """Bodies larger than all buffers arrive whole, in both directions."""
    body = bytes(range(256)) * (4 * MB // 256)
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        for framed in (
            b"Content-Length: %d\r\n\r\n%b" % (len(body), body),
            b"Transfer-Encoding: chunked\r\n\r\n%x\r\n%b\r\n0\r\n\r\n" % (len(body), body),
        ):
            caller.send(b"PUT /x HTTP/1.1\r\nHost: a\r\n" + framed)
            _, answer = await caller.answer()
            assert answer.endswith(body)


async def test_trailers_of_a_request() -> None:
    """Trailers go on behind the body, and a body in chunks stays one."""
    async with rig(echo) as proxy:
        _, seen = await proxy.ask(CHUNKED + b"5\r\nhello\r\n0\r\nX-Sum: 7\r\n\r\n")
        assert seen.endswith(b"\r\n\r\nhelloX-Sum: 7\r\n")
        assert field(seen, "transfer-encoding") == "chunked"


async def test_slow_reader() -> None:
    """A client that reads slowly pauses its instance, and does not fill the proxy's memory."""
    sent_bytes = 0

    async def talk(peer: Peer) -> None:
        nonlocal sent_bytes
        await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (64 * MB))
        while sent_bytes < 64 * MB:
            peer.send(bytes(MB))
            await peer.writer.drain()
            sent_bytes += MB

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.writer.transport.pause_reading()  # type: ignore[attr-defined]  # it is a read one, too
        caller.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        (connection,) = await proxy.connections(1)
        await eventually(lambda: connection.write_paused)
        seen = -1
        while seen != sent_bytes:
            seen = sent_bytes
            await asyncio.sleep(0.05)
        assert sent_bytes < 32 * MB
        assert connection.transport.get_write_buffer_size() < MB
        caller.writer.transport.resume_reading()  # type: ignore[attr-defined]
        assert len((await caller.answer())[1]) == 64 * MB


async def test_caller_that_never_reads() -> None:
    """A client that never reads the response is disconnected after a while."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 200000\r\n\r\n" + bytes(200_000))

    async with rig(talk, limits=Limits(idle_s=0.1, stall_s=0.1)) as proxy:
        caller = await proxy.caller()
        caller.writer.transport.pause_reading()  # type: ignore[attr-defined]  # it is a read one, too
        caller.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n" * 200)
        await proxy.connections(1)
        await proxy.connections(0)


async def test_requests_of_who_never_reads() -> None:
    """They wait at the caller, not in the memory of the proxy; all are answered in the end."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 200000\r\n\r\n" + bytes(200_000))

    ask = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.writer.transport.pause_reading()  # type: ignore[attr-defined]  # it is a read one, too
        caller.send(ask * 40)
        (connection,) = await proxy.connections(1)
        await eventually(lambda: connection.write_paused and proxy.at_rest())
        caller.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (16 * MB))
        caller.send(bytes(16 * MB))
        await eventually(lambda: not connection.transport.is_reading())
        caller.writer.transport.resume_reading()  # type: ignore[attr-defined]
        for _ in range(41):
            assert len((await caller.answer())[1]) == 200_000


async def test_bad_end_of_a_body() -> None:
    """Chunks that are none end the request: by an answer, or by the end of one that had begun."""
    begun = asyncio.Event()

    async def talk(peer: Peer) -> None:
        head = await peer.head()
        if b"begin" in head:
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nhello")
        begun.set()
        await peer.rest()

    async with rig(talk) as proxy:
        for mark in (b"wait", b"begin"):
            begun.clear()
            caller = await proxy.caller()
            caller.send(CHUNKED[:-2] + b"X-Do: " + mark + b"\r\n\r\n5\r\nhello\r\n")
            await begun.wait()
            if mark == b"begin":
                assert status_of(await caller.head()) == 200
            caller.send(b"nonsense\r\n")
            if mark == b"wait":
                assert status_of((await caller.answer())[0]) == 400
            assert await caller.rest() in {b"", b"hello", b"(reset)"}
            await eventually(proxy.at_rest)


async def test_instance_that_does_not_read() -> None:
    """An instance that does not read holds up its caller."""
    go_on = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.head()
        await go_on.wait()
        left = 32 * MB
        while left:
            left -= len(await peer.reader.read(left))
        peer.send(OK)

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (32 * MB))
        caller.send(bytes(32 * MB))
        (connection,) = await proxy.connections(1)
        await eventually(lambda: not connection.transport.is_reading())
        go_on.set()
        assert status_of((await caller.answer())[0]) == 200


async def test_instance_that_never_reads() -> None:
    """It has no more time for a long body than for anything else."""
    answered = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.head()
        await answered.wait()

    async with rig(talk, api={"Timeouts": {"Request": "100ms"}}) as proxy:
        caller = await proxy.caller()
        caller.send(b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (32 * MB))
        caller.send(bytes(32 * MB))
        assert status_of((await caller.answer())[0]) == 504
        answered.set()


async def test_repeats() -> None:
    """A short body is sent again with its request; a long one that was begun is not."""
    seen: list[bytes] = []

    async def talk(peer: Peer) -> None:
        _, body = await peer.answer()
        seen.append(body)
        if len(seen) % 2:
            peer.send(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")
        else:
            peer.send(OK)

    async with rig(talk) as proxy:
        for request in (
            b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 5\r\n\r\nhello",
            CHUNKED.replace(b"POST", b"PUT") + b"5\r\nhello\r\n0\r\n\r\n",
        ):
            seen.clear()
            assert status_of((await proxy.ask(request))[0]) == 200
            assert seen == [b"hello", b"hello"]
        seen.clear()
        long = b"PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 100000\r\n\r\n" + bytes(100_000)
        assert status_of((await proxy.ask(long))[0]) == 503
        assert len(seen) == 1


async def test_repeat_in_the_middle_of_a_body() -> None:
    """An attempt that fails while a short body still comes is repeated, and gets all of it."""
    seen: list[bytes] = []

    async def talk(peer: Peer) -> None:
        if not seen:
            await peer.head()
            seen.append(await peer.take(6))
            peer.send(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")
            return
        seen.append((await peer.answer())[1])
        peer.send(OK)

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(b"PUT / HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\none\r\n")
        await eventually(lambda: bool(seen))
        caller.send(b"3\r\ntwo\r\n0\r\n\r\n")
        assert status_of((await caller.answer())[0]) == 200
        assert seen == [b"3\r\none", b"onetwo"]


async def test_expectation() -> None:
    """A caller that waits for a sign gets the instance's, and sends its body then."""

    async def talk(peer: Peer) -> None:
        while True:
            head = await peer.head()
            assert field(head, "expect") == "100-continue"
            peer.send(b"HTTP/1.1 100 Continue\r\n\r\n")
            assert await peer.take(5) == b"hello"
            peer.send(OK)

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(
                b"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n"
            )
            assert status_of(await caller.head()) == 100
            caller.send(b"hello")
            assert status_of((await caller.answer())[0]) == 200


async def test_expectation_that_nobody_meets() -> None:
    """An instance that gives no sign has no more time than others; the next one may."""
    silent = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.head()
        if not silent.is_set():
            silent.set()
            await peer.rest()
            return
        peer.send(b"HTTP/1.1 100 Continue\r\n\r\n")
        assert await peer.take(5) == b"hello"
        peer.send(OK)

    async with rig(talk, api={"Timeouts": {"PerTry": "2s"}}) as proxy:
        caller = await proxy.caller()
        caller.send(
            b"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 5\r\n\r\n"
        )
        assert status_of(await caller.head()) == 100
        caller.send(b"hello")
        assert status_of((await caller.answer())[0]) == 200


async def test_expectation_refused() -> None:
    """An answer in place of the sign ends the connection: whether the body comes is not known."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(b"HTTP/1.1 417 No\r\nContent-Length: 0\r\n\r\n")
        assert await peer.rest() == b""

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(
            b"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 44\r\n\r\n"
        )
        head, _ = await caller.answer()
        assert (status_of(head), field(head, "connection")) == (417, "close")
        caller.send(b"GET /smuggled HTTP/1.1\r\nHost: a\r\n\r\n")
        assert await caller.rest() == b""


async def test_early_answer() -> None:
    """An answer that comes while the body is still sent reaches the caller, and is its last."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(b"HTTP/1.1 413 Too much\r\nContent-Length: 4\r\n\r\nstop")
        await peer.rest()

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: %d\r\n\r\n" % (8 * MB))
        caller.send(bytes(2 * MB))
        head, body = await caller.answer()
        assert (status_of(head), body, field(head, "connection")) == (413, b"stop", "close")
        assert await caller.rest() == b""


async def test_caller_that_leaves() -> None:
    """If its client disconnects, a call ends at the instance, too."""
    seen: asyncio.Queue[str] = asyncio.Queue()

    async def talk(peer: Peer) -> None:
        head = await peer.head()
        seen.put_nowait("request")
        if head.startswith(b"GET /half"):
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\nhalf")
        await peer.rest()
        seen.put_nowait("end")

    async with rig(talk) as proxy:
        for request in (
            b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
            b"GET /half HTTP/1.1\r\nHost: a\r\n\r\n",
            CHUNKED + b"5\r\nhello\r\n",
        ):
            caller = await proxy.caller()
            caller.send(request)
            assert await seen.get() == "request"
            if b"half" in request:
                await caller.head()
            caller.close()
            assert await seen.get() == "end"
            await eventually(proxy.at_rest)


async def test_caller_that_leaves_while_the_proxy_connects(monkeypatch: pytest.MonkeyPatch) -> None:
    """Its request is never sent, and the next call gets the connection."""
    may_connect = asyncio.Event()

    async def connect_later(*args: Any) -> None:
        await may_connect.wait()
        await connect(*args)

    monkeypatch.setattr("raftreg.dataplane.http.pools.connect", connect_later)
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        caller.send(b"GET /first HTTP/1.1\r\nHost: a\r\n\r\n")
        await eventually(lambda: proxy.engine.outbound.calls == 1)
        caller.close()
        await eventually(proxy.at_rest)
        may_connect.set()
        await eventually(lambda: any(use.idle for use in proxy.proxy.pools.uses()))
        _, echoed = await proxy.ask(b"GET /second HTTP/1.1\r\nHost: a\r\n\r\n")
        assert echoed.startswith(b"GET /second ")
        assert [use.opened for use in proxy.proxy.pools.uses()] == [1]


async def test_both_sides_leave() -> None:
    """An answer for a caller who has just gone is no fault, in whatever order that is seen."""
    faults: list[dict[str, Any]] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context))
    peers: list[Peer] = []

    async def talk(peer: Peer) -> None:
        await peer.head()
        peers.append(peer)
        await peer.rest()

    async with rig(talk, api={"Retry": {"RetriesMax": 0}}) as proxy:
        callers = [socket.create_connection(("127.0.0.1", proxy.port)) for _ in range(5)]
        for caller in callers:
            caller.sendall(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n")
        await eventually(lambda: len(peers) == len(callers))
        for peer in peers:  # at once: a transport would close it a little later
            own = peer.writer.get_extra_info("socket").fileno()
            with socket.fromfd(own, socket.AF_INET, socket.SOCK_STREAM) as closing:
                closing.shutdown(socket.SHUT_RDWR)
        for caller in callers:
            await asyncio.sleep(0)
            caller.close()
        await eventually(proxy.at_rest)
    assert faults == []


async def test_slow_upload_is_no_fault_of_the_instance() -> None:
    """The time that a caller takes for its body does not count as the instance's."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            peer.send(OK)

    short = {"Timeouts": {"Request": "400ms"}}
    async with rig(talk, limits=Limits(stall_s=5.0), api=short) as proxy:
        caller = await proxy.caller()
        caller.send(CHUNKED)
        for _ in range(10):
            caller.send(b"5\r\nhello\r\n")
            await asyncio.sleep(0.05)
        caller.send(b"0\r\n\r\n")
        assert status_of((await caller.answer())[0]) == 200
