"""Servers for the agent's tests: state, view stream and catalog reads of a real server over HTTP.

On request a server hangs, refuses requests, breaks connections, lags behind, or loses its leader.
"""

import asyncio
import enum
import itertools
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

from aiohttp import web

from raftreg.config import AgentSettings
from raftreg.core import commands
from raftreg.core.catalog.digest import node_digest
from raftreg.core.catalog.table import Catalog
from raftreg.core.commands import Command, Deregister, NodeSync
from raftreg.core.results import Refused
from raftreg.errors import RaftregError
from raftreg.http.error_responses import response_for, text_response
from raftreg.http.middleware import Handler
from raftreg.http.params import ReadOptions
from raftreg.http.reads.discovery import ReadHead, discovery_routes
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.watch import WatchHub
from raftreg.listening import AppRunner
from raftreg.runtime.clock import Clock, SystemClock
from raftreg.schema import json
from raftreg.schema.view_frames import frame
from raftreg.server.machine import RegistryMachine
from raftreg.server.view import ViewFeed
from raftreg_agent.app import AgentApp
from tests.support.views import whole_content

BEAT_S = 0.05
_FEED = ("view-feed", "")
#: Two incarnations never draw the same ids.
_seeds = itertools.count(1)


class Mood(enum.Enum):
    """Behaviour of a server towards requests."""

    KIND = "kind"
    HANGING = "hanging"  #: takes requests and never answers
    LEADERLESS = "leaderless"  #: refuses with `No cluster leader`
    FORGETFUL = "forgetful"  #: applies writes, and breaks the connection instead of answering


class History:
    """State that all servers of a test share, as if replication took no time."""

    def __init__(self) -> None:
        self.machine = RegistryMachine()
        self.hub = WatchHub()
        self.epoch = "e1"
        self.feed = ViewFeed(self.machine, epoch=lambda: self.epoch)
        self.feed.on_change(lambda: self.hub.publish((_FEED,)))
        self.machine.on_change(lambda topics, deltas, index: self.hub.publish(topics))
        self.applied: dict[str, object] = {}
        self.syncs: list[NodeSync] = []
        self.renewed: list[str] = []
        self.puts: list[str] = []

    @property
    def catalog(self) -> Catalog:
        """The present catalog."""
        return self.machine.state.catalog

    def apply(self, command: Command, request_id: str = "") -> object:
        """Apply a command once, also if it is sent again with the same request id."""
        name = request_id.rpartition("/")[0]
        if name and name in self.applied:
            return self.applied[name]
        result = self.machine.apply(commands.encode(command), 0).result
        self.machine.entry_applied(0)
        if name:
            self.applied[name] = result
        return result


