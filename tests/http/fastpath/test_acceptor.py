"""Connections are accepted in bulk, on both event loops."""

import asyncio
import errno
import socket
from contextlib import ExitStack, asynccontextmanager

import pytest
import uvloop
from structlog.testing import capture_logs

from raftreg.config.binding import listening_sockets
from raftreg.http.overload import signs as overload_signs
from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening.acceptor import Acceptor
from raftreg.runtime.clock import ManualClock
from tests.support.waiting import eventually


@pytest.fixture(params=[uvloop.new_event_loop, asyncio.new_event_loop], ids=["uvloop", "asyncio"])
def run(request):
    with asyncio.Runner(loop_factory=request.param) as runner:
        yield runner.run


class Port:
    """A listening socket that counts calls of `accept`, and can fail them."""

    def __init__(self, sock, clients):
        self.fileno, self.close = sock.fileno, sock.close
        self.signs = OverloadSigns(ManualClock().monotonic)
        self.accepted, self.failures, self.error = 0, 0, None
        self.transports = []
        self._sock, self._clients = sock, clients

    def accept(self):
        """See socket."""
        if self.error:
            self.failures += 1
            raise self.error
        found = self._sock.accept()
        self.accepted += 1
        return found

    def connect(self):
        """Return the socket of a new client."""
        return self._clients.enter_context(socket.create_connection(self._sock.getsockname()))

    def protocol(self):
        """Return a protocol that notes its transport."""

        class Protocol(asyncio.Protocol):
            connection_made = self.transports.append

        return Protocol()


@asynccontextmanager
async def accepting():
    (sock,) = await listening_sockets("127.0.0.1", 0, 1024)
    with ExitStack() as clients:
        port = Port(sock, clients)
        acceptor = Acceptor(port, port.protocol, port.signs.report, 4096)
        try:
            yield port
        finally:
            await acceptor.close()
            for transport in port.transports:
                transport.abort()
            await asyncio.sleep(0)


def test_200_waiting_connections_are_accepted_in_two_turns(run):
    async def check():
        async with accepting() as port:
            for _ in range(200):
                port.connect()
            counts = {0}
            while port.accepted < 200:
                await asyncio.sleep(0)
                counts.add(port.accepted)
            assert 128 in counts
            assert len(counts) <= 4  # the kernel may queue the last ones a moment later
            await eventually(lambda: len(port.transports) == 200)
            sock = port.transports[0].get_extra_info("socket")
            assert sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)

    run(check())


def test_a_client_that_has_gone_gets_no_protocol(run):
    async def check():
        async with accepting() as port:
            port.connect().close()
            stays = port.connect()
            await eventually(lambda: port.accepted == 2 and port.transports)
            peers = [transport.get_extra_info("peername") for transport in port.transports]
            assert peers == [stays.getsockname()]

    run(check())


def test_without_descriptors_it_pauses_and_reports_overload(run):
    async def check():
        async with accepting() as port:
            port.error = OSError(errno.EMFILE, "Too many open files")
            port.connect()
            with capture_logs() as lines:
                await eventually(lambda: port.signs.reason)
            assert port.failures < 20
            assert [line["reason"] for line in lines] == ["Too many open files"]
            port.error = None
            await eventually(lambda: port.transports)

    run(check())


def test_a_late_loop_is_a_sign_of_overload(run, monkeypatch):
    monkeypatch.setattr(overload_signs, "LATE_S", 0.04)

    async def check():
        clock = ManualClock()
        signs = OverloadSigns(clock.monotonic)
        signs.watch_loop()
        loop = asyncio.get_running_loop()
        until_s = loop.time() + 0.1
        while loop.time() < until_s:
            pass  # holds the loop
        await eventually(lambda: signs.reason == "its event loop is late")
        signs.stop()
        clock.advance(overload_signs.SIGN_S)
        assert not signs.reason

    run(check())
