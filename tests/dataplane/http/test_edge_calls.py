"""Time limits, bulkhead and fallbacks of customers' calls, through an edge and a sidecar."""

import asyncio
from typing import Any

import pytest

from raftreg.mesh.deadline import RAFTREG_DEADLINE
from tests.dataplane.http.edge_rig import edge, get
from tests.dataplane.http.pair import route
from tests.dataplane.http.rig import Peer, echo, field, status_of
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

LIMITS = {"Timeouts": {"Request": "300ms", "Idle": "500ms"}, "Retry": {"RetriesMax": 0}}
UPGRADE = ("Connection: upgrade", "Upgrade: websocket")
#: No sidecar, a sidecar, and one with `local_request_timeout_ms`.
sidecars = pytest.mark.parametrize("sidecar", [None, {}, {"request_timeout_ms": 200}])


async def site(peer: Peer) -> None:
    """Behave as the path says."""
    while True:
        head, body = await peer.answer()
        path = head.split()[1]
        if path == b"/socket":
            peer.send(b"HTTP/1.1 101 Switching\r\nUpgrade: websocket\r\n\r\n")
            while True:
                peer.send(await peer.take(1))
        if path == b"/download":
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n")
            for _ in range(10):
                await asyncio.sleep(0.2)
                peer.send(b"x")
        elif path in (b"/hangs", b"/stalls"):
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nx" if b"st" in path else b"")
            await peer.rest()
        else:
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))


@sidecars
async def test_downloads_uploads_and_websockets_outlast_the_timeout(sidecar: Any) -> None:
    async with edge(site, api=LIMITS, sidecar=sidecar) as front:
        download, upload, socket = [await front.caller() for _ in range(3)]
        download.send(get("/download"))
        upload.send(b"POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 100000\r\n\r\n")
        socket.send(get("/socket", *UPGRADE))
        assert status_of(await socket.head()) == 101
        for _ in range(10):
            await asyncio.sleep(0.2)
            upload.send(b"u" * 10_000)
            socket.send(b"s")
        assert (await download.answer())[1] == b"x" * 10
        assert (await upload.answer())[1] == b"u" * 100_000
        assert await socket.take(10) == b"s" * 10
        front.rig.proxy.end_tunnels()
        assert await socket.rest() in (b"", b"(reset)")
        upload.send(get())
        assert status_of((await upload.answer())[0]) == 200


@sidecars
async def test_silence_ends_a_call_on_all_hops(sidecar: Any) -> None:
    ended = []

    async def talk(peer: Peer) -> None:
        try:
            await site(peer)
        finally:
            ended.append(peer)

    async with edge(talk, api=LIMITS, sidecar=sidecar) as front:
        head, body = await front.ask(get("/hangs"))
        assert (status_of(head), body) == (504, b"")
        with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
            await front.ask(get("/stalls"))
        assert front.log[-1].detail == "the response broke off: no data for too long"
        await eventually(lambda: len(ended) == 2)


@sidecars
async def test_the_timeout_of_a_route_covers_the_body(sidecar: Any) -> None:
    async with edge(site, route(RequestTimeout="1s"), api=LIMITS, sidecar=sidecar) as front:
        with pytest.raises(asyncio.IncompleteReadError) as cut:
            await front.ask(get("/download"))
        assert cut.value.partial == b"xxxx"


@sidecars
async def test_only_the_timeout_of_a_route_is_sent_as_a_deadline(sidecar: Any) -> None:
    async with edge(echo, sidecar=sidecar) as front:
        assert field((await front.ask(get()))[1], RAFTREG_DEADLINE) is None
    async with edge(echo, route(RequestTimeout="60s"), sidecar=sidecar) as front:
        assert 15_000 < int(field((await front.ask(get()))[1], RAFTREG_DEADLINE) or 0) <= 60_000


async def test_the_limit_of_a_sidecar_covers_the_body_for_other_callers() -> None:
    async with edge(site, sidecar={"request_timeout_ms": 500, "edges": ("other",)}) as front:
        with pytest.raises(asyncio.IncompleteReadError):
            await front.ask(get("/download"))


async def test_slow_customers_hold_no_place_in_a_written_bulkhead() -> None:
    api = {"Bulkhead": {"ConcurrentMax": 1, "QueueMax": 0}}
    async with edge(site, api=api, sidecar={}) as front:
        reader, writer = await front.caller(), await front.caller()
        reader.send(get("/stalls"))
        assert status_of(await reader.head()) == 200
        writer.send(b"POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 100000\r\n\r\nx")
        (state,) = front.rig.engine.outbound.targets()
        await eventually(lambda: state.bulkhead.streams == 2)
        assert status_of((await front.ask(get()))[0]) == 200


@pytest.mark.parametrize("sidecar", [None, {}])
@pytest.mark.parametrize(
    ("by", "statuses"),
    [("address", [200, 200, 429, 200, 200]), ("source", [200, 200, 429, 429, 429])],
)
async def test_a_rate_limit_counts_each_request_once(
    sidecar: Any, by: str, statuses: list[int]
) -> None:
    api = {"RateLimit": {"Rate": {"PerSecond": 0.01, "Burst": 2}, "By": by}}
    async with edge(echo, api=api, sidecar=sidecar) as front:
        answers = [await front.ask(get("/", f"X-Forwarded-For: 192.0.2.{n}")) for n in "11122"]
        assert [status_of(head) for head, _ in answers] == statuses
        head, body = answers[2]
        assert (field(head, "retry-after"), body) == ("100", b"")
        assert b"raftreg" not in head.lower()
        assert front.log[2].reason == "rate-limit"


async def test_the_last_good_response_stays_with_its_host() -> None:
    async def once(peer: Peer) -> None:
        await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nX-Envoy-A: b\r\nContent-Length: 4\r\n\r\ngood")
        while await peer.head():
            peer.send(b"HTTP/1.1 500 Oh\r\nContent-Length: 0\r\n\r\n")

    async with edge(once, api={"Fallback": {"Steps": [{"LastGood": {}}]}}) as front:
        front.list({"*.test": "api"})
        assert (await front.ask(get(host="a.test")))[1] == b"good"
        head, body = await front.ask(get(host="a.test"))
        assert (body, field(head, "x-envoy-a"), b"raftreg" in head.lower()) == (
            b"good",
            None,
            False,
        )
        assert status_of((await front.ask(get(host="b.test")))[0]) == 500
