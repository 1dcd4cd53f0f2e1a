"""Both ends of a connection prove who they are, by the newest certificate and roots."""

import asyncio
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager
from random import Random
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from raftreg.client.retry import Backoff
from raftreg.dataplane import certificates
from raftreg.dataplane import listener as listeners
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.certificates import NoCertificate, ServiceCertificates, WrongPeer
from raftreg.dataplane.connections import connect, protocol_handler
from raftreg.dataplane.listener import Listener
from raftreg.dataplane.sockets import bound
from raftreg.errors import Rejected, Unreachable
from tests.dataplane.authority_stand import AuthorityStand, authority_stand
from tests.support.waiting import until


class Echo(asyncio.Protocol):
    """Protocol that sends the caller's service name, then everything that it receives."""

    def __init__(self, identity: ServiceCertificates) -> None:
        self.identity = identity

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Greets."""
        self.transport = transport
        assert isinstance(transport, asyncio.Transport)
        name = self.identity.source(transport.get_extra_info("peercert"))
        transport.write(f"{name}\n".encode())

    def data_received(self, data: bytes) -> None:
        """Gives it back."""
        assert isinstance(self.transport, asyncio.Transport)
        self.transport.write(data)


class Rig:
    """The sidecar of "api", which listens, and an agent."""

    def __init__(self, stand: AuthorityStand, tasks: asyncio.TaskGroup) -> None:
        self.stand = stand
        self._tasks = tasks
        self._parts = AsyncExitStack()
        self.api = ServiceCertificates(AgentClient(stand.address), "api", Random(1))

    async def open(self) -> None:
        """Listens."""
        self.api = await self.of("api")
        self.listener = Listener(protocol_handler(lambda: Echo(self.api)), self._tasks, self.api)
        self.listener.open(bound("127.0.0.1", 0))

    async def of(self, service: str) -> ServiceCertificates:
        """Certificates of another service."""
        agent = await self._parts.enter_async_context(AgentClient(self.stand.address))
        found = ServiceCertificates(agent, service, Random(1))
        await self._parts.enter_async_context(_running(found))
        await found.first()
        return found

    async def connect(
        self, context: ssl.SSLContext | None
    ) -> tuple[str, asyncio.StreamReader, asyncio.StreamWriter]:
        """Connects; gives who the other end thinks is there."""
        reader, writer = await asyncio.open_connection(
            "127.0.0.1",
            self.listener.port,
            ssl=context,
            server_hostname="api" if context is not None else None,
        )
        name = (await reader.readline()).decode().rstrip("\n")
        return name, reader, writer

    async def call(self, context: ssl.SSLContext | None) -> str:
        """Connects for a moment."""
        name, _, writer = await self.connect(context)
        writer.close()
        return name

    async def refuses(self, context: ssl.SSLContext) -> bool:
        """Tell whether a client gets no data: with TLS 1.3 it learns of a refusal in this way."""
        try:
            return not await self.call(context)
        except ssl.SSLError, ConnectionError:
            return True

    async def close(self) -> None:
        """Ends it all."""
        self.listener.close()
        await self._parts.aclose()


@asynccontextmanager
async def _running(certificates: ServiceCertificates) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(certificates.run())
        try:
            yield
        finally:
            task.cancel()


@asynccontextmanager
async def serving() -> AsyncIterator[Rig]:
    """A sidecar that listens."""
    async with authority_stand() as stand, asyncio.TaskGroup() as tasks:
        rig = Rig(stand, tasks)
        await rig.open()
        try:
            yield rig
        finally:
            await rig.close()


async def renewed(certificates: ServiceCertificates, before: object) -> None:
    """Waits until other contexts are in use."""

    async def other() -> bool:
        return certificates.outgoing() is not before

    await until("a new certificate", other, poll_s=0.005)


async def test_both_ends_know_each_other() -> None:
    """The caller finds the service that it meant, and no other."""
    async with serving() as rig:
        web = await rig.of("web")
        name, _, writer = await rig.connect(web.outgoing())
        assert name == "web"
        certificate = writer.get_extra_info("peercert")
        web.check(certificate, "api")
        with pytest.raises(WrongPeer, match="db"):
            web.check(certificate, "db")
        with pytest.raises(WrongPeer):
            web.check(None, "api")
        assert writer.get_extra_info("cipher")[1] == "TLSv1.3"
        writer.close()


async def test_strangers_are_not_let_in() -> None:
    """No certificate, one of another authority, no TLS, garbage: the listener lives on."""
    async with serving() as rig, authority_stand() as foreign:
        elsewhere = Rig(foreign, rig._tasks)
        stranger = (await elsewhere.of("web")).outgoing()
        stranger.check_hostname = False
        stranger.verify_mode = ssl.CERT_NONE
        nobody = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        nobody.check_hostname = False
        nobody.verify_mode = ssl.CERT_NONE
        assert await rig.refuses(stranger)
        assert await rig.refuses(nobody)
        _, writer = await asyncio.open_connection("127.0.0.1", rig.listener.port)
        writer.write(b"GET / HTTP/1.1\r\n\r\n" * 100)
        writer.close()
        assert await rig.call((await rig.of("web")).outgoing()) == "web"
        await elsewhere._parts.aclose()


async def test_callers_without_tls_may_be_let_in_as_strangers() -> None:
    """Beside those with TLS, on the same port."""
    async with serving() as rig:
        rig.listener.plain = True
        _, writer = await asyncio.open_connection("127.0.0.1", rig.listener.port)
        writer.write(b"hello")
        writer.close()
        reader, writer = await asyncio.open_connection("127.0.0.1", rig.listener.port)
        writer.write(b"x")
        assert await reader.readline() == b"\n"
        writer.close()
        assert await rig.call((await rig.of("web")).outgoing()) == "web"


async def test_a_rotation_breaks_no_connection_and_no_handshake() -> None:
    """While both roots are trusted, ends that know one or both of them understand each other."""
    async with serving() as rig:
        web = await rig.of("web")
        before = web.outgoing()
        _, reader, writer = await rig.connect(before)
        old = rig.stand.roots
        await rig.stand.rotate()
        await renewed(rig.api, rig.api.outgoing())
        await renewed(web, before)
        assert await rig.call(before) == "web"  # it trusts the old root alone
        assert await rig.call(web.outgoing()) == "web"
        writer.write(b"still there\n")
        assert await reader.readline() == b"still there\n"
        writer.close()
        assert len(old) == 1


async def test_a_root_that_is_gone_is_trusted_no_more() -> None:
    """New handshakes go by the newest roots; connections from before live on."""
    async with serving() as rig:
        web = await rig.of("web")
        before, own = web.outgoing(), rig.api.outgoing()
        _, reader, writer = await rig.connect(before)
        await rig.stand.rotate(forget=True)
        await renewed(rig.api, own)

        before.verify_mode = ssl.CERT_NONE
        await until("a refusal", lambda: rig.refuses(before), poll_s=0.005)
        writer.write(b"still there\n")
        assert await reader.readline() == b"still there\n"
        writer.close()


async def test_what_cant_be_used_changes_nothing() -> None:
    """The certificate before goes on, and the next good one is taken."""
    async with serving() as rig:
        before = rig.api.outgoing()
        rig.stand.broken = True
        await rig.stand.trust(*rig.stand.roots)
        assert await rig.call(before) == "api"
        rig.stand.broken = False
        await renewed(rig.api, before)
        assert await rig.call(rig.api.outgoing()) == "api"


async def test_an_agent_that_lets_nobody_wait_is_asked_less_and_less(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It is told once, though each question in between is answered."""
    monkeypatch.setattr(certificates, "BACKOFF", Backoff(first_s=0.001, max_s=0.01))
    with capture_logs() as logs:
        await _send_away()
    told = [log["path"] for log in logs if log["event"] == "certificates_not_followed"]
    assert len(told) == len(set(told)) == 2  # the certificate's, and the roots'


