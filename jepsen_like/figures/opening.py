"""Opens a server's data directory with the server's own code, and reports the result.

`opened` runs a real `Replica` in this process, with log, snapshot and state machine, until it has
applied all entries that the log marks as committed. Its Raft listener uses a free port of the
loopback interface, and its peers can't be reached, so it does nothing else.
"""

import contextlib
import hashlib
from pathlib import Path
from random import Random
from typing import Any, Final

import msgspec
from structlog.testing import capture_logs

from raftreg.raft.errors import CorruptLog, CorruptSnapshot, StorageError
from raftreg.raft.replica import open_replica
from raftreg.raft.settings import ReplicaSettings
from raftreg.raft.storage import segment
from raftreg.raft.storage.journal import DurableJournal
from raftreg.raft.storage.real_disk import RealDisk
from raftreg.raft.storage.snapshots import SnapshotStore
from raftreg.runtime.clock import SystemClock
from raftreg.server.machine import RegistryMachine

APPLY_S_MAX: Final = 20.0


class Opened(msgspec.Struct, frozen=True):
    """Result of starting from a data directory.

    Attributes:
        fault: Reason why the server refused to start; "" if it started.
        file, offset: Position of the damage, as reported.
        applied, last: Indexes of the last applied and the last log entry.
        state: Digest of the state machine's snapshot; equal for equal states.
        log: Digest of all entries, with term and vote.
        said: Warnings and errors in its log, such as "log_tail_cut", with the files they name.
    """

    fault: str = ""
    file: str = ""
    offset: int = -1
    applied: int = 0
    last: int = 0
    state: str = ""
    log: str = ""
    said: tuple[tuple[str, str], ...] = ()

    def same_as(self, other: Opened) -> bool:
        """Return whether no client and no peer could see a difference."""
        mine = (self.applied, self.last, self.state, self.log)
        return mine == (other.applied, other.last, other.state, other.log)


async def opened(folder: Path, applied_at_least: int = 0) -> Opened:
    """Start a replica on a directory, wait until it has applied its entries, and stop it.

    Args:
        folder: The `raft` directory of a server that does not run. The start may change it.
        applied_at_least: Index that must be applied, even if the log does not mark it as committed.
    """
    machine = RegistryMachine()
    settings = ReplicaSettings(
        name="figures", data_dir=str(folder), bind_host="127.0.0.1", bind_port=0
    )
    with capture_logs() as events:
        replica = open_replica(settings, machine, SystemClock(), Random(0))
        try:
            await replica.start()
        except StorageError as fault:
            return _refused(fault)
        with contextlib.suppress(TimeoutError):  # then the digests differ
            await replica.runner.until(
                lambda: _applied(replica.status(), applied_at_least), APPLY_S_MAX
            )
        status = replica.status()
        state = _digest(machine.snapshot())
        await replica.stop()
    return Opened(
        applied=status.applied_index,
        last=status.last_log_index,
        state=state,
        log=_log_digest(folder),
        said=tuple(
            (str(event["event"]), str(event.get("file", "")))
            for event in events
            if event["log_level"] in {"warning", "error", "critical"}
        ),
    )


def found_when_read(folder: Path, snapshot: str) -> bool:
    """Return whether reading a snapshot detects damage."""
    disk = RealDisk.open(folder, _at_once)
    try:
        SnapshotStore(disk).verify(snapshot)
    except CorruptSnapshot:
        return True
    finally:
        disk.close()
    return False


def synced_bytes(folder: Path, name: str) -> int:
    """Return the end of the last mark in a segment. No later record was acknowledged."""
    disk, end = RealDisk.open(folder, _at_once), 0
    with contextlib.closing(disk), contextlib.suppress(segment.Damage):
        for record in segment.SegmentReader(disk, name).records():
            end = record.end if record.kind == segment.MARK else end
    return end


def _applied(status: Any, at_least: int) -> bool:
    return bool(status.applied_index >= max(at_least, status.commit_index))


def _refused(fault: StorageError) -> Opened:
    text = f"{type(fault).__name__}: {fault}"
    if isinstance(fault, CorruptLog | CorruptSnapshot):
        return Opened(fault=text, file=fault.file, offset=fault.offset)
    return Opened(fault=text)


def _log_digest(folder: Path) -> str:
    """Return a digest of the log's entries, term and vote."""
    disk = RealDisk.open(folder, _at_once)
    journal = DurableJournal.open(disk)
    try:
        entries = journal.entries(journal.first_index, journal.last_index)
        head = repr((journal.getCurrentTerm(), journal.getVotedForNodeId())).encode()
        return _digest([head, *(repr(entry[:3]).encode() for entry in entries)])
    finally:
        journal.close()
        disk.close()


def _digest(chunks: Any) -> str:
    digest = hashlib.sha256()
    for chunk in chunks:
        digest.update(chunk)
    return digest.hexdigest()


def _at_once(job: Any) -> None:
    job()
