"""Tunnels, after a protocol switch or CONNECT, forward bytes until both directions have ended."""

import asyncio
import socket
import struct

import pytest

from raftreg.mesh.proxy_config import Endpoint
from tests.dataplane.http.rig import PATIENCE_S, Peer, echo, field, rig, status_of
from tests.support.waiting import eventually

UPGRADE = (
    b"GET /chat HTTP/1.1\r\nHost: a\r\nConnection: keep-alive, Upgrade\r\nUpgrade: websocket\r\n"
)
MB = 1024 * 1024
SWITCH = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"


async def parrot(peer: Peer) -> None:
    """Switches, then gives back whatever comes; says good-bye when its caller is done."""
    head = await peer.head()
    assert (field(head, "connection"), field(head, "upgrade")) == ("upgrade", "websocket")
    peer.send(SWITCH + b"hello")
    while data := await peer.reader.read(65536):
        peer.send(data)
        await peer.writer.drain()
    peer.send(b"bye")


async def test_upgrade() -> None:
    """All that was sent arrives, the first bytes included, and each side ends when it wants to."""
    sent = bytes(range(256)) * 8000
    async with rig(parrot) as proxy:
        caller = await proxy.caller()
        caller.send(UPGRADE + b"\r\nearly")
        head = await caller.head()
        assert (status_of(head), field(head, "upgrade")) == (101, "websocket")
        assert await caller.take(10) == b"helloearly"
        caller.send(sent)
        assert await caller.take(len(sent)) == sent
        assert proxy.engine.outbound.calls == 1
        caller.writer.write_eof()
        assert await caller.rest() == b"bye"
        await eventually(proxy.at_rest)


async def test_upgrade_refused() -> None:
    """An instance that does not switch answers as always, and the next request is one."""
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(UPGRADE + b"\r\n")
            head, seen = await caller.answer()
            assert status_of(head) == 200
            assert field(seen, "upgrade") == "websocket"


async def test_switch_before_the_request_is_whole() -> None:
    """Nobody could tell the rest of a body from what follows the switch: there is none."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(SWITCH)
        await peer.rest()

    async with rig(talk, api={"Retry": {"RetriesMax": 0}}) as proxy:
        caller = await proxy.caller()
        caller.send(UPGRADE + b"Transfer-Encoding: chunked\r\n\r\n5\r\nhel")
        assert status_of((await caller.answer())[0]) == 502


async def test_caller_that_was_slow_before_the_switch() -> None:
    """A client with unread responses pauses the instance after the switch too."""
    sent_bytes = answered = 0

    async def talk(peer: Peer) -> None:
        nonlocal sent_bytes, answered
        while not (await peer.head()).startswith(b"GET /chat"):
            answered += 1
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 50000\r\n\r\n" + bytes(50_000))
        peer.send(SWITCH + bytes(200_000))
        while sent_bytes < 64 * MB:
            peer.send(bytes(MB))
            await peer.writer.drain()
            sent_bytes += MB

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.writer.transport.pause_reading()  # type: ignore[attr-defined]  # it is a read one, too
        (connection,) = await proxy.connections(1)
        asked = 0
        while not connection.transport.get_write_buffer_size():
            caller.send(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
            asked += 1
            await eventually(lambda: answered == asked and proxy.at_rest())  # noqa: B023 - called at once
        caller.send(UPGRADE + b"\r\n")
        seen = -1
        while seen != sent_bytes or not seen:
            seen = sent_bytes
            await asyncio.sleep(0.05)
        assert connection.transport.get_write_buffer_size() < MB
        caller.writer.transport.resume_reading()  # type: ignore[attr-defined]
        await caller.take(asked * 50_000)
        await eventually(lambda: sent_bytes > seen)


async def test_no_other_http() -> None:
    """A switch to another version of HTTP is not passed on, as nobody would check it."""
    async with rig(echo) as proxy:
        for other in (b"h2c", b"HTTP/2.0", b"websocket, h2c", b"TLS/1.0"):
            _, seen = await proxy.ask(UPGRADE.replace(b"websocket", other) + b"\r\n")
            assert field(seen, "upgrade") is None


async def test_old_callers_do_not_switch() -> None:
    """HTTP/1.0 knows no switch: the wish for one is left out."""
    async with rig(echo) as proxy:
        _, seen = await proxy.ask(UPGRADE.replace(b"HTTP/1.1", b"HTTP/1.0") + b"\r\n")
        assert (field(seen, "upgrade"), field(seen, "connection")) == (None, None)


async def test_either_side_leaves() -> None:
    """If one side disconnects, the other connection and the call end too."""
    gone = asyncio.Event()

    async def talk(peer: Peer) -> None:
        head = await peer.head()
        peer.send(SWITCH)
        if b"first" in head:
            return
        await peer.rest()
        gone.set()

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(UPGRADE + b"X: first\r\n\r\n")
        assert await caller.rest() == SWITCH.lower().replace(b"http", b"HTTP").replace(
            b"switching protocols", b"Switching Protocols"
        )
        caller.close()
        await eventually(proxy.at_rest)
        caller = await proxy.caller()
        caller.send(UPGRADE + b"\r\n")
        await caller.head()
        caller.reset()
        await eventually(gone.is_set)
        await eventually(proxy.at_rest)


async def test_a_break_is_passed_on() -> None:
    """Half of what an instance had to say can't be taken for all of it."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(SWITCH + b"half")
        await peer.take(2)
        own = peer.writer.get_extra_info("socket")
        own.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        peer.reset()

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(UPGRADE + b"\r\n")
        assert status_of(await caller.head()) == 101
        assert await caller.take(4) == b"half"
        caller.send(b"ok")
        assert await caller.rest() == b"(reset)"
        await eventually(proxy.at_rest)


