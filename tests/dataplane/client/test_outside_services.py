"""`MeshClient` and the services of the entry `external`; see also tests/envoy/test_outside.py."""

import asyncio
import socket
import ssl
from collections.abc import AsyncIterator

import msgspec
import pytest
import trustme
from aiohttp import web

from raftreg.dataplane.client import BadStatus, MeshClient, MeshRefused, connection_pools, sync
from raftreg.dataplane.client.local import local_config
from raftreg.listening import AppRunner
from raftreg.mesh.outside import Outside, OutsideTls
from raftreg.mesh.proxy_config import ProxyConfig

NAME = "api.pay.example"


class Pay:
    """An HTTPS API. It redirects `/moved`, and opens a WebSocket at `/live`."""

    def __init__(self, ca_file: str) -> None:
        self.ca_file = ca_file
        self.port = 0
        self.requests: list[web.Request] = []
        self.connections: set[object] = set()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Respond to a request."""
        self.requests.append(request)
        self.connections.add(request.protocol)
        if request.path == "/moved":
            return web.Response(status=307, headers={"location": "/live"})
        if request.path != "/live":
            return web.Response()
        live = web.WebSocketResponse()
        await live.prepare(request)
        await live.send_str("open")
        await live.close()
        return live

    def config(self, name: str = NAME) -> ProxyConfig:
        """Return a configuration that expects a name. Its endpoint is not even `secure`."""
        found = local_config("web", {"pay": [f"127.0.0.1:{self.port}"]})
        outside = Outside(tls=OutsideTls(name=name, ca_file=self.ca_file))
        return msgspec.structs.replace(
            found, revision=name, outside=dict.fromkeys(found.endpoints, outside)
        )


@pytest.fixture
async def pay(tmp_path) -> AsyncIterator[Pay]:
    ca, made = trustme.CA(), Pay(str(tmp_path / "ca.pem"))
    ca.cert_pem.write_to_path(made.ca_file)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ca.issue_cert(NAME).configure_cert(context)
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", made.handle)
    runner = AppRunner(app, access_log=None, shutdown_timeout=0.1)
    await runner.setup()
    listener = socket.create_server(("127.0.0.1", 0))
    made.port = listener.getsockname()[1]
    await web.SockSite(runner, listener, ssl_context=context).start()
    yield made
    await runner.cleanup()


async def test_websocket(pay: Pay) -> None:
    async with MeshClient("web", config=pay.config()) as mesh:
        async with mesh.websocket("http://pay/live") as live:
            assert await live.receive_str() == "open"
        assert pay.requests.pop().host == f"{NAME}:{pay.port}"
        mesh.engine.apply(pay.config("other.example"))
        with pytest.raises(MeshRefused, match=r"no valid certificate for other\.example"):
            async with mesh.websocket("http://pay/live"):
                pass
    assert not pay.requests


async def test_redirects_are_not_followed(pay: Pay) -> None:
    async with MeshClient("web", config=pay.config()) as mesh:
        assert (await mesh.get("http://pay/moved")).status == 307
        with pytest.raises(BadStatus, match="307"):
            async with mesh.websocket("http://pay/moved"):
                pass
    assert [each.path for each in pay.requests] == ["/moved"] * 2


async def test_a_new_name_is_verified_at_once(pay: Pay) -> None:
    async with MeshClient("web", config=pay.config()) as mesh:
        await mesh.get("http://pay/")
        mesh.engine.apply(pay.config("other.example"))
        with pytest.raises(MeshRefused, match=r"other\.example"):
            await mesh.get("http://pay/")
    assert len(pay.requests) == 1


async def test_a_missing_file_is_a_failure_of_tls(pay: Pay) -> None:
    pay.ca_file = "/missing/ca.pem"
    async with MeshClient("web", config=pay.config()) as mesh:
        with pytest.raises(MeshRefused, match=r"TLS failed.*/missing/ca\.pem"):
            await mesh.get("http://pay/")


async def test_old_connections_end(pay: Pay, monkeypatch: pytest.MonkeyPatch) -> None:
    async with MeshClient("web", config=pay.config()) as mesh:
        await mesh.get("http://pay/")
        monkeypatch.setattr(connection_pools, "OUTSIDE_AGE_S", 0.0)
        await mesh.get("http://pay/")
        assert len(pay.connections) == 1
        await mesh.get("http://pay/")
    assert len(pay.connections) == 2


async def test_inherited_headers_stay_inside(pay: Pay) -> None:
    async with MeshClient("web", config=pay.config()) as mesh:
        with mesh.incoming({"x-request-id": "customer", "baggage": "a=b"}):
            await mesh.get("http://pay/")
            await mesh.get("http://pay/", headers={"x-request-id": "own"})
    assert [each.headers.get("x-request-id") for each in pay.requests] == [None, "own"]
    assert "baggage" not in pay.requests[0].headers


async def test_blocking_client(pay: Pay) -> None:
    def status() -> int:
        with sync.MeshClient("web", config=pay.config()) as mesh:
            return mesh.get("http://pay/").status

    assert await asyncio.to_thread(status) == 200
