"""HTTP proxy on real sockets, between clients and instances whose behaviour a test defines."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from random import Random
from typing import Any

from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import protocol_handler
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.downstream import DownstreamConnection
from raftreg.dataplane.http.limits import Limits
from raftreg.dataplane.http.proxy import HttpProxy
from raftreg.dataplane.listener import Listener
from raftreg.dataplane.observe import Observer
from raftreg.dataplane.sockets import bound
from raftreg.mesh.events import Event
from raftreg.mesh.proxy_config import (
    Endpoint,
    InboundBody,
    ProxyConfig,
    SettingsBody,
    UpstreamBody,
)
from raftreg.model import ConfigEntry
from raftreg.runtime.clock import SystemClock
from tests.support.streams import stream_server
from tests.support.waiting import eventually

Talk = Callable[["Peer"], Awaitable[None]]
#: Time limit of a test, for one that hangs.
PATIENCE_S = 20.0


class Peer:
    """Connection for use by a test."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader = reader
        self.writer = writer

    def send(self, data: bytes) -> None:
        """Write bytes."""
        self.writer.write(data)

    async def head(self) -> bytes:
        """Read a head, its empty line included."""
        return await self.reader.readuntil(b"\r\n\r\n")

    async def take(self, size: int) -> bytes:
        """Read a number of bytes."""
        return await self.reader.readexactly(size)

    async def answer(self) -> tuple[bytes, bytes]:
        """Read a message that has a length or is chunked; return its head and body."""
        head = await self.head()
        if field(head, "transfer-encoding") != "chunked":
            return head, await self.take(length_of(head))
        return head, b"".join([piece async for piece in self.chunks()])

    async def chunks(self) -> AsyncIterator[bytes]:
        """Yield the contents of chunks; trailers, if any, are the last piece."""
        while size := int(await self.reader.readuntil(b"\r\n"), 16):
            yield (await self.take(size + 2))[:-2]
        trailers = b""
        while (line := await self.reader.readuntil(b"\r\n")) != b"\r\n":
            trailers += line
        if trailers:
            yield trailers

    async def rest(self) -> bytes:
        """Read until the connection ends; b"(reset)" if it was reset."""
        try:
            return await self.reader.read()
        except ConnectionError:
            return b"(reset)"

    def close(self) -> None:
        """Close the connection."""
        self.writer.close()

    def reset(self) -> None:
        """Abort the connection."""
        self.writer.transport.abort()


def length_of(head: bytes) -> int:
    """Return the Content-Length of a head; 0 without one."""
    for line in head.lower().split(b"\r\n"):
        if line.startswith(b"content-length:"):
            return int(line.partition(b":")[2])
    return 0


def status_of(head: bytes) -> int:
    """Return the status of a response head."""
    return int(head[9:12])


def field(head: bytes, name: str) -> str | None:
    """Return the value of a field; None without one."""
    for line in head.split(b"\r\n")[1:]:
        found, _, value = line.partition(b":")
        if found.lower() == name.encode():
            return value.strip().decode()
    return None


async def echo(peer: Peer) -> None:
    """Behave as an instance that answers each request with the request itself."""
    while True:
        head, body = await peer.answer()
        peer.send(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % (len(head) + len(body)))
        peer.send(head + body)


class Instance:
    """An instance; `talk` defines the behaviour of each connection."""

    def __init__(self, talk: Talk) -> None:
        self.talk = talk
        self.connections = 0
        self.port = 0
        self._listening = AsyncExitStack()

    async def start(self) -> Instance:
        """Start to listen."""
        self.port = await self._listening.enter_async_context(stream_server(self._serve))
        return self

    async def stop(self) -> None:
        """Close everything."""
        await self._listening.aclose()

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        try:
            await self.talk(Peer(reader, writer))
        except asyncio.IncompleteReadError, ConnectionError, RuntimeError:
            pass  # RuntimeError: uvloop's word for writing to a connection that is gone
        finally:
            writer.close()


