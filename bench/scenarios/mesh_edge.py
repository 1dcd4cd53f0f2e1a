"""Measures customers' requests through an edge: beside a sidecar, and beside open WebSockets."""

import asyncio
import contextlib
import resource
from collections.abc import AsyncIterator

import psutil

from bench import mesh
from bench.failure import BenchFailure
from bench.generator.jobs import Job
from bench.measurement import RunSettings
from bench.report import Goal, Row
from bench.targets import HOST, Target, backend
from bench.turns import in_turn, turn_s
from raftreg.config import split_host_port

CONNECTIONS = 64
WEBSOCKETS, WEBSOCKETS_QUICK = 5000, 100
#: Limit on the edge's CPU time for a request, as a multiple of the sidecar's.
TIMES_MAX = 1.15
_CHAT = "chat.test"
_UPGRADE = f"GET / HTTP/1.1\r\nHost: {_CHAT}\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
_SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n"
_PATIENCE_S = 120.0

_Socket = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def run(settings: RunSettings) -> list[Row]:
    """Send the same load through a sidecar and an edge, then through an edge with WebSockets."""

    def job(target: Target) -> Job:
        seconds = turn_s(settings)
        return Job(
            kind="customer", address=target.address, connections=CONNECTIONS, seconds=seconds
        )

    count = WEBSOCKETS_QUICK if settings.quick else WEBSOCKETS
    async with _proxies(settings) as (sidecar, edge):
        watch, (plain, public) = await in_turn(settings, "customers", (sidecar, edge), job)
        others = watch.share()
        async with _websockets(edge.address, count):
            _, (beside,) = await in_turn(settings, f"beside {count} WebSockets", (edge,), job)
            memory_mib = psutil.Process(edge.pid).memory_info().rss / 2**20
    cost, many = "CPU time for a customer's request", f"{count:,} open WebSockets"
    times = [ours / theirs for ours, theirs in zip(public.cpu_us, plain.cpu_us, strict=True)]
    rows = [
        Row(name=f"{cost}, sidecar", unit="µs", samples=plain.cpu_us),
        Row(name=f"{cost}, edge", unit="µs", samples=public.cpu_us, note=public.note()),
        Row(name=f"{cost}, edge to sidecar", unit="x", samples=times, goal=Goal(TIMES_MAX)),
        Row(
            name=f"{cost}, edge beside {many}", unit="µs", samples=beside.cpu_us, note=beside.note()
        ),
        Row(name=f"memory of the edge with {many}", unit="MiB", samples=[memory_mib]),
    ]
    return [row.under(watch.load_average, others) for row in rows]


@contextlib.asynccontextmanager
async def _proxies(settings: RunSettings) -> AsyncIterator[tuple[Target, Target]]:
    """Run a sidecar and an edge in front of one backend. The edge also has a chat service."""
    async with (
        backend(settings.directory) as behind,
        mesh.alone(settings.directory) as registry,
        await asyncio.start_server(_chat, HOST, 0) as chat,
    ):
        port = chat.sockets[0].getsockname()[1]
        for service, address in (("api", behind.address), ("chat", f"{HOST}:{port}")):
            await registry.speak_http(service)
            await registry.register(service, address)
        async with (
            registry.caller("web", "api") as sidecar,
            registry.edge({"api": ["shop.test", HOST], "chat": [_CHAT]}) as edge,
        ):
            yield sidecar, edge


async def _chat(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Accept an upgrade, and send all later bytes back."""
    with contextlib.closing(writer), contextlib.suppress(OSError, asyncio.IncompleteReadError):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(_SWITCHED)
        while data := await reader.read(1024):
            writer.write(data)


@contextlib.asynccontextmanager
async def _websockets(address: str, count: int) -> AsyncIterator[None]:
    """Keep WebSockets open while a block runs.

    Raises:
        BenchFailure: An upgrade is refused, or a WebSocket does not work after the block.
    """
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.suppress(ValueError):  # macOS refuses an unlimited number
        resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    sockets: list[_Socket] = []
    try:
        async with asyncio.timeout(_PATIENCE_S):
            for _ in range(count):
                sockets.append(await asyncio.open_connection(*split_host_port(address, 0)))
                await _expect(sockets[-1], _UPGRADE.encode(), b"HTTP/1.1 101")
        yield
        async with asyncio.timeout(_PATIENCE_S):
            for each in sockets:
                await _expect(each, b"ping\r\n\r\n", b"ping")
    except (OSError, asyncio.IncompleteReadError) as error:
        raise BenchFailure(f"one of {len(sockets)} WebSockets failed: {error!r}") from error
    finally:
        for _, writer in sockets:
            writer.close()


async def _expect(socket: _Socket, sent: bytes, beginning: bytes) -> None:
    socket[1].write(sent)
    if not (received := await socket[0].readuntil(b"\r\n\r\n")).startswith(beginning):
        raise BenchFailure(f"a WebSocket got {received!r}")
