"""WebSockets through the mesh."""

import pytest
from aiohttp import web

from raftreg.dataplane.client import BadStatus, MeshRefused
from tests.client.rigs import fails, hangs
from tests.dataplane.client.rigs import EAGER, NOBODY, at_rest, client, running, says


async def talks(request: web.Request) -> web.WebSocketResponse:
    """Repeats what it hears."""
    socket = web.WebSocketResponse()
    await socket.prepare(request)
    async for message in socket:
        await socket.send_str(f"{message.data} {request.query['a']} {request.headers['x-b']}")
    return socket


async def test_websocket() -> None:
    """It is opened at an instance that is there, and holds its place until it is closed."""
    async with running(talks) as api, client(api.address, NOBODY, settings=EAGER) as mesh:
        for _ in range(5):
            url, headers = "http://api/", {"X-B": "2"}
            async with mesh.websocket(url, params={"a": "1"}, headers=headers) as socket:
                await socket.send_str("hello")
                assert await socket.receive_str() == "hello 1 2"
                assert mesh.engine.outbound.calls == 1
            assert at_rest(mesh)


async def test_no_websocket() -> None:
    """A normal response raises `BadStatus`; without a response, the call is refused like others."""
    async with running(says(1), fails(403, "no"), hangs) as api, client(api.address) as mesh:
        for status in (200, 403):
            with pytest.raises(BadStatus, match="no WebSocket") as caught:
                async with mesh.websocket("http://api/"):
                    raise AssertionError("there is none")
            assert caught.value.status == status
        with pytest.raises(MeshRefused):
            async with mesh.websocket("http://api/", timeout_s=0.05):
                raise AssertionError("there is none")
        assert at_rest(mesh)
