"""Clients see the decisions of the mesh: waits, retries, refusals, faults and fallbacks."""

import asyncio
import time
from typing import Any

import pytest

from raftreg.mesh.events import CallEnded
from raftreg.mesh.proxy_config import Endpoint
from raftreg.model import ConfigEntry
from tests.dataplane.http.rig import Peer, config, echo, field, length_of, rig, status_of
from tests.support.waiting import eventually

GET = b"GET /x?q=1 HTTP/1.1\r\nHost: a\r\n\r\n"
UNGUARDED = {"Outlier": {"Enabled": False}, "Breaker": {"Enabled": False}}
POST = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 0\r\n\r\n"


async def busy(peer: Peer) -> None:
    """Is always busy."""
    while True:
        await peer.answer()
        peer.send(b"HTTP/1.1 503 Busy\r\nContent-Length: 4\r\n\r\nbusy")


async def hang(peer: Peer) -> None:
    """Never answers."""
    await peer.rest()


async def test_repeat_elsewhere() -> None:
    """A call that one instance fails is answered by another."""
    async with rig(busy, echo, api=UNGUARDED) as proxy:
        caller = await proxy.caller()
        for _ in range(8):
            caller.send(GET)
            assert status_of((await caller.answer())[0]) == 200


async def test_failure_passed_on() -> None:
    """If a retry is not allowed, the client gets the instance's error response."""
    async with rig(busy, api={"Retry": {"RetriesMax": 0}}) as proxy:
        head, body = await proxy.ask(GET)
        assert (status_of(head), body) == (503, b"busy")
        assert field(head, "x-raftreg-reason") is None


async def test_out_of_time() -> None:
    """An instance that hangs is given up in time, and its connection is closed."""
    gone = asyncio.Event()

    async def talk(peer: Peer) -> None:
        await peer.rest()
        gone.set()

    async with rig(
        talk, api={"Timeouts": {"PerTry": "300ms"}, "Retry": {"RetriesMax": 0}}
    ) as proxy:
        head, _ = await proxy.ask(GET)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (504, "upstream-failed")
        assert field(head, "x-raftreg-detail") == "timeout"
        await eventually(gone.is_set)
    async with rig(hang, api={"Timeouts": {"Request": "30ms"}}) as proxy:
        head, _ = await proxy.ask(GET)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (504, "deadline-exceeded")


async def test_answer_that_stalls() -> None:
    """An answer that stops in the middle is broken off, and counts as a failure."""

    async def talk(peer: Peer) -> None:
        await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 50\r\n\r\nhello")
        await peer.rest()

    async with rig(talk, api={"Timeouts": {"Idle": "30ms"}}) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        assert status_of(await caller.head()) == 200
        assert await caller.rest() in {b"hello", b"(reset)"}


async def test_nobody_there() -> None:
    """An instance that refuses connections is a failure to connect: any method is repeated."""
    async with rig(echo) as proxy:
        dead = Endpoint(key="n/dead", address="127.0.0.1", port=1)
        live = next(iter(proxy.engine.config.endpoints.values()))  # type: ignore[union-attr]
        proxy.apply_endpoints(dead, *live)
        caller = await proxy.caller()
        for _ in range(6):
            caller.send(POST)
            assert status_of((await caller.answer())[0]) == 200
        proxy.apply_endpoints(dead)
        head, _ = await proxy.ask(POST)
        assert (status_of(head), field(head, "x-raftreg-detail")) == (502, "connect-failure")


async def test_name_that_is_none() -> None:
    """An address that can't be looked up fails its calls, and nothing else."""
    async with rig(echo, api=UNGUARDED) as proxy:
        for name in ("no.such.host.invalid", "a..b", "x" * 300):
            proxy.apply_endpoints(Endpoint(key="n/x", address=name, port=80))
            assert status_of((await proxy.ask(GET))[0]) == 502


async def test_queue() -> None:
    """Calls above the limit wait for a place, and go on when there is one; more are refused."""
    go_on = asyncio.Event()

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            await go_on.wait()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")

    limits = {"ConcurrentMax": 1, "QueueMax": 2, "WaitMax": "10s"}
    async with rig(talk, api={"Bulkhead": limits}) as proxy:
        callers = [await proxy.caller() for _ in range(4)]
        for at, caller in enumerate(callers):
            caller.send(GET)
            (state,) = proxy.engine.outbound.targets()
            if at < 3:
                await eventually(lambda: state.bulkhead.waiting == at)  # noqa: B023 - called at once
        head, _ = await callers[3].answer()
        assert (status_of(head), field(head, "x-raftreg-reason")) == (503, "overload")
        assert field(head, "x-raftreg-detail") == "queue-full"
        go_on.set()
        for caller in callers[:3]:
            assert status_of((await caller.answer())[0]) == 200