def config(
    endpoints: Mapping[str, tuple[Endpoint, ...]],
    *,
    revision: str = "1",
    settings: Mapping[str, Mapping[str, Any]] | None = None,
    entries: tuple[ConfigEntry, ...] = (),
    inbound: InboundBody | None = None,
) -> ProxyConfig:
    """Create a configuration for calls to services over HTTP.

    Args:
        endpoints: Instances by service; `v2.api` has those of a subset.
        revision: Revision of the configuration.
        settings: `Raftreg` settings by service.
        entries: Further configuration entries.
        inbound: Settings for inbound calls.
    """
    names = {name.rpartition(".")[2] for name in endpoints}
    table = ConfigTable([
        *(ConfigEntry(kind="service-defaults", name=each, body={"Protocol": "http"})
          for each in names),
        *entries,
    ])  # fmt: skip
    chains = {
        name: compile_chain(table, name, datacenter="dc1", trust_domain="t.consul")
        for name in names
    }
    return ProxyConfig(
        revision=revision,
        service="web",
        datacenter="dc1",
        upstreams={name: UpstreamBody(chain=chain) for name, chain in chains.items()},
        settings={name: SettingsBody(blocks=(each,)) for name, each in (settings or {}).items()},
        endpoints={
            id_: endpoints.get(
                f"{target.get('ServiceSubset', '')}.{target['Service']}".lstrip("."), ()
            )
            for chain in chains.values()
            for id_, target in chain["Targets"].items()
        },
        inbound=inbound,
    )


class Rig:
    """A proxy with one upstream, "api"."""

    def __init__(
        self, proxy: HttpProxy, engine: MeshEngine, told: list[Event], tasks: asyncio.TaskGroup
    ) -> None:
        self._tasks = tasks
        self._listeners: list[Listener] = []
        self.proxy = proxy
        self.engine = engine
        self.told = told
        self.port = 0
        self.options: dict[str, Any] = {}
        self._revision = 0
        self._callers: list[Peer] = []

    def apply(self, config: ProxyConfig) -> None:
        """Replace the configuration."""
        self.engine.apply(config)
        self.proxy.configured()

    def apply_endpoints(self, *endpoints: Endpoint) -> None:
        """Replace the instances of "api"."""
        self._revision += 1
        self.apply(config({"api": endpoints}, revision=str(self._revision), **self.options))

    def listen(
        self, protocol: Callable[[], asyncio.Protocol], security: ServiceCertificates | None = None
    ) -> int:
        """Open another listener; return its port."""
        listener = Listener(protocol_handler(protocol), self._tasks, security)
        listener.open(bound("127.0.0.1", 0))
        self._listeners.append(listener)
        return listener.port

    async def caller(self, port: int = 0) -> Peer:
        """Open a connection to the proxy."""
        peer = Peer(*await asyncio.open_connection("127.0.0.1", port or self.port))
        self._callers.append(peer)
        return peer

    async def ask(self, request: bytes, port: int = 0) -> tuple[bytes, bytes]:
        """Send one request on a new connection; return head and body of the response."""
        caller = await self.caller(port)
        caller.send(request)
        return await caller.answer()

    async def connections(self, count: int) -> list[DownstreamConnection]:
        """Wait for a number of client connections, and return them."""
        await eventually(lambda: len(self.proxy._connections) == count)
        return list(self.proxy._connections)

    def leave(self) -> None:
        """Close the listeners, and abort all clients."""
        for listener in self._listeners:
            listener.close()
        for peer in self._callers:
            peer.reset()

    def at_rest(self) -> bool:
        """Tell whether the engine holds no call."""
        machines = (self.engine.outbound, self.engine.inbound)
        return all(
            each.calls == 0
            and all(
                not state.in_flight and not state.bulkhead.in_flight for state in each.targets()
            )
            for each in machines
        )


@asynccontextmanager
async def rig(
    *talks: Talk,
    limits: Limits | None = None,
    identity: ServiceCertificates | None = None,
    observer: Observer | None = None,
    discover: Callable[[str], None] | None = None,
    api: Mapping[str, Any] | None = None,
    **options: Any,
) -> AsyncIterator[Rig]:
    """Run a proxy, with an instance of "api" per talk; at the end, nothing may be left over.

    Args:
        talks: Behaviour of the instances.
        limits: See `HttpProxy`.
        identity: See `HttpProxy`.
        observer: See `HttpProxy`.
        discover: See `HttpProxy`.
        api: `Raftreg` settings of "api".
        options: See `config`.
    """
    told: list[Event] = []
    engine = MeshEngine(SystemClock(), Random(5), told.append, told.append)
    instances = [await Instance(talk).start() for talk in talks]
    endpoints = tuple(
        Endpoint(key=f"n/{at}", address="127.0.0.1", port=each.port)
        for at, each in enumerate(instances)
    )
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as tasks:
        proxy = HttpProxy(
            engine, tasks, limits=limits, identity=identity, observer=observer, discover=discover
        )
        found = Rig(proxy, engine, told, tasks)
        found.options = {"settings": {"api": api or {}}, **options}
        found.apply_endpoints(*endpoints)
        found.port = found.listen(proxy.upstream("api"))
        try:
            yield found
        finally:
            found.leave()
            await proxy.drain(0.5)
            for each in instances:
                await each.stop()
        assert found.at_rest()
