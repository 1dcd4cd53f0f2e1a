"""Sidecars as real processes, for small services in the test process."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
from aiohttp import web

from raftreg.listening import AppRunner
from tests.e2e.api import Api
from tests.e2e.cluster import HTTP_PORT, Member, raftreg
from tests.support.waiting import until

PROXY_PORT, ADMIN_PORT, UPSTREAM_PORT, SERVICE_PORT = 18_000, 19_000, 9191, 8080
WORKERS = 4
_REST_S = 0.01


class Hosts:
    """Services with their sidecars.

    Args:
        api: Sends requests to agents.
        session: Sends calls through sidecars.
        directory: Directory for the sidecars' files.
        parts: Stops services and sidecars.

    Attributes:
        sidecars: Sidecars by name.
        before: Functions that services await before they respond, by the sidecar's name.
    """

    def __init__(
        self, api: Api, session: aiohttp.ClientSession, directory: Path, parts: AsyncExitStack
    ) -> None:
        self._api = api
        self._session = session
        self._directory = directory
        self._parts = parts
        self.sidecars: dict[str, Member] = {}
        self.before: dict[str, Callable[[], Awaitable[object]]] = {}
        self._services: dict[str, AppRunner] = {}

    async def service(
        self,
        agent: Member,
        name: str,
        *,
        address: str = "",
        calls: str = "",
        brings: bool = False,
        version: str = "",
    ) -> str:
        """Start a service with its sidecar; return the sidecar's name.

        Args:
            agent: Agent of its host.
            name: Name of the service.
            address: Loopback address; "": that of the agent.
            calls: Service that it calls; "": none.
            brings: Register the service with a `SidecarService`, which the sidecar then uses.
            version: Version in its metadata; "": none.
        """
        which = ("--service-id", f"{name}-{address}") if address else ()
        address = address or agent.address
        id_ = f"{name}-{address}"
        await self.serve(id_, address)
        self._parts.push_async_callback(self.serve_no_more, id_)
        body: dict[str, Any] = {"Name": name, "ID": id_, "Address": address, "Port": SERVICE_PORT}
        if version:
            body["Meta"] = {"version": version}
        if brings:
            upstream = {
                "DestinationName": calls,
                "LocalBindAddress": address,
                "LocalBindPort": UPSTREAM_PORT,
            }
            proxy = {"LocalServiceAddress": address, "Upstreams": [upstream]}
            body["Connect"] = {"SidecarService": {"Proxy": proxy}}
        await self._api.put(agent, "/v1/agent/service/register", body)
        upstreams = ("--upstream", f"{calls}:{UPSTREAM_PORT}") if calls and not brings else ()
        return await self._add_sidecar(agent, id_, address, "--service", name, *which, *upstreams)

    async def program(self, agent: Member, name: str, *command: str, calls: str) -> str:
        """Start a program with a sidecar on the agent's address; return the sidecar's name."""
        return await self._add_sidecar(
            *(agent, name, agent.address, "--service", name, "--local-port", str(SERVICE_PORT)),
            *("--upstream", f"{calls}:{UPSTREAM_PORT}", "--", *command),
        )

    async def _add_sidecar(self, agent: Member, id_: str, address: str, *flags: str) -> str:
        sidecar = self.sidecars[id_] = Member(id_, "sidecar", address, self._directory / id_)
        sidecar.flags = [
            *("--http-addr", f"{agent.address}:{HTTP_PORT}", "--drain-s", "20"),
            *("--client", address, "--local-address", address, *flags),
        ]
        self._parts.callback(sidecar.kill)
        await self.start(id_)
        return id_

    async def serve(self, name: str, address: str) -> None:
        """Start the HTTP server of a service."""

        async def answer(request: web.Request) -> web.Response:
            await request.read()
            if name in self.before:
                await self.before[name]()
            source = request.headers.get("X-Raftreg-Source", "")
            return web.Response(text=name, headers={"X-From": source})

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", answer)
        runner = self._services[name] = AppRunner(app, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, address, SERVICE_PORT, reuse_address=True).start()

    async def serve_no_more(self, name: str) -> None:
        """Stop the HTTP server of a service; its sidecar keeps running."""
        await self._services[name].cleanup()

    async def start(self, name: str) -> None:
        """Start a sidecar, and wait until it is ready."""
        sidecar = self.sidecars[name]
        sidecar.start(raftreg("proxy"))

        async def ready() -> bool:
            return (await self.admin(name, "ready"))[0] == 200

        await until(f"the sidecar of {name} is ready", ready)

    async def admin(self, name: str, path: str, method: str = "GET") -> tuple[int, str]:
        """Send a request to a sidecar's admin port; return status and body."""
        url = f"http://{self.sidecars[name].address}:{ADMIN_PORT}/{path}"
        return await self._get(url, method)

    async def call(self, name: str, method: str = "GET") -> tuple[int, str]:
        """Call the upstream of a service; return the status and the name of the responder."""
        return await self._get(f"http://{self.sidecars[name].address}:{UPSTREAM_PORT}/", method)

    async def answers(self, name: str, status: int) -> None:
        """Wait until calls of a service get this status."""

        async def found() -> bool:
            return (await self.call(name))[0] == status

        await until(f"calls of {name} get {status}", found, poll_s=0.01)

    async def _get(self, url: str, method: str = "GET") -> tuple[int, str]:
        limit = aiohttp.ClientTimeout(total=20)
        try:
            async with self._session.request(method, url, timeout=limit) as answer:
                return answer.status, await answer.text()
        except aiohttp.ClientError as error:
            raise ConnectionError(f"{url}: {error!r}") from error

    @asynccontextmanager
    async def calling(self, name: str) -> AsyncIterator[Calls]:
        """Let a service call its upstream continuously while a block runs."""
        url = f"http://{self.sidecars[name].address}:{UPSTREAM_PORT}/"
        calls = Calls(self._session, url)
        async with asyncio.TaskGroup() as tasks:
            workers = [tasks.create_task(calls.run(at)) for at in range(WORKERS)]
            try:
                yield calls
            finally:
                calls.stopped = True
                await asyncio.wait(workers)


