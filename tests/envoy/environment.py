"""A registry with an agent, services that tests control, and their sidecars."""

import asyncio
import socket
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import Any

import aiohttp
import msgspec
from aiohttp import web

from raftreg.dataplane.sidecar import app as dataplane
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.listening import AppRunner
from raftreg.runtime.clock import SystemClock
from raftreg_agent.app import AgentApp
from raftreg_cli.envoy.bootstrap import Identity, arguments, bootstrap
from raftreg_cli.envoy.sidecar import written
from tests.agent.registry import Registry, agent_of, registry
from tests.agent.servers_rig import running
from tests.support.ports import free_port
from tests.support.waiting import eventually

ENVOY = Path(sys.executable).with_name("envoy")
PATIENCE_S = 20.0


class Answer(msgspec.Struct, frozen=True):
    """Response to a call.

    Attributes:
        by: Name of the instance that responded; "" for none.
        reason: Reason of a response by a proxy.
    """

    status: int
    by: str = ""
    reason: str = ""
    body: str = ""
    headers: Mapping[str, str] = {}


class Instance:
    """An instance of a service. It responds with its name and the request's path.

    Attributes:
        status: HTTP status of responses.
        open: Responses wait while it is clear.
        asked: All requests.
        busy_max: Largest number of concurrent requests.
    """

    def __init__(self, name: str, port: int = 0) -> None:
        self.name = name
        self.port = port
        self.status = 200
        self.open = asyncio.Event()
        self.open.set()
        self.asked: list[web.Request] = []
        self.busy = self.busy_max = 0

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Respond to a request; a WebSocket echoes its messages."""
        self.asked.append(request)
        if request.headers.get("upgrade") == "websocket":
            echo = web.WebSocketResponse()
            await echo.prepare(request)
            async for message in echo:
                await echo.send_str(f"{self.name}: {message.data}")
            return echo
        self.busy += 1
        self.busy_max = max(self.busy, self.busy_max)
        try:
            await self.open.wait()
        finally:
            self.busy -= 1
        status = int(request.headers.get("x-want-status", self.status))
        return web.Response(text=request.path_qs, status=status, headers={"x-by": self.name})


class Environment:
    """A registry with an agent, and everything that a test starts.

    Args:
        server: The registry.
        agent: The agent of this host.
        http: Client for the agent and for sidecars.
        parts: Stops everything at the end.
    """

    def __init__(
        self, server: Registry, agent: AgentApp, http: aiohttp.ClientSession, parts: AsyncExitStack
    ) -> None:
        self.registry = server
        self.agent = agent
        self.http = http
        self.parts = parts

    async def ask(self, method: str, path: str, body: Any = None) -> Any:
        """Send a request to the agent; check for status 200 and return the JSON."""
        url = f"http://{self.agent.http_address}{path}"
        async with self.http.request(method, url, json=body) as answer:
            text = await answer.text()
            assert answer.status == 200, f"{method} {path}: {answer.status} {text}"
        return msgspec.json.decode(text) if text else None

    async def configure(self, kind: str, name: str, **body: Any) -> None:
        """Write a configuration entry, and wait until the agent has it."""
        await self.ask("PUT", "/v1/config", {"Kind": kind, "Name": name, **body})
        written = (await self.ask("GET", f"/v1/config/{kind}/{name}"))["ModifyIndex"]

        async def known() -> bool:
            entry = self.agent.view.config.get((kind, name))
            return entry is not None and entry.modify_index >= written

        await eventually(known)

    async def instance(self, service: str, name: str = "", **body: Any) -> Instance:
        """Start an instance and register it.

        Args:
            service: Name of the service.
            name: Name of the instance; "" for that of the service.
            body: Further fields of the registration.
        """
        made = await self.serving(Instance(name or service))
        await self.register(service, made, **body)
        return made

    async def serving(self, instance: Instance) -> Instance:
        """Start the HTTP server of an instance."""
        app = web.Application()
        app.router.add_route("*", "/{path:.*}", instance.handle)
        runner = AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await runner.setup()
        self.parts.push_async_callback(runner.cleanup)
        listener = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(runner, listener).start()
        instance.port = listener.getsockname()[1]
        return instance

    async def register(self, service: str, instance: Instance, **body: Any) -> None:
        """Register an instance, or change its registration; wait until the agent's view has it."""
        given = {"Name": service, "ID": instance.name, "Port": instance.port, **body}
        await self.ask("PUT", "/v1/agent/service/register", {"Address": "127.0.0.1", **given})
        view = self.agent.view
        await eventually(lambda: given["ID"] in {row.id for row in view.catalog.all_services()})


