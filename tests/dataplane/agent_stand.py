"""Fake agent for tests of sidecars and clients: serves proxy configurations on a real socket."""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from typing import Any, Self

import msgspec
from aiohttp import web

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.listening import AppRunner
from raftreg.mesh.proxy_config import (
    ConfigRequest,
    Endpoint,
    InboundBody,
    ProxyConfig,
    UpstreamBody,
    read_request,
)
from raftreg.model import ConfigEntry
from tests.support.waiting import until


def target_id(service: str) -> str:
    """Return the id of the only target of a service without configuration entries."""
    return f"{service}.default.default.dc1"


def chain(service: str, protocol: str = "http") -> dict[str, Any]:
    """Return the compiled chain of a service whose only setting is its protocol."""
    defaults = ConfigEntry(kind="service-defaults", name=service, body={"Protocol": protocol})
    table = ConfigTable([defaults])
    found = compile_chain(table, service, datacenter="dc1", trust_domain="t.consul")
    body: dict[str, Any] = msgspec.to_builtins(found)
    return body


def document(
    revision: str,
    endpoints: Mapping[str, Iterable[Endpoint]] | None = None,
    *,
    protocol: str = "http",
    ports: Mapping[str, int] | None = None,
    inbound: InboundBody | None = None,
) -> ProxyConfig:
    """Create a configuration with an upstream for each service that has endpoints."""
    found = endpoints or {}
    return ProxyConfig(
        revision=revision,
        service="web",
        datacenter="dc1",
        trust_domain="t.consul",
        upstreams={
            name: UpstreamBody(
                chain=chain(name, protocol), protocol=protocol, port=(ports or {}).get(name, 0)
            )
            for name in found
        },
        endpoints={target_id(name): tuple(each) for name, each in found.items()},
        inbound=inbound,
    )


class AgentStand:
    """Serves one configuration to all clients, and adds each upstream that a client requests.

    Attributes:
        requests: All requests, in order.
        unknown: Names for which a request gets status 400.
        token: Requests with another token get status 403; None: the token does not matter.
        port: Listen port; it stays the same after `stop` and `start`.
    """

    def __init__(self) -> None:
        self.requests: list[ConfigRequest] = []
        self.unknown: set[str] = set()
        self.token: str | None = None
        self.port = 0
        #: Refuse blocking queries, as an agent does that is stopping.
        self.ends = False
        self._document: ProxyConfig | bytes = document("r1")
        self._news = asyncio.Condition()
        self._runner: AppRunner | None = None

    @property
    def address(self) -> str:
        """Address as "host:port"."""
        return f"127.0.0.1:{self.port}"

    async def give(self, config: ProxyConfig | bytes) -> None:
        """Change the configuration; bytes are sent as they are."""
        async with self._news:
            self._document = config
            self._news.notify_all()

    async def asked(self, **fields: object) -> ConfigRequest:
        """Wait until the last request has these fields."""

        async def found() -> ConfigRequest | None:
            last = self.requests[-1] if self.requests else None
            same = last and all(getattr(last, name) == value for name, value in fields.items())
            return last if same else None

        return await until(f"a request with {fields}", found, poll_s=0.005)

    async def start(self) -> Self:
        """Start to listen."""
        app = web.Application()
        app.router.add_post("/v1/agent/mesh/config", self._config)
        self.add_routes(app)
        self._runner = AppRunner(app, handler_cancellation=True, shutdown_timeout=0.01)
        await self._runner.setup()
        await web.TCPSite(self._runner, "127.0.0.1", self.port, reuse_address=True).start()
        self.port = int(self._runner.addresses[0][1])
        return self

    def add_routes(self, app: web.Application) -> None:
        """Add further routes; for subclasses."""

    async def stop(self) -> None:
        """Stop, and break all connections."""
        if self._runner is not None:
            await self._runner.cleanup()
            self._runner = None

    async def _config(self, request: web.Request) -> web.Response:
        if self.token not in (None, request.headers.get("X-Consul-Token")):
            return web.Response(status=403, text="ACL not found")
        asked = read_request.decode(await request.read())
        self.requests.append(asked)
        if strange := self.unknown & {each.name for each in asked.upstreams}:
            return web.Response(status=400, text=f"Invalid service name: {strange}")
        async with self._news:
            while True:
                body = self._body(asked)
                revision = msgspec.json.decode(body).get("Revision")
                known = revision is not None and revision in (asked.revision, asked.refused)
                if not known or "wait" not in request.query:
                    return web.Response(body=body, content_type="application/json")
                if self.ends:
                    return web.Response(status=503, text="the agent is stopping")
                await self._news.wait()

    def _body(self, asked: ConfigRequest) -> bytes:
        if isinstance(self._document, bytes):
            return self._document
        new = [each for each in asked.upstreams if each.name not in self._document.upstreams]
        config = msgspec.structs.replace(
            self._document,
            revision="+".join([self._document.revision, *(each.name for each in new)]),
            upstreams={
                **self._document.upstreams,
                **{each.name: UpstreamBody(chain=chain(each.name)) for each in new},
            },
        )
        return msgspec.json.encode(config)


@asynccontextmanager
async def agent_stand() -> AsyncIterator[AgentStand]:
    """Run a fake agent."""
    stand = await AgentStand().start()
    try:
        yield stand
    finally:
        await stand.stop()