async def test_a_refusal_is_logged_though_the_agent_was_away_before(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A sidecar often starts before its agent."""
    monkeypatch.setattr(certificates, "BACKOFF", Backoff(first_s=0.001, max_s=0.01))
    requests: Counter[str] = Counter()

    async def ask(_method: str, path: str, **_options: object) -> None:
        requests[path] += 1
        raise Unreachable("no agent") if requests[path] <= 2 else Rejected("not now")

    async def often() -> bool:
        return len(requests) == 2 and min(requests.values()) >= 5

    async with AgentClient("127.0.0.1:1") as agent:
        monkeypatch.setattr(agent, "ask", ask)
        with capture_logs() as logs:
            async with _running(ServiceCertificates(agent, "web", Random(1))):
                await until("many requests", often, poll_s=0.005)
    told = [log for log in logs if log["event"] == "certificates_not_followed"]
    assert sorted(log["path"] for log in told) == sorted(requests)
    assert {log["reason"] for log in told} == {"not now"}


async def _send_away() -> None:
    async with authority_stand() as stand:
        stand.sent_away = 0
        rig = Rig(stand, asyncio.TaskGroup())
        await rig.of("api")

        async def often() -> bool:
            return (stand.sent_away or 0) >= 10

        await until("many questions", often, poll_s=0.005)
        await rig._parts.aclose()


async def test_it_can_be_asked_for_anew() -> None:
    """As SIGHUP does."""
    async with serving() as rig:
        before = rig.api.outgoing()
        rig.api.refresh()
        await renewed(rig.api, before)


async def test_without_an_agent_there_is_no_certificate() -> None:
    """A request for a TLS context fails at once."""
    async with AgentClient("127.0.0.1:1") as agent:
        certificates = ServiceCertificates(agent, "web", Random(1))
        with pytest.raises(NoCertificate):
            certificates.outgoing()
        assert certificates.source({"subjectAltName": (("URI", "spiffe://x"),)}) == ""


async def test_a_connection_waits_for_the_first_certificate() -> None:
    """A sidecar that has just started would count its own lack against the called service."""
    async with serving() as rig, AgentClient(rig.stand.address) as agent:
        web = ServiceCertificates(agent, "web", Random(1))
        instance = SimpleNamespace(address="127.0.0.1", port=rig.listener.port, secure=True)
        target = SimpleNamespace(service="api", peer="", sni="", outside=None)
        with pytest.raises(NoCertificate):
            await connect(asyncio.Protocol(), instance, target, web, 0.01)
        reader = asyncio.StreamReader()
        protocol = asyncio.StreamReaderProtocol(reader)
        async with _running(web):
            await connect(protocol, instance, target, web, 30.0)
            assert await reader.readline() == b"web\n"
        reader._transport.abort()


async def test_silent_callers_take_nobodys_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """Of too many handshakes the slowest is given up."""
    monkeypatch.setattr(listeners, "HANDSHAKES_MAX", 4)
    async with serving() as rig:
        web = (await rig.of("web")).outgoing()
        place = ("127.0.0.1", rig.listener.port)
        with ExitStack() as silent:
            # They arrive in one turn of the event loop.
            callers = [silent.enter_context(socket.create_connection(place)) for _ in range(20)]
            assert await rig.call(web) == "web"
            assert [each.recv(1, socket.MSG_DONTWAIT) for each in callers[:16]] == [b""] * 16
