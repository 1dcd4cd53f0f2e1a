"""Time limits between two sidecars: the route of the caller decides, on both sides."""

import asyncio

import msgspec
import pytest

from raftreg.mesh.deadline import RAFTREG_DEADLINE
from raftreg.mesh.events import AttemptBegan, BreakerChanged
from raftreg.mesh.proxy_config import Endpoint
from raftreg.model import ConfigEntry
from tests.dataplane.http.pair import SHORT, between, resolver, route
from tests.dataplane.http.rig import Instance, Peer, Rig, echo, field, rig, status_of
from tests.dataplane.http.test_inbound import inbound

pytestmark = pytest.mark.usefixtures("virtual_time")

GET = b"GET /x HTTP/1.1\r\nHost: api\r\n\r\n"
POST = b"POST /x HTTP/1.1\r\nHost: api\r\nContent-Length: 2\r\n\r\nab"


async def slowly(peer: Peer) -> None:
    """Each request is answered late, with a body that comes with pauses."""
    while True:
        await peer.answer()
        await asyncio.sleep(0.25)
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\n")
        for each in (b"a", b"b", b"c"):
            await asyncio.sleep(0.15)
            peer.send(each)


@pytest.mark.parametrize("request_bytes", [GET, POST])
@pytest.mark.parametrize(
    "entry",
    [
        route(RequestTimeout="20s", IdleTimeout="20s"),
        route(RequestTimeout="-1s", IdleTimeout="-1s"),
        resolver(RequestTimeout="20s"),
    ],
)
async def test_a_longer_limit_of_the_caller_counts_on_both_sides(
    request_bytes: bytes, entry: ConfigEntry
) -> None:
    """The called sidecar neither cuts the answer off nor lets the request come again."""
    async with between(slowly, entry) as (calling, _):
        if entry.kind == "service-resolver":  # which sets no limit on silence
            calling.options["settings"] = {"api": {"Timeouts": {"Request": "100ms"}}}
            calling.apply_endpoints(*_endpoints(calling))
        head, body = await calling.ask(request_bytes)
        assert (status_of(head), body) == (200, b"abc")
        assert [each.number for each in calling.told if isinstance(each, AttemptBegan)] == [1]


def _endpoints(calling: Rig) -> tuple[Endpoint, ...]:
    assert calling.engine.config is not None
    return next(iter(calling.engine.config.endpoints.values()))


async def test_the_registration_limits_requests_of_all_callers() -> None:
    """`local_request_timeout_ms`: the called side's own limit, whatever routes say."""
    async with between(slowly, route(RequestTimeout="20s"), request_timeout_ms=50) as (calling, _):
        head, _ = await calling.ask(POST)
        assert status_of(head) == 504


async def test_a_try_is_limited_up_to_its_head_alone() -> None:
    """The body may take as long as the whole call, and the next hop is told so."""
    seen = b""

    async def talk(peer: Peer) -> None:
        nonlocal seen
        seen = await peer.head()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\na")
        await asyncio.sleep(0.3)
        peer.send(b"b")

    async with rig(talk, api={"Timeouts": {"Request": "9s", "PerTry": "200ms"}}) as proxy:
        head, body = await proxy.ask(GET)
        assert (status_of(head), body) == (200, b"ab")
    assert 8000 < int(field(seen, RAFTREG_DEADLINE) or 0) <= 9000


@pytest.mark.parametrize("moves", [True, False])
async def test_downloads_that_take_too_long_open_no_breaker(moves: bool) -> None:
    """An instance that still sent when the time was over is sound; one that hung is not."""

    async def talk(peer: Peer) -> None:
        while True:
            await peer.head()
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: 100000\r\n\r\n")
            while moves:
                peer.send(b"x")
                await peer.writer.drain()
                await asyncio.sleep(0.01)

    api = {"Timeouts": {"Request": "300ms"}, "Breaker": {"VolumeMin": 4}}
    async with rig(talk, api=api) as proxy:
        for _ in range(6):
            caller = await proxy.caller()
            caller.send(GET.replace(b"\r\n\r\n", b"\r\nConnection: close\r\n\r\n"))
            await caller.rest()
        assert any(isinstance(each, BreakerChanged) for each in proxy.told) is not moves


async def test_a_stranger_is_held_to_the_service_s_limit() -> None:
    """Only a caller with an identity may ask for more time."""
    service = await Instance(slowly).start()
    open_to_all = msgspec.structs.replace(inbound(service.port), default_allow=True)
    async with rig(echo, inbound=open_to_all, api=SHORT) as called:
        port = called.listen(called.proxy.inbound())
        more = GET.replace(b"\r\n\r\n", b"\r\nX-Raftreg-Deadline: 90000\r\n\r\n")
        head, _ = await called.ask(more, port)
        assert status_of(head) == 504
    await service.stop()
