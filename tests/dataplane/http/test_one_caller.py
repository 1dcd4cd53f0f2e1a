"""One caller's requests through two sidecars keep nobody else from the service."""

import asyncio

import pytest

from raftreg.dataplane.http.limits import Limits
from raftreg.mesh.events import BreakerChanged
from tests.dataplane.http.pair import between
from tests.dataplane.http.rig import Peer, length_of, rig, status_of
from tests.dataplane.http.test_tunnels import SWITCH, UPGRADE
from tests.support.waiting import eventually

pytestmark = pytest.mark.usefixtures("virtual_time")

LONG = "Content-Length: 100000"


def request(line: str = "GET /", *fields: str) -> bytes:
    head = (f"{line} HTTP/1.1", "Host: api", "Connection: close", *fields, "", "")
    return "\r\n".join(head).encode()


async def shop(peer: Peer) -> None:
    while True:
        head = await peer.head()
        path = head.split()[1]
        if path == b"/impatient":
            return
        if path == b"/events":
            peer.send(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")
        elif path == b"/chat":
            peer.send(SWITCH)
        else:
            await peer.take(length_of(head))
            await asyncio.sleep(0.1)
            peer.send(b"HTTP/1.1 %b X\r\nContent-Length: 0\r\n\r\n" % (path[1:] or b"200"))


REQUESTS = {
    "hops": request("GET /", "X-Raftreg-Hops: 31"),
    "broken page": request("GET /500"),
    "unknown method": request("BREW /501"),
    "deadline": request("GET /", "X-Raftreg-Deadline: 1"),
    "grpc": request("GET /", "grpc-timeout: 50m"),
    "envoy": request("GET /", "X-Envoy-Expected-Rq-Timeout-Ms: 20"),
    "headers of responses": request("GET /", "X-Raftreg-Unbegun: 1", "X-Raftreg-Reason: overload"),
    "too many fields for the second hop": request("GET /", *(f"x-{n}: 1" for n in range(98))),
    "body never sent": request("POST /", LONG, "Expect: 100-continue"),
    "body too slow for the program": request("POST /impatient", LONG) + b"x",
    "upgrade with a body": UPGRADE + f"{LONG}\r\n\r\n".encode(),
    "idle event stream": request("GET /events"),
}


@pytest.mark.parametrize("name", REQUESTS)
async def test_it_opens_no_breaker(name: str) -> None:
    async with between(shop, api_block={"Timeouts": {"Request": "1s"}}) as (calling, _):
        callers = [await calling.caller() for _ in range(8)]
        for each in callers:
            each.send(REQUESTS[name])
        for each in callers:
            await each.rest()
        assert status_of((await calling.ask(request()))[0]) == 200
        assert not any(isinstance(each, BreakerChanged) for each in calling.told)


async def test_idle_connections_make_room_and_tunnels_need_none() -> None:
    async with rig(shop, limits=Limits(connections_max=2)) as proxy:
        for _ in range(3):
            assert status_of((await proxy.ask(UPGRADE + b"\r\n"))[0]) == 101
        oldest = await proxy.caller()
        await proxy.connections(4)
        used = await proxy.caller()
        used.send(b"GET / HTTP/1.1\r\nHost: api\r\n\r\n")
        await used.answer()
        assert status_of((await proxy.ask(request()))[0]) == 200
        assert await oldest.rest() in (b"", b"(reset)")
        used.send(request())
        assert status_of(await used.head()) == 200
        assert proxy.engine.outbound.calls == 3


@pytest.mark.parametrize("sent", [request("POST /", LONG), request("GET /events")])
async def test_idle_bodies_leave_the_bulkhead(sent: bytes) -> None:
    async with rig(shop) as proxy:
        (target,) = proxy.engine.outbound.targets()
        caller = await proxy.caller()
        caller.send(sent)
        await eventually(lambda: (target.bulkhead.in_flight, target.bulkhead.streams) == (0, 1))
        caller.reset()
        await eventually(lambda: not target.bulkhead.streams)