class Calls:
    """Continuous calls, half of them POST requests, which must not be retried.

    Attributes:
        answered: Number of successful calls by instance.
        failed: Descriptions of failed calls.
        stopped: True: start no further call.
    """

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self._session = session
        self._url = url
        self.answered: dict[str, int] = {}
        self.failed: list[str] = []
        self.stopped = False

    async def run(self, at: int) -> None:
        """Send one call after the other; workers with odd numbers send POST requests."""
        method = "POST" if at % 2 else "GET"
        while not self.stopped:
            try:
                async with self._session.request(method, self._url, data=b"x" * 100) as answer:
                    text = await answer.text()
                if answer.status == 200:
                    self.answered[text] = self.answered.get(text, 0) + 1
                else:
                    self.failed.append(f"{method}: {answer.status} {text}")
            except aiohttp.ClientError as error:
                self.failed.append(f"{method}: {error!r}")
            await asyncio.sleep(_REST_S)  # leaves processor time to the sidecars

    async def more(self, count: int = 100) -> None:
        """Wait for this number of further successful calls."""
        wanted = sum(self.answered.values()) + count

        async def reached() -> bool:
            return sum(self.answered.values()) >= wanted

        await until(
            f"{count} more successful calls; failed: {self.failed[:3]}", reached, poll_s=0.01
        )


@asynccontextmanager
async def sidecars(api: Api, directory: Path) -> AsyncIterator[Hosts]:
    """Give a `Hosts` while a block runs; stop its services and sidecars afterwards."""
    async with AsyncExitStack() as parts:
        session = await parts.enter_async_context(aiohttp.ClientSession())
        yield Hosts(api, session, directory, parts)
