"""Errors of durable storage and of the protocol. After a storage error the server stops."""

from raftreg.errors import RaftregError


class StorageError(RaftregError):
    """Base of the errors that make the storage of a server unusable."""

    code = "storage_fault"


class DiskFailure(StorageError):
    """The operating system refused a read, write or sync.

    After a failed write or fsync the kernel may have dropped the dirty pages and marked them clean,
    so a second fsync would wrongly report success ("fsyncgate", 2018,
    https://wiki.postgresql.org/wiki/Fsync_Errors). A failure is therefore final.
    """

    code = "disk_failure"

    @staticmethod
    def of(error: OSError) -> DiskFailure:
        """Create the failure for an error of the operating system."""
        failure = DiskFailure(
            f"the disk of the data directory refused: {error}; make room or replace the disk, and "
            "start the server again"
        )
        failure.__cause__ = error
        return failure


class DirectoryInUse(DiskFailure):
    """Another process uses the data directory."""

    code = "directory_in_use"
    exit_code = 2  # a mistake in the settings, like a port in use


class _CorruptFile(StorageError):
    """Synced data differs from what was written.

    Args:
        file: Name of the file in the data directory.
        offset: Start of the damage, in bytes from the start of the file.
        reason: Kind of damage.
    """

    def __init__(self, file: str, offset: int, reason: str) -> None:
        super().__init__(
            f"{file}: corrupt at byte {offset}: {reason}. Nothing was changed. If the other "
            "servers have a leader, move this server's `raft` directory away and start it again. "
            "Otherwise see docs/operations/recovery.md."
        )
        self.file = file
        self.offset = offset
        self.reason = reason


class CorruptLog(_CorruptFile):
    """The write-ahead log is damaged in a part that was synced."""

    code = "corrupt_log"


class CorruptSnapshot(_CorruptFile):
    """A snapshot file, or the data of one sent by a peer, fails its checks."""

    code = "corrupt_snapshot"


class InvariantViolation(StorageError):
    """An operation would break Raft's guarantees."""

    code = "invariant_violation"


class NewerData(StorageError):
    """The log or a snapshot needs a feature level that this version does not support.

    Args:
        level: Required feature level.
        newest: Highest level that this version supports.
    """

    code = "newer_data"

    def __init__(self, level: int, newest: int) -> None:
        super().__init__(
            f"the data of this server needs feature level {level}, and this version of raftreg "
            f"knows levels up to {newest}: start the newer version again; nothing was changed"
        )


class ProtocolViolation(RaftregError):
    """A peer sent a message that no correct server sends. It is dropped without any effect."""

    code = "protocol_violation"
