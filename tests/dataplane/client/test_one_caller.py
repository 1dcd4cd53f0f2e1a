"""One user of a `MeshClient` keeps nobody else from the service."""

import asyncio
from contextlib import suppress

import pytest
from aiohttp import web

from raftreg.errors import RaftregError
from tests.dataplane.client.rigs import at_rest, client, running

pytestmark = pytest.mark.usefixtures("virtual_time")


async def shop(request):
    await request.read()
    await asyncio.sleep(0.1)
    if request.path != "/download":
        return web.Response(status=500 if request.path == "/broken" else 200)
    response = web.StreamResponse()
    await response.prepare(request)
    with suppress(ConnectionError):
        while True:
            await response.write(b"x")
            await asyncio.sleep(0.1)
    return response


async def broken_page(mesh):
    await mesh.get("http://api/broken")


async def inherited_deadline(mesh):
    with mesh.incoming({"X-Raftreg-Deadline": "20"}):
        await mesh.get("http://api/")


async def own_timeout(mesh):
    await mesh.get("http://api/", timeout_s=0.05)


async def slow_upload(mesh):
    async def body():
        yield b"x"
        await asyncio.Event().wait()

    await mesh.post("http://api/", data=body())


async def slow_reader(mesh):
    async with mesh.stream("GET", "http://api/download") as response:
        async for _ in response.chunks():
            await asyncio.sleep(2)


@pytest.mark.parametrize(
    "call", [broken_page, inherited_deadline, slow_upload, slow_reader, own_timeout]
)
async def test_only_the_timeout_of_the_program_opens_the_breaker(call):
    async def attempt():
        with suppress(RaftregError):
            await call(mesh)

    settings = {"Timeouts": {"Request": "1s"}}
    async with running(shop) as server, client(server.address, settings=settings) as mesh:
        await asyncio.gather(*(attempt() for _ in range(8)))
        (target,) = mesh.engine.outbound.targets()
        assert target.snapshot().breaker.value == ("open" if call is own_timeout else "closed")
        assert at_rest(mesh)


async def test_a_slow_upload_is_no_slow_call():
    async def body():
        await asyncio.sleep(3)
        yield b"x"

    settings = {"Breaker": {"SlowCall": "2s", "SlowRateMax": 0.5, "VolumeMin": 1, "Open": "1m"}}
    async with running(shop) as server, client(server.address, settings=settings) as mesh:
        await mesh.post("http://api/", data=body())
        assert (await mesh.get("http://api/")).status == 200
