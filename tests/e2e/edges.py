"""A site behind an edge and a real front proxy, on a cluster from `raftreg init`."""

import asyncio
import json
import os
import socket
import ssl
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from unittest.mock import patch

import aiohttp
from aiohttp import web
from aiohttp.abc import AbstractResolver, ResolveResult

from raftreg.listening import AppRunner
from tests.e2e.cluster import Member, raftreg
from tests.e2e.test_joining import run
from tests.support.ports import free_port
from tests.support.tools import find
from tests.support.waiting import until

SHOP = "shop.example.test"
CUSTOMER = "127.0.0.77"


class _Loopback(AbstractResolver):
    async def resolve(self, host, port=0, family=socket.AF_INET) -> list[ResolveResult]:
        return [
            ResolveResult(
                hostname=host, host="127.0.0.1", port=port, family=socket.AF_INET, proto=0, flags=0
            )
        ]

    async def close(self) -> None:
        pass


class Site:
    """The service `web` with its sidecar, and an edge, on `host`. Commands run on `operator`.

    Attributes:
        uploading: Set when the service has the first bytes of an upload.
        posts: Number of POST requests that the service has received.
    """

    def __init__(
        self, operator: Member, host: Member, directory: Path, parts: AsyncExitStack
    ) -> None:
        self.operator = operator
        self.host = host
        self.directory = directory
        self.parts = parts
        self.port, self.admin_port = free_port(), free_port()
        self.http_port = self.https_port = 0  # of the front proxy that was started last
        self.uploading = asyncio.Event()
        self.posts = 0
        self.edge = self._member("edge")

    def _member(self, name: str) -> Member:
        made = Member(name, name, "127.0.0.1", self.directory / name)
        made.variables = {"RAFTREG_DIR": str(self.host.directory)}
        self.parts.callback(made.kill)
        return made

    async def add(self, name: str, service: str = "web") -> None:
        """List a host."""
        await run(self.operator, "edge", "add", name, service, "--port", str(self.port))

    async def start(self) -> None:
        """Start service, sidecar and edge, and wait until the edge serves."""
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", self._serve)
        runner, port = AppRunner(app, shutdown_timeout=0.1, handler_cancellation=True), free_port()
        await runner.setup()
        self.parts.push_async_callback(runner.cleanup)
        await web.TCPSite(runner, "127.0.0.1", port).start()
        self.start_edge()
        await self.publish(SHOP, "web", port)

    async def publish(self, name: str, service: str, port: int) -> None:
        """List a host, start a sidecar for the service at a port, and wait until it responds."""
        await self.add(name, service)
        own = ("--admin-port", str(free_port()), "--port", str(free_port()), "--proxy-port", "-1")
        self._member(service).start(
            raftreg("proxy", "--service", service, "--local-port", str(port), *own)
        )
        plain = await self.parts.enter_async_context(aiohttp.ClientSession())
        await until("the edge serves", lambda: works(plain, f"http://127.0.0.1:{self.port}", name))

    def start_edge(self) -> None:
        """Start the process of the edge."""
        self.edge.start(raftreg("edge", "run", "--admin-port", str(self.admin_port)))

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        if request.path == "/socket":
            echo = web.WebSocketResponse()
            await echo.prepare(request)
            async for message in echo:
                await echo.send_str(message.data)
            return echo
        if request.path == "/stream":
            stream = web.StreamResponse(headers={"Content-Type": request.query["type"]})
            await stream.prepare(request)
            await stream.write(b"data: first\n\n")
            await asyncio.Event().wait()
        self.posts += request.method == "POST"
        if request.path == "/silent":
            await asyncio.Event().wait()
        size = 0
        async for chunk in request.content.iter_any():
            size += len(chunk)
            self.uploading.set()
        headers = {name.lower(): value for name, value in request.headers.items()}
        return web.json_response({"size": size, **headers})

    def url(self, path: str = "/", name: str = SHOP) -> str:
        """Return a URL at the front proxy."""
        return f"https://{name}:{self.https_port}{path}"

    async def _printed(self, kind: str, *options: str) -> str:
        self.http_port, self.https_port = free_port(), free_port()
        ports = ("--http-port", str(self.http_port), "--https-port", str(self.https_port))
        return await run(
            self.host, "edge", "print", kind, "--port", str(self.port), *ports, *options
        )

    def _certificate(self) -> tuple[str, str]:
        """Create a self-signed certificate for the shop and 127.0.0.1; return it and its key."""
        cert, key = str(self.directory / "a cert; #.pem"), str(self.directory / "key.pem")
        command = "req -x509 -newkey rsa:2048 -nodes -subj /CN=test -addext".split()  # noqa: SIM905
        names = f"subjectAltName=IP:127.0.0.1,DNS:{SHOP}"
        subprocess.run(
            [find("openssl"), *command, names, "-out", cert, "-keyout", key],
            check=True,
            capture_output=True,
        )
        return cert, key

    async def _customer(self, roots: str) -> aiohttp.ClientSession:
        """Return a client that verifies certificates, once the shop responds to it."""
        connector = aiohttp.TCPConnector(
            resolver=_Loopback(),
            ssl=_trusting(roots),
            local_addr=(CUSTOMER, 0),
        )
        made = await self.parts.enter_async_context(aiohttp.ClientSession(connector=connector))
        await until("the shop is online", lambda: works(made, self.url()))
        return made

    async def nginx(self, folder: Path | None = None) -> aiohttp.ClientSession:
        """Start nginx, from a folder or the usual one, with the printed file; return a customer."""
        program, (cert, key) = find("nginx", folder), self._certificate()
        with patch.dict(os.environ, PATH=f"{folder or '/bin'}:/usr/bin"):  # a user has no sbin
            text = await self._printed("nginx", "--cert-file", cert, "--key-file", key)
        lines = (each for each in text.splitlines() if "[::]" not in each)
        text = "\n".join(lines).replace("listen ", "listen 127.0.0.1:")
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        paths = "".join(f"{kind}_temp_path {self.directory}/{kind}; " for kind in kinds)
        file, user = self.directory / "nginx.conf", "" if os.geteuid() else "user root;"
        file.write_text(
            f"daemon off; master_process off; pid {self.directory}/pid; error_log stderr warn;\n"
            f"{user} events {{}} http {{ access_log off; {paths}\n{text}\n}}"
        )
        command = [program, "-e", "stderr", "-c", str(file)]
        checked = await asyncio.to_thread(subprocess.run, [*command, "-t"], capture_output=True)
        assert (checked.returncode, b"[warn]" in checked.stderr) == (0, False), checked.stderr
        self._member("nginx").start(command)
        return await self._customer(Path(cert).read_text())  # noqa: ASYNC240

    async def caddy(self, folder: Path | None = None) -> aiohttp.ClientSession:
        """Start pebble as the CA, and Caddy with the printed file; return a customer."""
        program, (cert, key) = find("caddy", folder), self._certificate()
        acme, roots = await self._pebble(cert, key)
        options = ("--admin-port", str(self.admin_port), "--acme-url", acme, "--acme-ca", cert)
        file = self.directory / "Caddyfile"
        text = await self._printed("caddy", *options)
        file.write_text(text.replace("{\n", "{\n\tadmin off\n\tdefault_bind 127.0.0.1\n", 1))
        adapt = [program, "adapt", "--config", str(file)]
        adapted = json.loads(await asyncio.to_thread(subprocess.check_output, adapt))
        for policy in adapted["apps"]["tls"]["automation"]["policies"]:
            assert [each.get("ca") for each in policy["issuers"]] == [acme]  # no public CA
        caddy = self._member("caddy")
        storage = str(caddy.directory / str(self.https_port))  # each start has another CA
        caddy.variables = dict.fromkeys(("XDG_DATA_HOME", "XDG_CONFIG_HOME"), storage)
        caddy.start([program, "run", "--config", str(file)])
        return await self._customer(roots)

    async def _pebble(self, cert: str, key: str) -> tuple[str, str]:
        """Start an ACME server that takes each order; return its directory, and its root."""
        acme, management = (f"127.0.0.1:{free_port()}" for _ in range(2))
        places = {"listenAddress": acme, "managementListenAddress": management}
        file = self.directory / "pebble.json"
        file.write_text(json.dumps({"pebble": {**places, "certificate": cert, "privateKey": key}}))
        pebble = self._member("pebble")
        pebble.variables = {
            "PEBBLE_VA_ALWAYS_VALID": "1",
            "PEBBLE_VA_NOSLEEP": "1",
            "PEBBLE_WFE_NONCEREJECT": "0",
        }
        pebble.start([find("pebble"), "-config", str(file)])

        tls = _trusting(Path(cert).read_text())  # noqa: ASYNC240

        async def root() -> str:
            url = f"https://{management}/roots/0"
            async with aiohttp.ClientSession() as client, client.get(url, ssl=tls) as response:
                return await response.text()

        return f"https://{acme}/dir", await until("pebble runs", root)


def _trusting(roots: str) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(cadata=roots)
    return context


async def works(client: aiohttp.ClientSession, url: str, host: str = "") -> bool:
    async with client.get(url, headers={"Host": host} if host else {}) as response:
        assert response.status == 200, await response.text()
        return True


@asynccontextmanager
async def online(operator: Member, host: Member, directory: Path) -> AsyncIterator[Site]:
    """Run a site whose edge serves, without a front proxy yet."""
    async with AsyncExitStack() as parts:
        made = Site(operator, host, directory, parts)
        await made.start()
        yield made
