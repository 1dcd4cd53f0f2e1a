"""A writer with clients that are real views, on transports in memory and with manual time."""

import asyncio
import functools
import math
import zlib
from collections.abc import Awaitable, Callable
from random import Random
from typing import Any
from unittest.mock import Mock

import msgspec

from raftreg.core import commands, levels
from raftreg.core.commands import Command, Register
from raftreg.core.results import Refused
from raftreg.http.access.authorizer import Authorizer
from raftreg.model import Node
from raftreg.raft.api import Server
from raftreg.raft.memory_replica import InMemoryReplica
from raftreg.remote.view.catalog_view import CatalogView, Frame
from raftreg.runtime.clock import ManualClock
from raftreg.schema.view_frames import acl_rows
from raftreg.server.machine import RegistryMachine
from raftreg.server.view import ViewFeed
from raftreg.server.view.budget import TURN_S
from raftreg.server.view.pieces import Coding
from raftreg.server.view.stream import ViewStream
from raftreg.server.view.writer import ViewWriter

GZIP = Coding(gzip=True, chunked=True)
PLAIN = Coding(gzip=False, chunked=True)


class _ManualLoop(asyncio.SelectorEventLoop):
    now_s = 0.0

    def time(self) -> float:
        return self.now_s


def in_manual_time(test: Callable[..., Awaitable[None]]) -> Callable[..., None]:
    """Run a test on a loop whose time moves only by `Rig.run`."""

    @functools.wraps(test)
    def run(*args: Any, **options: Any) -> None:
        loop = _ManualLoop()
        try:
            loop.run_until_complete(test(*args, **options))
        finally:
            for task in (tasks := asyncio.all_tasks(loop)):
                task.cancel()
            if tasks:
                loop.run_until_complete(asyncio.wait(tasks))
            loop.close()

    return run


class Client(asyncio.WriteTransport):
    """A view with the transport of its stream.

    Attributes:
        reads: It takes what is written; otherwise that stays unsent.
        kinds: Of the frames that it has taken on this stream.
        writes: Everything that was written to this stream.
        checks: Number of checks of its rights.
        error: Why the stream has ended; None while it is open.
    """

    def __init__(self, coding: Coding = GZIP, *, reads: bool = True) -> None:
        super().__init__()
        self.view = CatalogView(Mock(), ManualClock(), Random(0))
        self.coding = coding
        self.reads = reads
        self.checks = 0
        self.task: asyncio.Task[None] | None = None
        self.begin()

    def begin(self) -> None:
        """End the present stream, and drop what it has not delivered."""
        if self.task is not None:
            self.task.cancel()
        self.view._building = None
        self.kinds: list[str] = []
        self.writes: list[bytes] = []
        self.error: Exception | None = None
        self._unsent = self._frames = b""
        self._inflater = zlib.decompressobj(16 + zlib.MAX_WBITS)

    def check(self) -> float:
        """Count a check of rights."""
        self.checks += 1
        return math.inf

    def is_closing(self) -> bool:
        """Return False."""
        return False

    def get_write_buffer_size(self) -> int:
        """Return the number of bytes that were not read."""
        return len(self._unsent)

    def write(self, data: Any) -> None:
        """Keep bytes until they are read."""
        self.writes.append(data)
        self._unsent += data

    def read(self) -> None:
        """Apply all frames that were written."""
        data, self._unsent = self._unsent, b""
        data = _unchunked(data) if self.coding.chunked else data
        data = self._inflater.decompress(data) if self.coding.gzip else data
        start = 0
        while start < len(data):
            end = start + 4 + int.from_bytes(data[start : start + 4], "big")
            frame = msgspec.msgpack.decode(data[start + 4 : end], type=Frame)
            self.kinds.append(frame.kind)
            self.view._take(frame, "server")
            start = end


def _unchunked(data: bytes) -> bytes:
    parts = []
    while data:
        line, _, data = data.partition(b"\r\n")
        size = int(line, 16)
        assert size
        assert data[size : size + 2] == b"\r\n"
        parts.append(data[:size])
        data = data[size + 2 :]
    return b"".join(parts)


class Rig:
    """A state machine with feed and writer."""

    def __init__(self) -> None:
        self.machine = machine = RegistryMachine()
        machine.raise_level(levels.NEWEST)
        self.epoch = "e1"
        self.feed = ViewFeed(machine, epoch=lambda: self.epoch)
        server = Server(id="6a3f", name="s1", address="127.0.0.1:8300")
        replica = InMemoryReplica(server, machine, ManualClock())
        authorizer = Authorizer(lambda: machine.state.acl, "dc1", Mock(), lambda: 0)
        self.writer = ViewWriter(self.feed, replica.status, authorizer)
        self.clients: dict[Client, None] = {}

    def apply(self, command: Command) -> None:
        """Apply a log entry with one command."""
        assert not isinstance(self.machine.apply(commands.encode(command), 0).result, Refused)
        self.machine.entry_applied(0)

    def register(self, name: str, noise_bytes: int = 0) -> None:
        """Write a node with a new text, whose compressed form has at least this size."""
        text = Random(self.feed.index).randbytes(noise_bytes + 4).hex()
        node = Node(name=name, address="10.0.0.1", meta={"text": text})
        self.apply(Register(node=node))

    def restart(self) -> None:
        """Forget all changes, as a server that starts from a snapshot does."""
        self.machine.restore(list(self.machine.snapshot()))

    def connect(self, client: Client) -> Client:
        """Open a stream for a client, from the position of its view."""
        client.begin()
        view, stream = client.view, ViewStream(client, client.coding, client.check)

        async def follow() -> None:
            index = self.feed.resumes_at(view.catalog.index, view.epoch, acl_rows(view.acl))
            try:
                await self.writer.follow(stream, index)
            except Exception as error:  # noqa: BLE001 - the tests look at it
                client.error = error

        client.task = asyncio.get_running_loop().create_task(follow())
        self.clients[client] = None
        return client

    async def run(self, seconds: float = 0.0, step_s: float = TURN_S) -> None:
        """Move the time in steps. Before the first one and after each, the clients read."""
        loop = asyncio.get_running_loop()
        assert isinstance(loop, _ManualLoop)
        for step in range(round(seconds / step_s) + 1):
            loop.now_s += step_s if step else 0.0
            for _ in range(3):
                await asyncio.sleep(0)
            for client in self.clients:
                if client.reads:
                    client.read()

    def is_copy(self, client: Client) -> bool:
        """Return whether a client's view has the content of the state."""
        view, state = client.view, self.machine.state
        rows = [sorted(each.rows(), key=repr) for each in (view.catalog, state.catalog)]
        return rows[0] == rows[1] and view.acl.tokens == state.acl.tokens

    def metric(self, name: str, **labels: str) -> float:
        """Return the value of a metric of the writer."""
        samples = (sample for metric in self.writer.collect() for sample in metric.samples)
        return next(each.value for each in samples if (each.name, each.labels) == (name, labels))