async def test_open_breaker() -> None:
    """An open breaker refuses at once, and tells when to come again."""
    settings = {"Breaker": {"ConsecutiveFailuresMax": 2, "Open": "30s"}, "Retry": {"RetriesMax": 0}}
    async with rig(busy, api=settings) as proxy:
        for _ in range(2):
            assert field((await proxy.ask(GET))[0], "x-raftreg-reason") is None
        head, _ = await proxy.ask(GET)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (503, "circuit-open")
        assert 0 < int(field(head, "retry-after") or 0) <= 30


def fault(**kind: Any) -> dict[str, Any]:
    """A fault that hits every call."""
    until_s = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + 3600))  # noqa: TID251
    return {"Faults": [{"Until": until_s, "Percent": 100, **kind}]}


async def test_faults() -> None:
    """Faults on purpose: a status, a reset, a delay, an answer that never comes."""
    async with rig(echo, api=fault(Abort={"Status": 418})) as proxy:
        head, _ = await proxy.ask(GET)
        assert (status_of(head), field(head, "x-raftreg-reason")) == (418, "injected-fault")
    async with rig(echo, api=fault(Abort={"Status": 0})) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        assert await caller.rest() in {b"", b"(reset)"}
    async with rig(echo, api=fault(Delay={"Delay": "50ms"})) as proxy:
        assert status_of((await proxy.ask(GET))[0]) == 200
        (ended,) = (each for each in proxy.told if isinstance(each, CallEnded))
        assert ended.duration_s >= 0.05  # as the call was told to last
    hole = fault(Blackhole={}) | {"Timeouts": {"Request": "20ms"}}
    async with rig(echo, api=hole) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        assert await caller.rest() in {b"", b"(reset)"}


@pytest.mark.parametrize("coding", [b"Content-Length: 4000", b"Transfer-Encoding: chunked"])
async def test_bandwidth(coding: bytes) -> None:
    """An answer that is slowed down comes piece by piece, and arrives whole."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            body = b"x" * 4000
            if b"chunked" in coding:
                body = b"fa0\r\n" + body + b"\r\n0\r\n\r\n"
            peer.send(b"HTTP/1.1 200 OK\r\n" + coding + b"\r\n\r\n" + body)

    async with rig(talk, api=fault(Bandwidth={"BytesPerSecond": 40_000})) as proxy:
        caller = await proxy.caller()
        for _ in range(2):
            caller.send(GET)
            assert length_of(await caller.head()) == 4000
            first = await caller.reader.read(4000)
            assert len(first) < 4000
            assert first + await caller.take(4000 - len(first)) == b"x" * 4000


async def test_large_and_slow() -> None:
    """A large answer that is slowed down waits at the instance; its caller may leave meanwhile."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 600000\r\n\r\n" + bytes(600_000))

    async with rig(talk, api=fault(Bandwidth={"BytesPerSecond": 3_000_000})) as proxy:
        assert len((await proxy.ask(GET))[1]) == 600_000
        caller = await proxy.caller()
        caller.send(GET)
        await caller.take(100_000)
        caller.reset()
        await eventually(proxy.at_rest)


async def test_substitutes() -> None:
    """In bad times callers get a fixed answer, or the last good one."""
    fixed = {"Steps": [{"Answer": {"Status": 200, "Headers": {"X-A": "b"}, "Body": "later"}}]}
    async with rig(busy, api={"Fallback": fixed, "Retry": {"RetriesMax": 0}}) as proxy:
        head, body = await proxy.ask(GET)
        assert (status_of(head), body, field(head, "x-a")) == (200, b"later", "b")
        assert field(head, "x-raftreg-fallback") == "answer"
        assert field(head, "x-raftreg-reason") == "upstream-failed"

    good = True

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            if good:
                peer.send(b"HTTP/1.1 200 OK\r\nETag: 7\r\nTransfer-Encoding: chunked\r\n\r\n")
                peer.send(b"4\r\ngood\r\n0\r\n\r\n")
            else:
                peer.send(b"HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n")

    last_good: dict[str, Any] = {"Steps": [{"LastGood": {}}]}
    async with rig(talk, api={"Fallback": last_good, "Retry": {"RetriesMax": 0}}) as proxy:
        assert (await proxy.ask(GET))[1] == b"good"
        good = False
        head, body = await proxy.ask(GET)
        assert (status_of(head), body, field(head, "etag")) == (200, b"good", "7")
        assert field(head, "x-raftreg-fallback") == "last-good"
        other = GET.replace(b"q=1", b"q=2")
        assert status_of((await proxy.ask(other))[0]) == 500


