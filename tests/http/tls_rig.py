"""Certificates for tests, and a listener that serves HTTPS."""

import asyncio
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trustme
from aiohttp import web

from raftreg.config import HttpLimits, ServerSettings
from raftreg.config.certificates import client_context
from raftreg.config.tls import TlsSettings
from raftreg.http.fastpath.listener import HttpListener, http_listener
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRouter
from raftreg.http.metrics.meter import HttpMeter


class Authority:
    """A CA whose certificates are files of a directory."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.ca = trustme.CA(key_type=trustme.KeyType.ECDSA)
        self.ca.cert_pem.write_to_path(folder / "ca.pem")

    def issue(self, file: str, *names: str, **options: Any) -> None:
        """Write a certificate and its key."""
        made = self.ca.issue_cert(*names, **options)
        made.cert_chain_pems[0].write_to_path(self.folder / f"{file}.pem")
        made.private_key_pem.write_to_path(self.folder / f"{file}.key")

    def path(self, file: str) -> str:
        """Return the path of a file."""
        return str(self.folder / file)

    def settings(self, file: str = "server", **more: Any) -> TlsSettings:
        """Return the settings of a process with one of the certificates."""
        paths = {"cert_file": f"{file}.pem", "key_file": f"{file}.key", "ca_file": "ca.pem"}
        return TlsSettings(**{key: str(self.folder / path) for key, path in paths.items()}, **more)

    def client(self, file: str = "") -> ssl.SSLContext:
        """Return the context of a client, with or without a certificate."""
        own = {"cert_file": f"{file}.pem", "key_file": f"{file}.key"} if file else {}
        paths = {"ca_file": "ca.pem", **own}
        return client_context(**{key: str(self.folder / path) for key, path in paths.items()})


class Hello:
    """A route of the fast path."""

    def serve(self, caller: Caller) -> bool:
        """Answer at once."""
        caller.reply(PreparedResponse(b"fast", 200, b"text/plain", b"").at(b"Date: today\r\n"))
        return True


async def _slow(request: web.Request) -> web.StreamResponse:
    return web.Response(text=f"{request.scheme} {len(await request.read())}")


Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def listening(
    tls: TlsSettings,
    port: int = -1,
    answer: Handler = _slow,
    *,
    host: str = "127.0.0.1",
    https: int = 0,
    **http: Any,
) -> AsyncIterator[HttpListener]:
    """Run a listener with `GET /hot` on the fast path. `answer` handles all other requests."""
    settings = ServerSettings(
        node="a", data_dir="unused", tls=tls, https_port=https, http=HttpLimits(**http)
    )
    app = web.Application(client_max_size=1 << 24)
    app.router.add_route("*", "/{tail:.*}", answer)
    router = FastRouter((FastEndpoint(b"GET", b"/hot", lambda _path, _query: Hello()),))
    now = asyncio.get_running_loop().time
    listener = http_listener(settings, app, router, HttpMeter(lambda: 0.0), now)
    await listener.setup()
    await listener.listen(host, port)
    try:
        yield listener
    finally:
        await listener.stop()
