"""Whole replicas in one process, on sockets of 127.0.0.0/8 and real files."""

import asyncio
import contextlib
import random
import shutil
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import msgspec

from raftreg.raft.replica import Replica, open_replica
from raftreg.raft.settings import ReplicaSettings
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg.runtime.clock import SystemClock
from tests.raft.network.transport_rig import FAST
from tests.support.ports import free_port
from tests.support.waiting import eventually

#: A step that takes longer than this fails the test; none is expected to.
STEP_S = 30.0


class Words:
    """State machine that holds the list of all commands."""

    oldest_level = newest_level = 0
    size_bytes = erased_index = 0

    def __init__(self) -> None:
        self.words: list[bytes] = []
        self.level = 0

    def apply(self, command: bytes, time_ms: int) -> int:
        """Append the command and return the length of the list."""
        self.words.append(command)
        return len(self.words)

    def raise_level(self, level: int) -> None:
        """See `StateMachine.raise_level`."""
        self.level = level

    def entry_applied(self, raft_index: int) -> None:
        """Do nothing: there are no watchers."""

    def snapshot(self) -> Iterator[bytes]:
        """Return chunks of fifty words."""
        words, level = list(self.words), self.level
        return (
            msgspec.msgpack.encode((level, words[i : i + 50])) for i in range(0, len(words), 50)
        )

    def restore(self, chunks: Iterable[bytes]) -> None:
        """See `StateMachine.restore`."""
        self.words = []
        for chunk in chunks:
            self.level, words = msgspec.msgpack.decode(chunk, type=tuple[int, list[bytes]])
            self.words += words

    def has_ended(self, owner: str) -> bool:
        """Owners of request ids last."""
        return False

    def has_data(self, result: int) -> bool:
        """No erasure names a number."""
        return False

    def result_bytes(self, result: int) -> int:
        """See `StateMachine.result_bytes`."""
        return 9

    def encode_result(self, result: int) -> bytes:
        """See `StateMachine.encode_result`."""
        return msgspec.msgpack.encode(result)

    def decode_result(self, data: bytes) -> int:
        """See `StateMachine.decode_result`."""
        return msgspec.msgpack.decode(data, type=int)


class Cluster:
    """Replicas by name, each with its own directory. They find each other by their addresses."""

    def __init__(self, folder: Path, **settings: Any) -> None:
        self.folder = folder
        self.common = settings
        self.replicas: dict[str, Replica] = {}
        self.words: dict[str, Words] = {}
        self.hosts: dict[str, tuple[str, int]] = {}
        self.machine = Words  #: of the servers that are started from now on

    def place(self, *names: str) -> None:
        """Assign an address to each server."""
        for name in names:
            host = f"127.0.0.{10 + len(self.hosts)}"
            self.hosts[name] = (host, free_port(host))

    def move(self, name: str) -> None:
        """Assign a new address and port to a server."""
        host = f"127.0.1.{10 + len(self.replicas)}"
        self.hosts[name] = (host, free_port(host))

    async def start(
        self, name: str, *, expect: int | None = None, begin: bool = True, **settings: Any
    ) -> Replica:
        """Start a server on the data in its directory."""
        host, port = self.hosts[name]
        seeds = tuple(f"{h}:{p}" for h, p in self.hosts.values())
        self.words[name] = self.machine()
        defaults: dict[str, Any] = {"transport": FAST, "seeds": seeds, **self.common, **settings}
        replica = open_replica(
            ReplicaSettings(
                name=name,
                data_dir=str(self.folder / name),
                bind_host=host,
                bind_port=port,
                bootstrap_expect=expect,
                **defaults,
            ),
            self.words[name],
            SystemClock(),
            random.Random(name),
        )
        await replica.start(begin=begin)
        self.replicas[name] = replica
        return replica

    async def begin(self, *names: str) -> None:
        """Form a new cluster of these servers and wait for a leader."""
        self.place(*names)
        for name in names:
            await self.start(name, expect=len(names))
        await self.leader()

    async def stop(self, name: str) -> None:
        """Stop a server in an orderly way."""
        await self.replicas.pop(name).stop()

    async def kill(self, name: str) -> None:
        """Stop a server without a leadership transfer and without further syncs."""
        replica = self.replicas.pop(name)
        replica.runner.fail(RuntimeError("killed by the test"))
        await replica.stop()

    def wipe(self, name: str) -> None:
        """Delete the directory of a stopped server."""
        shutil.rmtree(self.folder / name)

    async def leader(self) -> str:
        """Wait until one server leads and all others follow it; return its name."""
        await eventually(lambda: self._leader_name() is not None, STEP_S)
        name = self._leader_name()
        assert name is not None
        return name

    def _leader_name(self) -> str | None:
        leaders = [name for name, replica in self.replicas.items() if replica.node.leads]
        followed = {replica.status().leader_id for replica in self.replicas.values()}
        if len(leaders) != 1 or followed != {self.id_of(leaders[0])}:
            return None
        return leaders[0]

    def id_of(self, name: str) -> str:
        """Return the id of a running server."""
        return self.replicas[name].status().id

    def followers(self, leader: str) -> list[str]:
        """Return the names of the other running servers."""
        return sorted(set(self.replicas) - {leader})

    def voters(self, name: str) -> set[str]:
        """Return the names of the voters that a server knows."""
        return {s.name for s in self.replicas[name].status().servers if s.voter}

    async def all_have(self, word: bytes) -> None:
        """Wait until every running server has applied a word."""
        await eventually(
            lambda: all(word in self.words[name].words for name in self.replicas), STEP_S
        )

    def cut_off(self, name: str) -> Callable[[], None]:
        """Drop all messages from and to a server; the returned function ends this."""
        replica = self.replicas[name]
        transport = replica.transport
        send, on_message = transport.send_encoded, transport._on_message
        transport.send_encoded = lambda *_: False  # type: ignore[method-assign]
        transport._on_message = lambda *_: None

        def restore() -> None:
            transport.send_encoded = send  # type: ignore[method-assign]
            transport._on_message = on_message

        return restore


SMALL = CompactionLimits(entries_max=30, trailing_entries=5, part_bytes=4096)


@contextlib.asynccontextmanager
async def cluster_in(folder: Path, **settings: Any) -> AsyncIterator[Cluster]:
    """Provide a cluster whose servers are stopped at the end."""
    cluster = Cluster(folder, **settings)
    try:
        yield cluster
    finally:
        async with asyncio.timeout(STEP_S):
            for name in list(cluster.replicas):
                await cluster.kill(name)