@pytest.mark.parametrize("status", [204, 304])
async def test_answers_without_a_body(status: int) -> None:
    """A fallback body for a status without a body is not sent."""
    fixed = {"Steps": [{"Answer": {"Status": status, "Body": "later"}}]}
    for api in (fault(Abort={"Status": status}), {"Fallback": fixed, "Retry": {"RetriesMax": 0}}):
        async with rig(busy, api=api) as proxy:
            caller = await proxy.caller()
            for _ in range(2):
                caller.send(GET)
                assert status_of(await caller.head()) == status


async def test_deadlines_travel() -> None:
    """The next hop is told what is left; a caller's own deadline shortens the call."""
    async with rig(echo) as proxy:
        _, seen = await proxy.ask(GET)
        assert 14_000 < int(field(seen, "x-raftreg-deadline") or 0) <= 15_000
        assert field(seen, "x-envoy-expected-rq-timeout-ms") == field(seen, "x-raftreg-deadline")
        _, seen = await proxy.ask(GET[:-2] + b"X-Raftreg-Deadline: 2000\r\n\r\n")
        assert 1000 < int(field(seen, "x-raftreg-deadline") or 0) <= 2000
        _, seen = await proxy.ask(GET[:-2] + b"grpc-timeout: 1S\r\n\r\n")
        assert (field(seen, "grpc-timeout") or "").endswith("u")
        head, _ = await proxy.ask(GET[:-2] + b"X-Raftreg-Deadline: soon\r\n\r\n")
        assert status_of(head) == 400


async def test_routes_change_messages() -> None:
    """A route may change path and headers, but not where a message ends or who sends it."""
    router = ConfigEntry(
        kind="service-router",
        name="api",
        body={
            "Routes": [
                {
                    "Match": {
                        "HTTP": {
                            "PathPrefix": "/old/",
                            "QueryParam": [{"Name": "c", "Exact": " "}],
                        }
                    },
                    "Destination": {
                        "PrefixRewrite": "/new/",
                        "RequestHeaders": {
                            "Set": {"X-Set": "1", "Content-Length": "9", "X-Raftreg-Source": "me"},
                            "Add": {"X-Add": "a\r\nX-Evil: b"},
                            "Remove": ["X-Gone", "Transfer-Encoding"],
                        },
                        "ResponseHeaders": {"Set": {"X-Answer": "ü"}, "Remove": ["Server"]},
                    },
                }
            ]
        },
    )

    async def talk(peer: Peer) -> None:
        while True:
            head, _ = await peer.answer()
            peer.send(
                b"HTTP/1.1 200 OK\r\nServer: x\r\nContent-Length: %d\r\n\r\n" % len(head) + head
            )

    async with rig(talk, entries=(router,)) as proxy:
        head, seen = await proxy.ask(
            b"PUT /old/a%2Fb?c=%20 HTTP/1.1\r\nHost: a\r\nX-Gone: 1\r\nContent-Length: 2\r\n\r\nhi"
        )
        assert (field(head, "x-answer"), field(head, "server")) == ("ü", None)
        assert seen.startswith(b"PUT /new/a%2Fb?c=%20 HTTP/1.1\r\n")
        assert (field(seen, "x-set"), field(seen, "content-length")) == ("1", "2")
        for name in ("x-gone", "x-evil", "x-raftreg-source"):
            assert field(seen, name) is None


async def test_swapped_under_way() -> None:
    """A call goes on under the configuration that it began with, and the next one by the new."""
    go_on = asyncio.Event()

    async def talk(peer: Peer) -> None:
        while True:
            await peer.answer()
            await go_on.wait()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nold")

    async with rig(talk) as proxy:
        caller = await proxy.caller()
        caller.send(GET)
        await eventually(lambda: proxy.engine.outbound.calls == 1)
        proxy.apply(config({"other": ()}, revision="2"))
        go_on.set()
        assert (await caller.answer())[1] == b"old"
        caller.send(GET)
        assert status_of((await caller.answer())[0]) == 404
