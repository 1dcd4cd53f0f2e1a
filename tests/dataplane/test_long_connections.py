"""Long connections end when their instance is withdrawn, their peer is dead, or they are idle."""

import asyncio
import ctypes
import socket
import struct
import sys
from contextlib import asynccontextmanager, closing

import aiohttp
import pytest
from msgspec.structs import replace

from raftreg.client.transport import dead_peers
from raftreg.core.config.entry_rules import entry_refusal
from raftreg.mesh.proxy_config import Health
from raftreg.schema.config.body import config_entry
from tests.dataplane.client.rigs import client, running
from tests.dataplane.client.test_websocket import talks
from tests.dataplane.http.rig import rig
from tests.dataplane.http.test_tunnels import UPGRADE, parrot
from tests.dataplane.test_tcp import BIG, echo, world
from tests.support.tools import unable
from tests.support.waiting import eventually


class Line:
    """A connection through two sidecars to a service that echoes."""

    def __init__(self, mesh, reader, writer):
        self.mesh, self.reader, self.writer = mesh, reader, writer

    async def wait(self, *spans_s):
        """Skip these times, with a sweep before and after each."""
        for span_s in (0, *spans_s):
            self.mesh.clock.skipped_s += span_s
            for side in (self.mesh.web, self.mesh.api):
                side.engine.sweep()
                side.proxy.sweep()
            await asyncio.sleep(0)

    async def works_after(self, *spans_s):
        """Return whether a byte comes back after these times."""
        await self.wait(*spans_s)
        self.writer.write(b"a")
        try:
            return await self.reader.read(1) == b"a"
        except ConnectionError:
            return False


@asynccontextmanager
async def connected():
    async with world(echo) as mesh:
        line = Line(mesh, *await mesh.connect())
        with closing(line.writer):
            assert await line.works_after()
            yield line


@pytest.mark.parametrize(
    ("timeouts", "kept_s", "is_limited"),
    [({"Idle": "1m"}, 40, True), ({"Request": "1s"}, 3000, True), ({"Idle": "0s"}, 10**6, False)],
)
async def test_the_idle_timeout_applies_as_written(timeouts, kept_s, is_limited):
    async with connected() as line:
        line.mesh.call_by(line.mesh.sidecar(), Timeouts=timeouts)
        assert await line.works_after(kept_s)
        assert await line.works_after(kept_s)
        assert await line.works_after(2 * kept_s) is not is_limited


async def test_a_withdrawn_instance_has_a_grace_period_that_its_return_ends():
    async with connected() as line:
        for _ in range(2):
            line.mesh.call_by()
            assert await line.works_after(16)
            line.mesh.call_by(line.mesh.sidecar("n/another-id"))
            assert await line.works_after(100)
        line.mesh.call_by()
        await line.wait(30)
        with pytest.raises(ConnectionResetError):
            await line.reader.read()
        await line.mesh.at_rest()


async def test_failing_checks_and_a_grace_period_of_0_end_nothing():
    async with connected() as line:
        line.mesh.call_by(replace(line.mesh.sidecar(), health=Health.CRITICAL, weight=0))
        assert await line.works_after(1000, 1000)
        line.mesh.call_by(Timeouts={"Drain": "0s"})
        assert await line.works_after(1000, 1000)


def test_an_invalid_grace_period_is_refused():
    entry = config_entry({"Kind": "proxy-defaults", "Raftreg": {"Timeouts": {"Drain": "25h"}}})
    assert "Drain" in entry_refusal(entry)


def withdraw_all(engine):
    engine.apply(replace(engine.config, endpoints=dict.fromkeys(engine.config.endpoints, ())))
    for later_s in (0, 31):
        engine.long_connections.sweep(engine.now_s() + later_s)


async def test_a_tunnel_ends():
    async with rig(parrot) as proxy:
        caller = await proxy.caller()
        caller.send(UPGRADE + b"\r\n")
        await caller.head()
        assert not proxy.at_rest()
        withdraw_all(proxy.engine)
        await eventually(proxy.at_rest)


async def test_a_websocket_of_the_client_ends():
    async with (
        running(talks) as api,
        client(api.address) as mesh,
        mesh.websocket("http://api/") as opened,
    ):
        withdraw_all(mesh.engine)
        assert (await opened.receive()).type is aiohttp.WSMsgType.CLOSED


def drop_all_packets(sock):
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # BPF: return 0
    program = struct.pack("HP", 1, ctypes.addressof(drop_all))
    try:
        sock.setsockopt(socket.SOL_SOCKET, 26, program)  # SO_ATTACH_FILTER
    except PermissionError:
        unable("its kernel lets only root filter a TCP socket")


async def test_a_peer_that_takes_no_packet_is_dead_and_a_slow_reader_is_not(monkeypatch):
    if sys.platform != "linux":
        unable("only Linux shows the state of a connection")
    with socket.socket() as probe:  # a skip within a task group would count as a failure
        drop_all_packets(probe)
    monkeypatch.setattr(dead_peers, "SILENCE_S", 1)
    async with connected() as dead:
        slow = Line(dead.mesh, *await dead.mesh.connect())
        slow.writer.write(BIG * 8)
        drop_all_packets(dead.writer.get_extra_info("socket"))
        dead.writer.transport.pause_reading()
        dead.writer.write(b"question")

        async def one_has_ended():
            await dead.wait(5)
            return dead.mesh.api.seen.exchanges

        await eventually(one_has_ended)
        with closing(slow.writer):
            assert await slow.reader.readexactly(len(BIG) * 8) == BIG * 8
