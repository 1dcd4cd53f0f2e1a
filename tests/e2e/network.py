"""Network partitions between servers, by a TCP relay in front of each server's Raft port.

A server binds one address and advertises that of its relay. During a partition the relays hold all
bytes: connections stay open without traffic, and new ones get no response, until the partition ends
or one side gives up. Unlike netfilter and network namespaces, this needs no privileges.
"""

import asyncio
import contextlib
import re
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path

from tests.e2e.cluster import RAFT_PORT, Cluster, Member
from tests.support.streams import stream_server

_CHUNK_BYTES = 64 * 1024
_CHUNKS_MAX = 10_000


class Network:
    """Relays of a cluster.

    Attributes:
        relayed_bytes: Bytes that were forwarded.
    """

    def __init__(self, cluster: Cluster) -> None:
        self._servers = {server.name: server for server in cluster.servers}
        self._cut: set[str] = set()
        self._changed = asyncio.Condition()
        self.relayed_bytes = 0

    async def cut(self, server: Member) -> None:
        """Isolate a server: nothing is forwarded to it or from it."""
        self._cut.add(server.name)

    async def mend(self, server: Member) -> None:
        """Reconnect a server, and forward the bytes that were held."""
        async with self._changed:
            self._cut.discard(server.name)
            self._changed.notify_all()

    async def relay(
        self, target: Member, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
    ) -> None:
        """Relay one connection to a server."""
        source = await asyncio.to_thread(self._source, writer.get_extra_info("peername"))
        ends = {target.name, source}
        with contextlib.closing(writer):
            await self._wait_until_connected(ends)
            try:
                onward, back = await asyncio.open_connection(_inside(target), RAFT_PORT)
            except OSError:
                return
            with contextlib.closing(back):
                both = [self._pump(reader, back, ends), self._pump(onward, writer, ends)]
                await asyncio.gather(*both)

    async def _pump(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, ends: set[str]
    ) -> None:
        """Relay one direction of a connection; hold its bytes during a partition."""
        waiting: asyncio.Queue[bytes] = asyncio.Queue(_CHUNKS_MAX)
        async with asyncio.TaskGroup() as group:
            group.create_task(self._receive(reader, waiting))
            group.create_task(self._forward(waiting, writer, ends))

    async def _receive(self, reader: asyncio.StreamReader, waiting: asyncio.Queue[bytes]) -> None:
        data = b"-"
        while data:
            try:
                data = await reader.read(_CHUNK_BYTES)
            except OSError:
                data = b""
            await waiting.put(data)

    async def _forward(
        self, waiting: asyncio.Queue[bytes], writer: asyncio.StreamWriter, ends: set[str]
    ) -> None:
        with contextlib.suppress(OSError):
            while data := await waiting.get():
                await self._wait_until_connected(ends)
                self.relayed_bytes += len(data)
                writer.write(data)
                await writer.drain()
        await self._wait_until_connected(ends)
        # Closing the connection also ends the other direction.
        writer.close()

    async def _wait_until_connected(self, ends: set[str]) -> None:
        async with self._changed:
            await self._changed.wait_for(lambda: not self._cut & ends)

    def _source(self, address: tuple[str, int]) -> str:
        """Return the name of the server that opened a connection; "" when it is unknown."""
        socket_name = f"socket:[{_inode(address)}]"
        for server in self._servers.values():
            with contextlib.suppress(OSError, RuntimeError):  # it has ended
                for descriptor in Path(f"/proc/{server.pid}/fd").iterdir():
                    with contextlib.suppress(OSError):  # closed meanwhile
                        if descriptor.readlink().name == socket_name:
                            return server.name
        return ""


def _inode(address: tuple[str, int]) -> str:
    """Return the inode of the socket with this local address; "" if there is none.

    The kernel's table can have many thousands of rows while other tests run, so only the row that
    is wanted is parsed. See proc_pid_net(5) for its format.
    """
    host, port = address
    local = f"{socket.inet_aton(host)[::-1].hex().upper()}:{port:04X}"
    row = re.search(rf"^ *\d+: {local} .*$", Path("/proc/net/tcp").read_text(), re.MULTILINE)
    return row[0].split()[9] if row else ""


def _inside(server: Member) -> str:
    """Return the address on which a server listens behind its relay."""
    net, _, host = server.address.rpartition(".")
    return f"{net}.{100 + int(host)}"


@asynccontextmanager
async def relayed(cluster: Cluster) -> AsyncIterator[Network]:
    """Run relays for the servers of a cluster, which must not be started yet."""
    network = Network(cluster)
    async with AsyncExitStack() as listening:
        for server in cluster.servers:
            server.flags = ["--bind", _inside(server), "--advertise", server.address]
            relay = partial(network.relay, server)
            await listening.enter_async_context(stream_server(relay, server.address, RAFT_PORT))
        yield network
