"""The data directory of a stopped server: reads all that it holds, and founds a cluster in it.

A cluster is founded by one snapshot whose index is beyond the end of the log, and whose
configuration has one server. The next start resets the log to it, as after a crash during the
installation of a leader's snapshot. So the rename of that file is the only step that counts.
"""

import contextlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from random import Random

from raftreg.raft.api import Server, StateMachine
from raftreg.raft.cluster.membership import Configuration, encode_configuration
from raftreg.raft.cluster.state import PIN_FILE, PinFile
from raftreg.raft.dedup import Row
from raftreg.raft.errors import DirectoryInUse, DiskFailure
from raftreg.raft.network.wire import Message
from raftreg.raft.node import RaftNode, Timing
from raftreg.raft.replica import ID_FILE
from raftreg.raft.snapshots.chunks import snapshot_chunks
from raftreg.raft.snapshots.compaction import CompactionLimits
from raftreg.raft.storage.disk import Disk
from raftreg.raft.storage.journal import DurableJournal, has_entries
from raftreg.raft.storage.real_disk import RealDisk
from raftreg.raft.storage.snapshots import SnapshotMeta, SnapshotStore, is_snapshot_name
from raftreg.runtime.clock import new_id


@contextlib.contextmanager
def locked(directory: Path) -> Iterator[Disk]:
    """Create and lock a data directory for a block.

    Raises:
        DirectoryInUse: A server runs on it.
        DiskFailure: It can't be used; also for an `OSError` in the block.
    """
    disk = RealDisk.open(directory, lambda _: None)
    try:
        yield disk
    except OSError as error:
        raise DiskFailure(f"data directory {directory} can't be used: {error}") from error
    finally:
        disk.close()


def belongs_to_cluster(directory: Path) -> bool:
    """Return whether a directory has a cluster's data, or a server runs on it. Changes nothing.

    Raises:
        DiskFailure: It can't be read.
    """
    try:
        names = [path.name for path in directory.iterdir()]
    except FileNotFoundError:
        return False
    except OSError as error:
        raise DiskFailure(f"data directory {directory} can't be read: {error.strerror}") from error
    if not names or _names_show_cluster(names):
        return bool(names)
    try:
        with locked(directory) as disk:
            return has_entries(disk)
    except DirectoryInUse:
        return True


def holds_cluster(disk: Disk) -> bool:
    """Return False for an empty directory, and for that of a server that has only waited."""
    return _names_show_cluster(disk.list()) or has_entries(disk)


def _names_show_cluster(names: list[str]) -> bool:
    return PIN_FILE in names or any(map(is_snapshot_name, names))


def found(
    disk: Disk,
    server: Server,
    *,
    level: int,
    index: int,
    time_ms: int,
    chunks: Iterable[bytes],
    requests: Iterable[Row] = (),
) -> None:
    """Make a directory that of a cluster of one server, whatever it holds.

    Args:
        disk: The data directory.
        server: The only member.
        level: Feature level of the cluster.
        index: Least Raft index with which the cluster begins.
        time_ms: Cluster time with which it begins.
        chunks: Snapshot of the state machine.
        requests: Requests that must not take effect again.
    """
    disk.write_durably(ID_FILE, server.id.encode())
    with contextlib.closing(DurableJournal.open(disk)) as journal:
        if not journal.getCurrentTerm():
            journal.setCurrentTerm(1, None)
        term, index = journal.getCurrentTerm(), max(index, journal.last_index + 3)
    configuration = encode_configuration(Configuration.of([server], level))
    writer = SnapshotStore(disk).begin(SnapshotMeta(index, term, index - 1, term, configuration, 0))
    try:
        for chunk in snapshot_chunks(time_ms, requests, chunks):
            writer.write(chunk)
        writer.commit()
    finally:
        writer.abort()


class _Nothing:
    """The network and the worker of a node that never ticks."""

    def send(self, peer: str, message: Message) -> bool:
        del peer, message
        return False

    def buffered_bytes(self, peer: str) -> int:
        del peer
        return 0

    def run(self, job: Callable[[], None], done: Callable[[BaseException | None], None]) -> None:
        """Do nothing."""

    def pause(self) -> None:
        """Do nothing."""


def replay(disk: Disk, machine: StateMachine) -> RaftNode:
    """Apply the snapshot and the whole log of a directory, committed or not, to an empty machine.

    Returns:
        A node that only tells its state. Name and address of its `server` are empty.

    Raises:
        StorageError: The data is damaged, or of a newer version.
    """
    pin = PinFile(disk)
    with contextlib.closing(DurableJournal.open(disk)) as journal:
        node = RaftNode(
            server=Server(id=disk.read(ID_FILE).decode().strip(), name="", address=""),
            incarnation=new_id(),
            journal=journal,
            snapshots=SnapshotStore(disk),
            machine=machine,
            base=pin.configuration if pin.begun else None,
            network=_Nothing(),
            worker=_Nothing(),
            clock=lambda: 0.0,
            rng=Random(0),
            timing=Timing(),
            limits=CompactionLimits(),
        )
        node.apply_whole_log()
    return node
