"""A server without sockets: tests pass bytes to its connections, and read what it writes."""

import asyncio
import re
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import asynccontextmanager
from random import Random
from typing import Any

from raftreg.config import HttpLimits, ServerSettings
from raftreg.http.fastpath.listener import HttpListener
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.runtime.clock import ManualClock
from raftreg.server.app import RegistryServer
from raftreg.server.machine import RegistryMachine

#: Turns of the event loop without output after which a server is finished. It waits for no timer.
QUIET_TURNS = 12


class Transport(asyncio.Transport):
    """Transport that keeps all output. It receives only what a test passes to the protocol."""

    def __init__(self) -> None:
        super().__init__()
        self.written = bytearray()
        self.closed = False
        self.reads = True
        self.protocol: asyncio.Protocol | None = None

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Keep the data."""
        if not self.closed:
            self.written += data

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview]) -> None:
        """Keep the data."""
        for data in list_of_data:
            self.write(data)

    def close(self) -> None:
        """Close the connection, and notify the protocol in the next turn of the loop."""
        if not self.closed:
            self.closed = True
            assert self.protocol is not None
            asyncio.get_running_loop().call_soon(self.protocol.connection_lost, None)

    def abort(self) -> None:
        """Close the connection."""
        self.close()

    def is_closing(self) -> bool:
        """Return whether the connection was closed."""
        return self.closed

    def pause_reading(self) -> None:
        """Record that reading is paused."""
        self.reads = False

    def resume_reading(self) -> None:
        """Record that reading is resumed."""
        self.reads = True

    def get_write_buffer_size(self) -> int:
        """Return 0: there is no buffer."""
        return 0


class Client:
    """A connection to a server."""

    def __init__(self, make: Callable[[], asyncio.Protocol]) -> None:
        self.transport = Transport()
        self.protocol = self.transport.protocol = make()
        self.protocol.connection_made(self.transport)

    async def send(self, pieces: Iterable[bytes]) -> bytes:
        """Pass each piece to the server as one read. Return all output of the connection so far."""
        for piece in pieces:
            if self.transport.closed:
                break
            self.protocol.data_received(piece)
            await self.settle(1)
        await self.settle(QUIET_TURNS)
        return bytes(self.transport.written)

    async def settle(self, turns: int) -> None:
        """Wait until there was no output for this number of turns."""
        seen, quiet = -1, 0
        while quiet <= turns:
            await asyncio.sleep(0)
            quiet = quiet + 1 if len(self.transport.written) == seen else 0
            seen = len(self.transport.written)

    async def leave(self) -> None:
        """Disconnect."""
        self.transport.close()
        await self.settle(2)


class FastpathServer:
    """A server, and connections to it."""

    def __init__(
        self, server: RegistryServer, machine: RegistryMachine, clock: ManualClock
    ) -> None:
        self.server = server
        self.machine = machine
        self.clock = clock

    @property
    def listener(self) -> HttpListener:
        """The listener of the server."""
        assert self.server._http is not None
        return self.server._http

    def client(self) -> Client:
        """Open a connection."""
        return Client(self.listener.protocol)


@asynccontextmanager
async def serving(*, fast_path: bool, **limits: Any) -> AsyncIterator[FastpathServer]:
    """Run a server with or without the fast path. Two of them with the same requests stay alike."""
    settings = ServerSettings(
        node="s1",
        data_dir="unused",
        http_port=0,
        http=HttpLimits(fast_path=fast_path, **limits),
    )
    clock = ManualClock()
    machine = RegistryMachine()
    replica = InMemoryReplica(
        Server(id="6a3f", name="s1", address="127.0.0.1:8300"), machine, clock
    )
    server = RegistryServer(settings, replica, machine, clock, Random(7))
    async with asyncio.TaskGroup() as tasks:
        await server.start(tasks)
        server.context.overload.stop()  # a busy machine must not change the responses
        await replica.start()
        try:
            yield FastpathServer(server, machine, clock)
        finally:
            await server.stop()
            await replica.stop()


_VARYING = re.compile(rb"(?i)\r\n(?:Date|Server|Vary): [^\r\n]*")

#: aiohttp's response to a malformed request. Its text depends on how the data was split.
_MALFORMED = re.compile(rb"HTTP/1\.0 400 .*", re.DOTALL)


def comparable(written: bytes) -> bytes:
    """Remove what may differ between two servers: date, software, and order of header lines."""
    whole = _VARYING.sub(b"", _MALFORMED.sub(b"HTTP/1.0 400", written))
    return re.sub(rb"HTTP/1\.1 [^\0]*?\r\n\r\n", _in_order, whole)


def _in_order(head: re.Match[bytes]) -> bytes:
    first, *lines = head[0][:-4].split(b"\r\n")
    return b"\r\n".join([first, *sorted(lines)]) + b"\r\n\r\n"