@pytest.mark.usefixtures("virtual_time")
async def test_silent_tunnel() -> None:
    """A tunnel on which nothing moves ends in time, and a call's deadline does not count for it."""
    times = {"Timeouts": {"Request": "1500ms", "Idle": "2s"}}
    async with rig(parrot, api=times) as proxy:
        caller = await proxy.caller()
        caller.send(UPGRADE + b"\r\n")
        await caller.head()
        await caller.take(5)
        for _ in range(45):
            await asyncio.sleep(0.05)
            caller.send(b"x")
            assert await caller.take(1) == b"x"
        assert await caller.rest() in {b"", b"(reset)"}


async def test_server_that_speaks_first() -> None:
    """Bytes that a server sends before any request arrive."""

    def greet(listening: socket.socket, callers: int) -> None:
        for _ in range(callers):
            accepted, _ = listening.accept()
            accepted.sendall(b"220 hello\r\n")
            accepted.close()

    with socket.create_server(("127.0.0.1", 0)) as listening:
        listening.settimeout(PATIENCE_S)
        async with rig() as proxy, asyncio.TaskGroup() as tasks:
            port = listening.getsockname()[1]
            proxy.apply_endpoints(Endpoint(key="n/1", address="127.0.0.1", port=port))
            port = proxy.listen(proxy.proxy.outbound())
            tasks.create_task(asyncio.to_thread(greet, listening, 20))
            for _ in range(20):
                caller = await proxy.caller(port)
                caller.send(b"CONNECT api:25 HTTP/1.1\r\nHost: api:25\r\n\r\n")
                assert status_of(await caller.head()) == 200
                assert await caller.rest() == b"220 hello\r\n"


async def test_connect() -> None:
    """CONNECT joins caller and instance, at the outbound proxy."""
    async with rig(echo) as proxy:
        port = proxy.listen(proxy.proxy.outbound())
        caller = await proxy.caller(port)
        caller.send(b"CONNECT api:80 HTTP/1.1\r\nHost: api:80\r\n\r\n")
        assert status_of(await caller.head()) == 200
        caller.send(b"GET /raw HTTP/1.1\r\n\r\n")
        assert (await caller.answer())[1] == b"GET /raw HTTP/1.1\r\n\r\n"
        proxy.apply_endpoints()
        head, _ = await proxy.ask(b"CONNECT api:80 HTTP/1.1\r\nHost: api:80\r\n\r\n", port)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (503, "no-healthy-instance")
