"""A request does not wait for a withdrawn instance whose host is dead."""

import asyncio
import socket
import sys
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from tests.dataplane.client.rigs import EAGER, client
from tests.dataplane.http.rig import Instance, echo, rig, status_of
from tests.dataplane.test_long_connections import drop_all_packets
from tests.support.tools import unable
from tests.support.waiting import eventually


class Slow:
    """An instance that answers when it is told to."""

    def __init__(self):
        self.sockets, self.go = [], asyncio.Event()

    async def talk(self, peer):
        """Serve a connection."""
        await peer.head()
        self.sockets.append(peer.writer.get_extra_info("socket"))
        await self.go.wait()
        peer.send(b"HTTP/1.1 202 Accepted\r\nContent-Length: 0\r\n\r\n")


def moved(config, port):
    """Return a configuration whose only instance is another one."""
    ((target, (instance,)),) = config.endpoints.items()
    return replace(config, endpoints={target: (replace(instance, key="other", port=port),)})


@asynccontextmanager
async def sidecar(talk):
    """Yield a function that makes a call, and one that replaces the instance."""
    async with rig(talk, api=EAGER) as proxy, asyncio.TaskGroup() as tasks:

        async def call(method):
            request = b"%b / HTTP/1.1\r\nHost: api\r\nContent-Length: 0\r\n\r\n" % method.encode()
            return status_of((await proxy.ask(request))[0])

        async def sweep():
            while True:
                proxy.proxy.sweep()
                await asyncio.sleep(0.5)

        sweeping = tasks.create_task(sweep())
        yield call, lambda port: proxy.apply(moved(proxy.engine.config, port))
        sweeping.cancel()


@asynccontextmanager
async def library(talk):
    instance = await Instance(talk).start()
    async with client(f"127.0.0.1:{instance.port}", settings=EAGER) as mesh:

        async def call(method):
            return (await mesh.request(method, "http://api/")).status

        yield call, lambda port: mesh.engine.apply(moved(mesh.engine.config, port))
    await instance.stop()


@pytest.mark.parametrize("caller", [sidecar, library])
async def test_only_a_get_to_a_silent_host_is_retried(caller):
    if sys.platform != "linux":
        unable("only Linux shows the state of a connection")
    with socket.socket() as probe:
        drop_all_packets(probe)
    slow, other = Slow(), await Instance(echo).start()
    async with caller(slow.talk) as (call, move), asyncio.TaskGroup() as tasks:
        calls = []
        for method in ("GET", "POST", "GET"):
            calls.append(tasks.create_task(call(method)))
            await eventually(lambda: len(slow.sockets) == len(calls))
        draining, post, get = calls
        for each in slow.sockets[1:]:
            drop_all_packets(each)
        move(other.port)
        assert await get == 200
        slow.go.set()
        assert (await draining, await post) == (202, 202)
    await other.stop()
