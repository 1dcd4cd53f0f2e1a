"""Log and snapshots stay within the disk, and shrink with the state."""

import asyncio
import threading
from collections.abc import Iterable, Iterator
from pathlib import Path

import msgspec
import pytest

from raftreg.errors import NotProposed, StoreFull
from raftreg.raft.snapshots.compaction import STATE_SHARE, CompactionLimits
from raftreg.raft.storage.disk import measure
from tests.raft import lab as lab_module
from tests.raft.lab import CountingMachine, EnvelopeLab
from tests.raft.replica_rig import Words, cluster_in
from tests.support.waiting import eventually

MIB = 1 << 20
VALUE_BYTES = MIB // 2


class Values(CountingMachine):
    """Keeps the size of each key's last write, and has snapshots of this size. "clear" deletes."""

    def apply(self, command: bytes, time_ms: int) -> int:
        """See `StateMachine.apply`."""
        key = command.split(b" ", 1)[0].decode()
        self.values = {} if key == "clear" else self.values | {key: len(command)}
        self.size_bytes = sum(self.values.values())
        self._applied(key)
        return 1

    def snapshot(self) -> Iterator[bytes]:
        """See `StateMachine.snapshot`."""
        return iter([msgspec.msgpack.encode((k, bytes(n))) for k, n in self.values.items()])

    def restore(self, chunks: Iterable[bytes]) -> None:
        """See `StateMachine.restore`."""
        self.values = {key: len(data) for key, data in map(msgspec.msgpack.decode, chunks)}
        self.size_bytes = sum(self.values.values())


class Server:
    """A cluster of one server on a simulated disk."""

    def __init__(self, capacity_bytes: int) -> None:
        self.lab = EnvelopeLab("A", compact_after=1_000_000)
        self.disk = self.lab.disks["A"]
        self.disk.capacity_bytes = capacity_bytes
        self.lab.stand("A")

    @property
    def used_bytes(self) -> int:
        """Size of all files."""
        return self.disk.capacity_bytes - self.disk.free_bytes()

    def measure(self) -> None:
        """Tell the node the space of its disk."""
        self.lab.nodes["A"].fit(measure(self.disk))

    def write(self, key: str, size_bytes: int = VALUE_BYTES) -> bool:
        """Write a key; return whether that was acknowledged."""
        told = self.lab.write("A", key, size_bytes)
        self.lab.flow("A", rounds=3)
        return told == ["ok"]

    def restart(self) -> None:
        """Kill the process, and start another one."""
        self.lab.failed.clear()
        self.disk.kill()
        self.lab.start("A")
        self.measure()
        self.lab.stand("A")
        self.lab.flow("A")


@pytest.fixture(autouse=True)
def values(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the servers of a lab keep values."""
    monkeypatch.setattr(lab_module, "CountingMachine", Values)


@pytest.mark.parametrize("keys", [1_000, 1])
def test_after_a_full_disk_a_deletion_frees_space(keys: int) -> None:
    """Until then large writes are refused, and the server goes on."""
    server = Server(8 * MIB + 200_000)
    number = 0
    while server.write(f"k{number % keys}"):  # the server does not know its disk
        number += 1
    assert server.lab.failed
    server.restart()
    assert len(server.lab.values("A")) == min(number, keys)
    with pytest.raises(StoreFull, match="make room on its disk"):
        server.lab.nodes["A"].takes_large_proposals()
    assert server.write("clear", 0)
    assert server.used_bytes < MIB
    assert server.lab.nodes["A"].takes_large_proposals()
    assert all(server.write("again") for _ in range(40))
    server.restart()
    assert list(server.lab.values("A")) == ["again"]


def test_overwrites_of_the_largest_state_never_fill_the_disk() -> None:
    """They are several times its size."""
    server = Server(20 * MIB)
    keys = int(20 * MIB * STATE_SHARE) // VALUE_BYTES
    for number in range(150):
        if number % 25 == 0:
            server.measure()
        assert server.write(f"k{number % keys}")
        assert server.lab.nodes["A"].takes_large_proposals()


def test_a_large_deletion_frees_log_and_snapshots_on_any_disk() -> None:
    """Nobody has to write anything else."""
    server = Server(1 << 40)
    assert all(server.write(f"k{number}") for number in range(40))
    assert server.write("clear", 0)
    assert max(server.used_bytes, server.lab.journals["A"].size_bytes) < MIB
    server.restart()
    assert server.lab.values("A") == {}


class SlowSnapshots(Words):
    """Writes a snapshot only while `may_write` is set."""

    may_write = threading.Event()

    def snapshot(self) -> Iterator[bytes]:
        """See `StateMachine.snapshot`."""
        chunks = super().snapshot()
        return (chunk for chunk in chunks if self.may_write.wait(60))


async def test_large_writes_wait_for_a_slow_snapshot(tmp_path: Path) -> None:
    """Small ones go on, and the log stays within its limit."""
    limits, large = CompactionLimits(log_bytes_max=50_000, trailing_bytes=20_000), bytes(10_000)
    SlowSnapshots.may_write.clear()
    async with cluster_in(tmp_path, limits=limits) as cluster:
        cluster.machine = SlowSnapshots
        await cluster.begin("a")
        replica, words = cluster.replicas["a"], cluster.words["a"].words
        try:
            for _ in range(6):
                await replica.propose(large)
            writes = asyncio.gather(*(replica.propose(large, timeout_s=60) for _ in range(50)))
            await eventually(lambda: replica._journal.size_bytes > limits.retained_bytes_max)
            with pytest.raises(NotProposed, match="wait for a snapshot"):
                await replica.propose(large, timeout_s=0.1)
            await replica.propose(b"small")
            assert words.count(large) <= limits.retained_bytes_max // len(large) + 1
        finally:
            SlowSnapshots.may_write.set()
        await writes
        assert words.count(large) == 56
