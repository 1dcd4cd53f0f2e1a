"""A proxy's life: draining, upstreams that come later, who looks at its calls."""

import asyncio

from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.observe import Exchange, Observer
from tests.dataplane.http.rig import Peer, config, echo, field, rig, status_of
from tests.support.waiting import eventually

GET = b"GET /x HTTP/1.1\r\nHost: api\r\n\r\n"


async def test_drain() -> None:
    """Calls under way are answered, told that the connection ends; idle callers go at once."""
    go_on = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.answer()
        await go_on.wait()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async with rig(talk) as proxy:
        idle, busy = await proxy.caller(), await proxy.caller()
        busy.send(GET)
        await eventually(lambda: proxy.engine.outbound.calls == 1)
        async with asyncio.TaskGroup() as tasks:
            draining = tasks.create_task(proxy.proxy.drain(10.0))
            assert await idle.rest() == b""
            assert not draining.done()
            go_on.set()
            head, _ = await busy.answer()
            assert (status_of(head), field(head, "connection")) == (200, "close")
            assert await busy.rest() == b""
            busy.close()


async def test_retire() -> None:
    """A proxy that will end serves on, and tells its callers to come again elsewhere."""
    async with rig(echo) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        assert field((await caller.answer())[0], "connection") is None
        proxy.proxy.retire()
        caller.send(GET)
        assert field((await caller.answer())[0], "connection") == "close"
        assert field((await proxy.ask(GET))[0], "connection") == "close"


async def test_connections_grow_old() -> None:
    """Connections to instances that nobody needs for a while are closed."""
    gone = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.answer()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nKeep-Alive: timeout=1\r\n\r\n")
        await peer.rest()
        gone.set()

    async with rig(talk) as proxy:
        await proxy.ask(GET)
        proxy.proxy.sweep()  # the instance itself would close it in a second
        await eventually(gone.is_set)


async def test_drain_ends() -> None:
    """Requests that outlast the time limit of `drain` are aborted."""

    async def talk(peer: Peer) -> None:
        await peer.rest()

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        await eventually(lambda: proxy.engine.outbound.calls == 1)
        await proxy.proxy.drain(0.02)
        assert await caller.rest() in {b"", b"(reset)"}
        await eventually(proxy.at_rest)


async def test_upstream_that_comes() -> None:
    """A call to an upstream that is not there waits until it was asked for and has come."""
    asked: list[str] = []
    async with rig(echo, discover=asked.append) as proxy:
        port = proxy.listen(proxy.proxy.outbound())
        caller = await proxy.caller(port)
        caller.send(b"GET http://other.service.consul/ HTTP/1.1\r\nHost: x\r\n\r\n")
        await eventually(lambda: asked == ["other"])
        assert proxy.engine.config is not None
        (endpoints,) = proxy.engine.config.endpoints.values()
        proxy.apply(config({"other": endpoints}, revision="2"))
        assert status_of((await caller.answer())[0]) == 200
        head, _ = await proxy.ask(b"GET http://127.0.0.1/ HTTP/1.1\r\nHost: x\r\n\r\n", port)
        assert status_of(head) == 404
        assert "127.0.0.1" not in asked


async def test_upstream_that_comes_too_late() -> None:
    """The call that waited for it was refused; the one that its caller makes now is not touched."""
    asked = 0
    go_on = asyncio.Event()

    async def talk(peer: Peer) -> None:
        nonlocal asked
        while True:
            await peer.answer()
            asked += 1
            await go_on.wait()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    async with rig(talk, discover=lambda name: None, limits=Limits(upstream_wait_s=0.02)) as proxy:
        caller = await proxy.caller(proxy.listen(proxy.proxy.outbound()))
        caller.send(b"GET http://other/ HTTP/1.1\r\nHost: x\r\n\r\n")
        assert status_of((await caller.answer())[0]) == 404
        caller.send(b"POST http://api/ HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\n\r\n")
        await eventually(lambda: asked == 1)
        assert proxy.engine.config is not None
        (endpoints,) = proxy.engine.config.endpoints.values()
        proxy.apply(config({"other": endpoints, "api": endpoints}, revision="2"))
        go_on.set()
        assert status_of((await caller.answer())[0]) == 200
        caller.send(GET)
        assert status_of((await caller.answer())[0]) == 200
        assert asked == 2


class Watching(Observer):
    """Notes all calls."""

    looks = True
    traces = True

    def __init__(self) -> None:
        self.seen: list[Exchange] = []

    def pass_on(self, traceparent: str) -> str:
        """A header that can be told from the one that came."""
        return f"after {traceparent}"

    def ended(self, exchange: Exchange) -> None:
        """Notes it."""
        self.seen.append(exchange)


async def test_observer() -> None:
    """The observer gets each call once, with the status that the client got."""
    watching = Watching()
    async with rig(echo, observer=watching) as proxy:
        _, seen = await proxy.ask(
            b"PUT /x?y HTTP/1.1\r\nHost: a\r\ntraceparent: t1\r\nContent-Length: 5\r\n\r\nhello"
        )
        assert field(seen, "traceparent") == "after t1"
        proxy.apply_endpoints()
        await proxy.ask(GET)
    good, bad = watching.seen
    assert (good.method, good.target, good.status, good.upstream) == ("PUT", "/x?y", 200, "api")
    assert (good.received_bytes, good.sent_bytes, good.attempts) == (5, len(seen), 1)
    assert (good.parent, good.traceparent, good.instance) == ("t1", "after t1", "n/0")
    assert (good.source, good.peer, good.direction) == ("web", "127.0.0.1", "outbound")
    assert good.began_unix_s > 1e9
    assert (bad.status, bad.reason, bad.instance) == (503, "no-healthy-instance", "")
