"""TCP connections through two sidecars behave like direct ones."""

import asyncio
import hashlib
import socket
import ssl
import struct
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from random import Random
from typing import Any

import msgspec
import pytest
import uvloop
from structlog.testing import capture_logs

from raftreg.core.config.intentions import Intention
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import protocol_handler
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.listener import Listener
from raftreg.dataplane.observe import Exchange, Observer
from raftreg.dataplane.sockets import bound
from raftreg.dataplane.tcp.proxy import TcpLimits, TcpProxy
from raftreg.dataplane.tcp.stream import Stream
from raftreg.mesh.outside import Outside, OutsideTls
from raftreg.mesh.proxy_config import Endpoint, InboundBody, SettingsBody
from raftreg.mesh.resilience.fault import Outage
from raftreg.runtime.clock import SystemClock
from tests.dataplane.agent_stand import document
from tests.dataplane.authority_stand import authority_stand
from tests.http.tls_rig import Authority
from tests.support.streams import stream_server
from tests.support.waiting import until

HOST = "127.0.0.1"
BIG = bytes(range(256)) * 4 * 4096  # 4 MiB
CONNECTIONS_MAX = 8
Service = Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]


async def digest(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer with the hash of the request after its end."""
    data = await reader.read(-1)
    writer.write(f"{len(data)} {hashlib.sha256(data).hexdigest()}".encode())
    writer.close()


async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Send back everything."""
    try:
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()
    finally:
        writer.close()


class SkippingClock(SystemClock):
    """The system's clock, which a test can move forward."""

    skipped_s = 0.0

    def monotonic(self) -> float:
        """Return seconds, with the skipped time."""
        return super().monotonic() + self.skipped_s


class Seen(Observer):
    """Observer that stores finished connections."""

    looks = True

    def __init__(self) -> None:
        self.exchanges: list[Exchange] = []

    def ended(self, exchange: Exchange) -> None:
        """Store a connection."""
        self.exchanges.append(exchange)


class Side:
    """TCP proxy of one sidecar."""

    def __init__(
        self, tasks: asyncio.TaskGroup, identity: ServiceCertificates, clock: SkippingClock
    ) -> None:
        self.engine = MeshEngine(clock, Random(1), lambda _: None, lambda _: None)
        self.seen = Seen()
        limits = TcpLimits(connections_max=CONNECTIONS_MAX)
        self.proxy = TcpProxy(self.engine, clock, tasks, identity, self.seen, limits)


class World:
    """Service "api" behind its sidecar, called through the sidecar of "web"."""

    def __init__(self, web: Side, api: Side, clock: SkippingClock) -> None:
        self.web = web
        self.api = api
        self.clock = clock
        self.port = 0
        self.local_port = 0
        self.public_port = 0

    def let(self, *intentions: Intention) -> None:
        """Configure the called sidecar with these intentions."""
        inbound = InboundBody(
            service="api",
            protocol="tcp",
            address=HOST,
            port=self.public_port,
            local_address=HOST,
            local_port=self.local_port,
            intentions=intentions,
        )
        self.api.engine.apply(document("r1", inbound=inbound))
        self.api.proxy.configured()

    def call_by(self, *endpoints: Endpoint, **block: Any) -> None:
        """Configure the calling sidecar; `block` is the `Raftreg` block of "api"."""
        config = document("r1", {"api": endpoints}, protocol="tcp")
        settings = {"api": SettingsBody(blocks=(block,))}
        self.web.engine.apply(msgspec.structs.replace(config, settings=settings))

    def sidecar(self, key: str = "n/api") -> Endpoint:
        """Return the endpoint of the called sidecar."""
        return Endpoint(key=key, address=HOST, port=self.public_port, secure=True)

    async def connect(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Connect to the port of the upstream."""
        return await asyncio.open_connection(HOST, self.port)

    async def at_rest(self) -> None:
        """Wait until all connections have ended."""

        async def over() -> bool:
            return not self.web.engine.outbound.calls and not self.api.engine.inbound.calls

        await until("no connection", over, poll_s=0.005)


@asynccontextmanager
async def world(service: Service) -> AsyncIterator[World]:
    """Run both sidecars and a service."""
    clock = SkippingClock()
    answering: set[asyncio.StreamWriter] = set()

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answering.add(writer)
        with suppress(ConnectionError):
            await service(reader, writer)
            await writer.wait_closed()
        answering.discard(writer)

    async def silent() -> bool:
        return not answering

    def protocol() -> asyncio.StreamReaderProtocol:
        return asyncio.StreamReaderProtocol(asyncio.StreamReader(), answer)

    async with authority_stand() as stand, AsyncExitStack() as parts, asyncio.TaskGroup() as tasks:
        running = []
        sides = []
        for name in ("web", "api"):
            agent = await parts.enter_async_context(AgentClient(stand.address))
            identity = ServiceCertificates(agent, name, Random(1))
            running.append(tasks.create_task(identity.run()))
            await identity.first()
            sides.append((Side(tasks, identity, clock), identity))
        (web, _), (api, identity) = sides
        found = World(web, api, clock)
        server = Listener(protocol_handler(protocol), tasks)
        server.open(bound(HOST, 0))
        found.local_port = server.port
        called = Listener(api.proxy.inbound(), tasks, identity)
        called.open(bound(HOST, 0))
        calling = Listener(web.proxy.upstream("api"), tasks)
        calling.open(bound(HOST, 0))
        found.port, found.public_port = calling.port, called.port
        found.let()
        found.call_by(found.sidecar())
        try:
            yield found
        finally:
            for listener in (calling, called):
                listener.close()
            for side, _ in sides:
                await side.proxy.drain("inbound", 0)
                await side.proxy.drain("outbound", 0)
            for task in running:
                task.cancel()
            server.close()
            await until("the service has no connection", silent, poll_s=0.005)


async def test_an_answer_comes_after_the_caller_has_ended() -> None:
    """Each direction has its own end, also where there is TLS between."""
    async with world(digest) as mesh:
        reader, writer = await mesh.connect()
        writer.write(BIG)
        writer.write_eof()
        expected = f"{len(BIG)} {hashlib.sha256(BIG).hexdigest()}"
        assert (await reader.read(-1)).decode() == expected
        writer.close()
        await mesh.at_rest()
        (seen,) = mesh.api.seen.exchanges
        assert (seen.source, seen.received_bytes, seen.sent_bytes) == (
            "web",
            len(BIG),
            len(expected),
        )


async def test_many_bytes_pass_both_ways() -> None:
    """A reader that is slow holds up the writer, and nothing is lost."""
    async with world(echo) as mesh:
        reader, writer = await mesh.connect()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(_say(writer, BIG))
            heard = await reader.read(-1)
        assert hashlib.sha256(heard).digest() == hashlib.sha256(BIG).digest()
        writer.close()
        await mesh.at_rest()


def test_a_service_that_does_not_read_holds_up_its_caller() -> None:
    """The sidecars between don't take in what it leaves; uvloop has transports of its own."""
    uvloop.run(_hold_up())


async def _hold_up() -> None:
    reads = asyncio.Event()

    async def service(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reads.wait()
        await digest(reader, writer)

    async with world(service) as mesh:
        reader, writer = await mesh.connect()
        data = BIG * 10
        writer.write(data)
        writer.write_eof()
        left = [len(data)]

        async def stands() -> bool:
            left.append(writer.transport.get_write_buffer_size())
            return left[-2] == left[-1] < len(data)

        await until("nobody takes more of it", stands)
        assert left[-1] > 0
        reads.set()
        assert (await reader.read(-1)).decode() == f"{len(data)} {hashlib.sha256(data).hexdigest()}"
        writer.close()
        await mesh.at_rest()


async def _say(writer: asyncio.StreamWriter, data: bytes) -> None:
    writer.write(data)
    await writer.drain()
    writer.write_eof()


def test_an_accepted_connection_holds_no_bytes_back() -> None:
    """With Nagle's algorithm, the second part of a response would wait 40 ms for an ACK."""
    with bound(HOST, 0) as listening, socket.create_connection(listening.getsockname()):
        listening.setblocking(True)
        with listening.accept()[0] as accepted:
            assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


async def test_an_instance_that_is_gone_is_passed_over() -> None:
    """The caller sees nothing of it."""
    async with world(echo) as mesh:
        with bound(HOST, 0) as closed:
            port = closed.getsockname()[1]
        gone = [Endpoint(key=f"n/{at}", address=HOST, port=port, secure=True) for at in range(2)]
        mesh.call_by(*gone, mesh.sidecar())
        for _ in range(3):
            reader, writer = await mesh.connect()
            writer.write(b"hello")
            assert await reader.readexactly(5) == b"hello"
            writer.close()


async def test_the_log_says_what_callers_by_tcp_are_not_told(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The log names HTTP that is proxied as TCP, and the reason of a refusal, once each."""
    async with world(echo) as mesh:
        for _ in range(2):
            reader, writer = await mesh.connect()
            writer.write(b"GET / HTTP/1.1\r\n\r\n")
            assert await reader.readexactly(5) == b"GET /"
            writer.close()
        await mesh.at_rest()
        mesh.call_by()
        for _ in range(2):
            reader, writer = await mesh.connect()
            assert await _rest(reader) == b""
            writer.close()
    assert caplog.text.count("http_passed_as_tcp") == 1
    assert caplog.text.count("no-healthy-instance") == 1


async def test_who_may_not_call_is_cut_off() -> None:
    """By its certificate, also from a connection that is older than the intention."""
    async with world(echo) as mesh:
        old_reader, old_writer = await mesh.connect()
        old_writer.write(b"a")
        await old_reader.readexactly(1)
        mesh.let(Intention(source="db", destination="api", action="deny", precedence=9))
        old_writer.write(b"b")
        assert await old_reader.readexactly(1) == b"b"
        mesh.let(Intention(source="web", destination="api", action="deny", precedence=9))
        assert await _rest(old_reader) == b""
        old_writer.close()
        reader, writer = await mesh.connect()
        writer.write(b"hello")
        assert await _rest(reader) == b""
        writer.close()
        await mesh.at_rest()
        assert [each.reason for each in mesh.api.seen.exchanges] == ["denied-by-intention"] * 2


async def _rest(reader: asyncio.StreamReader) -> bytes:
    try:
        return await reader.read(-1)
    except ConnectionResetError:
        return b""


async def test_another_service_that_answers_gets_nothing() -> None:
    """The called end must prove to be who was meant."""
    async with world(echo) as mesh:
        config = document("r2", {"db": [mesh.sidecar()]}, protocol="tcp")
        mesh.web.engine.apply(config)
        async with asyncio.TaskGroup() as tasks:
            listener = Listener(mesh.web.proxy.upstream("db"), tasks)
            listener.open(bound(HOST, 0))
            reader, writer = await asyncio.open_connection(HOST, listener.port)
            writer.write(b"secret")
            assert await _rest(reader) == b""
            writer.close()
            listener.close()
        assert not any(each.received_bytes for each in mesh.api.seen.exchanges)


@pytest.mark.parametrize("ends", ["service", "caller"])
async def test_a_break_is_passed_on(ends: str) -> None:
    """As a break: half an answer must not look like a whole one."""
    left = asyncio.Event()

    async def talk(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, who: str) -> None:
        writer.write(b"hi")
        assert await reader.readexactly(2) == b"hi"
        if ends == who:
            raw = writer.get_extra_info("socket")
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            writer.transport.abort()
            return
        with pytest.raises(ConnectionResetError):
            await reader.read(-1)
        writer.close()
        left.set()

    async with world(lambda reader, writer: talk(reader, writer, "service")) as mesh:
        await talk(*await mesh.connect(), "caller")
        await left.wait()
        await mesh.at_rest()


async def test_who_is_gone_can_be_told_that_nothing_more_comes() -> None:
    """The loop sees a reset later than the one who writes."""
    with socket.create_server((HOST, 0)) as listening:
        connecting = asyncio.get_running_loop().create_connection(Stream, *listening.getsockname())
        _, stream = await connecting
        accepted, _ = listening.accept()
        accepted.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        accepted.close()
        stream.finish()
        stream.abort()


async def test_an_experiment_resets_open_connections_and_new_ones() -> None:
    """Those to other services stay. It ends by itself."""
    async with world(echo) as mesh:
        reader, writer = await mesh.connect()
        writer.write(b"a")
        await reader.readexactly(1)
        now_s = mesh.clock.monotonic()
        mesh.web.engine.order_outages({"other": (now_s + 600, Outage.RESET)})
        mesh.web.proxy.sweep()
        writer.write(b"b")
        assert await reader.readexactly(1) == b"b"
        mesh.web.engine.order_outages({"api": (now_s + 600, Outage.RESET)})
        mesh.web.proxy.sweep()
        assert await _rest(reader) == b""
        writer.close()
        reader, writer = await mesh.connect()
        assert await _rest(reader) == b""
        writer.close()
        mesh.clock.skipped_s += 601
        reader, writer = await mesh.connect()
        writer.write(b"c")
        assert await reader.readexactly(1) == b"c"
        writer.close()


async def test_a_bandwidth_slows_what_the_service_says() -> None:
    """It comes whole, in small pieces; who does not wait for the end leaves nothing behind."""
    fault = {"Until": "2099-01-01T00:00:00Z", "Bandwidth": {"BytesPerSecond": 40_000}}
    async with world(echo) as mesh:
        mesh.call_by(mesh.sidecar(), Faults=[fault])
        (reader, writer), (_, impatient) = await mesh.connect(), await mesh.connect()
        impatient.write(BIG[: 256 * 1024])
        writer.write(BIG[:10_000])
        writer.write_eof()
        heard = [await reader.read(10_000)]
        assert len(heard[0]) < 10_000
        impatient.transport.abort()
        heard.append(await reader.read(-1))
        assert b"".join(heard) == BIG[:10_000]
        writer.close()
        await mesh.at_rest()


@pytest.mark.parametrize("direction", ["inbound", "outbound"])
async def test_whoever_waits_for_an_answer_gets_it_before_the_end(direction: str) -> None:
    """However long it takes; then the connection is between two questions, and is closed."""
    asked, ready = asyncio.Event(), asyncio.Event()

    async def slow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(100)
        asked.set()
        await ready.wait()
        writer.write(b"answer")
        await _rest(reader)
        writer.close()

    async with world(slow) as mesh, asyncio.TaskGroup() as tasks:
        reader, writer = await mesh.connect()
        writer.write(b"question")
        await asked.wait()  # a connection without any bytes counts as idle
        side = mesh.web if direction == "outbound" else mesh.api
        draining = tasks.create_task(side.proxy.drain(direction, 1000.0))
        for _ in range(3):
            side.proxy.sweep()
            await asyncio.sleep(0)
            mesh.clock.skipped_s += 10
        assert side.proxy.resting(direction) == 0
        ready.set()
        assert await reader.readexactly(6) == b"answer"
        side.proxy.sweep()
        mesh.clock.skipped_s += 10
        await draining
        assert await _rest(reader) == b""
        writer.close()


async def test_connections_have_a_limit() -> None:
    """A connection above the limit is closed; a place that is free again can be used."""
    async with world(echo) as mesh:
        open_ = []
        for _ in range(CONNECTIONS_MAX):
            reader, writer = await mesh.connect()
            writer.write(b"a")
            await reader.readexactly(1)
            open_.append(writer)
        reader, writer = await mesh.connect()
        assert await _rest(reader) == b""
        writer.close()
        for writer in open_:
            writer.close()
        await mesh.at_rest()
        reader, writer = await mesh.connect()
        writer.write(b"a")
        assert await reader.readexactly(1) == b"a"
        writer.close()


async def test_a_service_that_is_away_ends_the_call() -> None:
    """Nobody waits for it."""
    async with world(echo) as mesh:
        with bound(HOST, 0) as closed:
            mesh.local_port = closed.getsockname()[1]
        mesh.let()
        reader, writer = await mesh.connect()
        assert await _rest(reader) == b""
        writer.close()
        await mesh.at_rest()


async def test_only_http2_is_offered_to_an_outside_service_as_h2(tmp_path) -> None:
    """All protocols use the same files, so a shared TLS context would mix them up."""
    authority, context = Authority(tmp_path), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.ca.issue_cert("api.test").configure_cert(context)
    context.set_alpn_protocols(["h2", "http/1.1"])
    outside = Outside(tls=OutsideTls(name="api.test", ca_file=authority.path("ca.pem")))

    async def name_protocol(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(f"{writer.get_extra_info('ssl_object').selected_alpn_protocol()}\n".encode())

    async with stream_server(name_protocol, tls=context) as port, world(echo) as found:
        endpoints = {"api": [Endpoint(key="n/api", address=HOST, port=port)]}
        for protocol, chosen in (("grpc", b"h2\n"), ("tcp", b"None\n"), ("http2", b"h2\n")):
            config = document(protocol, endpoints, protocol=protocol)
            listed = dict.fromkeys(config.endpoints, outside)
            found.web.engine.apply(msgspec.structs.replace(config, outside=listed))
            reader, writer = await found.connect()
            line = await reader.readline()
            writer.transport.abort()
            assert line == chosen


async def test_a_failed_handshake_is_logged_although_a_retry_hides_it() -> None:
    async with world(echo) as found:
        wrong = Endpoint(key="n/wrong", address=HOST, port=found.local_port, secure=True)
        found.call_by(wrong, found.sidecar())
        with capture_logs() as logs:
            while not any(each.attempts > 1 for each in found.web.seen.exchanges):
                reader, writer = await found.connect()
                writer.write_eof()
                await reader.read()
                writer.close()
                await found.at_rest()
    (logged,) = [each for each in logs if each["event"] == "connection_failed"]
    assert (logged["instance"], "SSL" in logged["reason"]) == (f"{HOST}:{wrong.port}", True)