class Sidecar:
    """The sidecar of a service, for calls to upstreams.

    Args:
        environment: Its environment.
        service: Name of the service, which is registered with its sidecar.

    Attributes:
        ports: Listen ports by upstream.
        checks: Its checks; empty for the default ones, which may pass only after ten seconds.
    """

    def __init__(self, environment: Environment, service: str) -> None:
        self.environment = environment
        self.service = service
        self.behind = Instance(service)
        self.port = free_port()
        self.ports: dict[str, int] = {}
        self.checks: list[dict[str, str]] = []

    async def start(self) -> None:
        """Register service and sidecar; start the sidecar, and the service unless it has a port."""
        if not self.behind.port:
            await self.environment.serving(self.behind)
        await self.register()
        await self._run()

    async def _run(self) -> None:
        """Start the sidecar. The environment stops it."""
        raise NotImplementedError

    async def register(self) -> None:
        """Register service and sidecar."""
        upstreams = [
            {"DestinationName": name, "LocalBindPort": port} for name, port in self.ports.items()
        ]
        sidecar = {"Port": self.port, "Proxy": {"Upstreams": upstreams}, "Checks": self.checks}
        connect = {"SidecarService": sidecar}
        await self.environment.register(self.service, self.behind, Connect=connect)

    async def reach(self, upstream: str) -> int:
        """Wait until the listener of an upstream is open; return its port."""
        if upstream not in self.ports:
            self.ports[upstream] = free_port()
            await self.register()
        await connected(self.ports[upstream])
        return self.ports[upstream]

    async def call(
        self, upstream: str, path: str = "/", method: str = "GET", **headers: str
    ) -> Answer:
        """Call an upstream."""
        url = f"http://127.0.0.1:{await self.reach(upstream)}{path}"
        sent = {name.replace("_", "-"): value for name, value in headers.items()}
        async with self.environment.http.request(method, url, headers=sent) as answer:
            return Answer(
                status=answer.status,
                by=answer.headers.get("x-by", ""),
                reason=answer.headers.get("x-raftreg-reason", ""),
                body=await answer.text(),
                headers=answer.headers,
            )

    @asynccontextmanager
    async def calling(self, upstream: str) -> AsyncIterator[list[int]]:
        """Call an upstream continuously, with a method that is not retried; yield the statuses."""
        statuses = [(await self.call(upstream, method="POST")).status]
        stopped = False

        async def call() -> None:
            while not stopped:
                statuses.append((await self.call(upstream, method="POST")).status)
                await asyncio.sleep(0.005)  # the sidecars need the processor, too

        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(call())
            try:
                yield statuses
            finally:
                stopped = True


class EnvoySidecar(Sidecar):
    """An Envoy process."""

    async def _run(self) -> None:
        identity = Identity(service=self.service, proxy_id=f"{self.service}-sidecar-proxy")
        agent = ("127.0.0.1", self.environment.agent.http_port)
        body = bootstrap(identity, agent, ("127.0.0.1", free_port()))
        given = ("--concurrency", "1", "-l", "error")
        file = self.environment.parts.enter_context(written(body))
        process = await asyncio.create_subprocess_exec(ENVOY, *arguments(file, given, drain_s=1.0))

        async def stop() -> None:
            process.terminate()
            await process.wait()

        self.environment.parts.push_async_callback(stop)


class OwnSidecar(Sidecar):
    """raftreg's sidecar, as `raftreg proxy` runs it."""

    async def _run(self) -> None:
        settings = SidecarSettings(
            service=self.service,
            http_addr=self.environment.agent.http_address,
            proxy_port=-1,
            drain_s=0.1,
        )
        sidecar = dataplane.Sidecar(settings, SystemClock(), Random(1))
        tasks = await self.environment.parts.enter_async_context(asyncio.TaskGroup())
        tasks.create_task(sidecar.run(lambda: None))
        self.environment.parts.callback(sidecar.stop)


SIDECARS: dict[str, type[Sidecar]] = {"envoy": EnvoySidecar, "own": OwnSidecar}


async def connected(port: int) -> None:
    """Wait until a port accepts connections."""

    async def listening() -> bool:
        try:
            _, writer = await asyncio.open_connection("127.0.0.1", port)
        except OSError:
            return False
        writer.close()
        return True

    await eventually(listening)


@asynccontextmanager
async def environment() -> AsyncIterator[Environment]:
    """Run a registry with an agent."""
    async with (
        registry() as found,
        running(agent_of(found)) as agent,
        aiohttp.ClientSession() as http,
        AsyncExitStack() as parts,
    ):
        yield Environment(found, agent, http, parts)