class Server:
    """A server; it is also a `CatalogSource`."""

    def __init__(self, history: History) -> None:
        self.history = history
        self.mood = Mood.KIND
        self.last_contact_ms: int | None = 0
        self.silent = False
        self.port = 0
        self.views = 0
        self.requests: list[str] = []
        self.datacenter = "dc1"
        self.hub = history.hub
        self.rendered = RenderedCache()
        self._runner: AppRunner | None = None

    @property
    def address(self) -> str:
        """Listen address, as "host:port"."""
        return f"127.0.0.1:{self.port}"

    # -- a CatalogSource -------------------------------------------------------------------------

    async def ready(self, options: ReadOptions) -> None:
        """Return at once."""
        del options

    def catalog(self) -> Catalog:
        """Return the present catalog."""
        return self.history.catalog

    def head(self, options: ReadOptions) -> ReadHead:
        """Return the headers of a leader, or of a follower without one."""
        del options
        known = self.last_contact_ms is not None
        return ReadHead(known_leader=known, last_contact_ms=self.last_contact_ms or 0)

    def now(self) -> float:
        """Return monotonic seconds."""
        return SystemClock().monotonic()

    def jitter(self) -> float:
        """Return 0."""
        return 0.0

    # -- life ------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Listen; after a stop at the same port."""
        app = web.Application(middlewares=[self._treat])
        app.add_routes(discovery_routes(self))
        app.router.add_put("/v1/internal/node-sync", self._node_sync)
        app.router.add_put("/v1/internal/renew", self._renew)
        app.router.add_get("/v1/internal/view", self._view)
        app.router.add_get("/v1/internal/identity", self._identity)
        app.router.add_put("/v1/catalog/deregister", self._deregister)
        app.router.add_put("/v1/agent/force-leave/{node}", self._force_leave)
        app.router.add_put("/v1/kv/{key:.*}", self._put)
        app.router.add_get("/v1/kv/{key:.*}", self._get)
        self._runner = AppRunner(app, handler_cancellation=True, shutdown_timeout=0.01)
        await self._runner.setup()
        listener = socket.create_server(("127.0.0.1", self.port))
        await web.SockSite(self._runner, listener).start()
        self.port = int(listener.getsockname()[1])

    async def stop(self) -> None:
        """Close all connections."""
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    @web.middleware
    async def _treat(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        self.requests.append(f"{request.method} {request.path_qs}")
        if self.mood is Mood.HANGING:
            await asyncio.Event().wait()
        if self.mood is Mood.LEADERLESS and "view" not in request.path:
            return text_response("No cluster leader", 500)
        try:
            response = await handler(request)
        except RaftregError as error:
            return response_for(error)
        if self.mood is Mood.FORGETFUL and request.method == "PUT":
            assert request.transport is not None
            request.transport.abort()
        return response

    # -- handlers --------------------------------------------------------------------------------

    async def _write(self, request: web.Request, command: Command) -> web.Response:
        result = self.history.apply(command, request.headers.get("X-Raftreg-Request-Id", ""))
        if isinstance(result, Refused):
            return text_response(result.message, result.http_status)
        return web.Response(body=json.dumps(result))

    async def _node_sync(self, request: web.Request) -> web.Response:
        assert request.content_type == "application/msgpack"
        command = commands.decode(await request.read())
        assert isinstance(command, NodeSync)
        self.history.syncs.append(command)
        return await self._write(request, command)

    async def _renew(self, request: web.Request) -> web.Response:
        words = {}
        for claim in json.loads(await request.read())["nodes"]:
            name = claim["name"]
            self.history.renewed.append(name)
            node = self.history.catalog.nodes.get(name)
            if node is None:
                words[name] = "unknown"
            else:
                catalog = self.history.catalog
                own = node_digest(node, catalog.services_of(name), catalog.checks_of(name))
                words[name] = "ok" if own == claim["digest"] else "sync"
        return web.Response(body=json.dumps({"nodes": words, "sessions": {}, "index": 1}))

    async def _deregister(self, request: web.Request) -> web.Response:
        body = json.loads(await request.read())
        return await self._write(request, Deregister(node=body["Node"]))

    async def _force_leave(self, request: web.Request) -> web.Response:
        return await self._write(request, Deregister(node=request.match_info["node"]))

    async def _put(self, request: web.Request) -> web.Response:
        name = request.headers["X-Raftreg-Request-Id"].rpartition("/")[0]
        if name not in self.history.applied:
            self.history.applied[name] = True
            self.history.puts.append(f"{request.raw_path} {(await request.read()).decode()}")
        return web.Response(body=b"true", headers={"X-Odd": "kept"})

    async def _get(self, request: web.Request) -> web.Response:
        if "index" in request.query:
            await self.history.hub.wait([("kv", request.match_info["key"])], 60.0)
        known = "false" if self.last_contact_ms is None else "true"
        return web.Response(
            status=404,
            headers={
                "X-Consul-KnownLeader": known,
                "X-Consul-LastContact": str(self.last_contact_ms or 0),
                "X-Consul-Index": "7",
            },
        )

    async def _identity(self, _: web.Request) -> web.Response:
        known, age_s = self.last_contact_ms is not None, (self.last_contact_ms or 0) / 1000
        return web.json_response({"id": str(self.port), "knows_leader": known, "age_s": age_s})

    async def _view(self, request: web.Request) -> web.StreamResponse:
        self.views += 1
        response = web.StreamResponse()
        await response.prepare(request)
        feed, state = self.history.feed, self.history.machine.state
        index = feed.resumes_at(
            int(request.query.get("index", "0")),
            request.query.get("epoch", ""),
            int(request.query.get("acl", "0")),
        )
        if index is None:
            index, frames = feed.index, whole_content(state, feed.epoch())
        else:
            head = {"kind": "resume", "index": index, "epoch": feed.epoch()}
            frames = [frame(head)]
        while True:
            for data in frames:
                await response.write(data)
            if not self.silent:
                beat = {"kind": "beat", "index": index, "last_contact_ms": self.last_contact_ms}
                await response.write(frame(beat))
            await self.hub.wait((_FEED,), BEAT_S)
            if index < feed.floor:
                return response
            index, frames = max(index, feed.newest), [data for _, data in feed.after(index)]


@asynccontextmanager
async def servers(count: int = 1) -> AsyncIterator[tuple[Server, ...]]:
    """Run servers with one state."""
    history = History()
    mesh = tuple(Server(history) for _ in range(count))
    for server in mesh:
        await server.start()
    try:
        yield mesh
    finally:
        for server in mesh:
            await server.stop()


def settings_for(*mesh: Server, **fields: object) -> AgentSettings:
    """Return settings for an agent of these servers, with free ports and short intervals."""
    given: dict[str, object] = {
        "node": "n1",
        "http_port": 0,
        "dns_port": -1,
        "join": tuple(server.address for server in mesh),
        "renew_s": 0.1,
        "lease_ttl_s": 1.0,
    }
    return AgentSettings(**{**given, **fields})  # type: ignore[arg-type]


@asynccontextmanager
async def running(
    settings: AgentSettings, *, clock: Clock | None = None, leave: bool = False
) -> AsyncIterator[AgentApp]:
    """Run an agent during the block."""
    async with asyncio.TaskGroup() as tasks:
        app = AgentApp(settings, clock or SystemClock(), Random(next(_seeds)))
        try:
            await app.start(tasks)
            yield app
        finally:
            await app.stop(leave=leave)
