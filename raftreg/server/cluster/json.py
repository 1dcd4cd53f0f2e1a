"""JSON objects of the Raft cluster: members and their health."""

from typing import NotRequired, TypedDict


class RaftServerJson(TypedDict):
    """A server of the cluster."""

    ID: str
    Node: str
    Address: str
    Leader: bool
    ProtocolVersion: str
    Voter: bool
    LastContact: str


class RaftConfigurationJson(TypedDict):
    """The servers of the cluster at an index of the log."""

    Servers: list[RaftServerJson]
    Index: int


class TransferJson(TypedDict):
    """Result of a leadership transfer."""

    Success: bool
    Leader: str


class BackupJson(TypedDict):
    """Scheduled backups of a server.

    `AgeSeconds` is null before the first one. `Problem` has cause and remedy while they fail or are
    overdue, and is "" otherwise.
    """

    AgeSeconds: int | None
    Problem: str


class ServerHealthJson(TypedDict):
    """Health of a server.

    The fields after `Voter` are not in Consul. Those about disk and store are missing if they are
    unknown: before its first report, or with a log in memory. 99 of 100 log syncs
    (fsync) of the last minute took at most `FsyncP99Ms`. With `QuotaByDisk` the quota is below the
    setting, since the disks have no room for more, and with `QuotaByMemory` since a server has no
    memory for more. `CopiesAt` has the addresses of refused processes that run on a copy of this
    server's data. At `ReplacementAt` a new, empty server waits to take the place of this missing
    one. `Overload` is the last sign of a server that has been overloaded for some seconds. `Backup`
    is missing if the server has no scheduled backups. `FeatureLevelHeld` is the level at which its
    `feature_level_max` holds the cluster. `SyncMs` is the time that its log syncs take now, and
    `RoundTripMs` that of a message from the leader and back. `ReachedThrough` names the server that
    passes these on while the direct path is cut. `HistoryProblem` says why its history fails.
    `DialFailure` is `refused` or `unreachable` while no connection to it can be opened. `UndoFiles`
    is the number of the states that it has saved before restores.
    """

    ID: str
    Name: str
    Address: str
    SerfStatus: str
    Version: str
    Leader: bool
    LastContact: str
    LastTerm: int
    LastIndex: int
    Healthy: bool
    Voter: bool
    DiskFreeBytes: NotRequired[int]
    DiskTotalBytes: NotRequired[int]
    FsyncP99Ms: NotRequired[float]
    StoreBytes: NotRequired[int]
    QuotaBytes: NotRequired[int]
    QuotaByDisk: NotRequired[bool]
    QuotaByMemory: NotRequired[bool]
    DialFailure: NotRequired[str]
    CopiesAt: NotRequired[list[str]]
    ReplacementAt: NotRequired[str]
    SyncMs: NotRequired[int]
    RoundTripMs: NotRequired[int]
    ReachedThrough: NotRequired[str]
    Overload: NotRequired[str]
    Backup: NotRequired[BackupJson]
    HistoryProblem: NotRequired[str]
    UndoFiles: NotRequired[int]
    FeatureLevelHeld: NotRequired[int]


class ExpiryHoldJson(TypedDict):
    """Silent hosts stay in discovery. If nothing changes, the next leaves in `LeftSeconds`."""

    Reason: str
    Hosts: int
    SilentHosts: int
    LeftSeconds: int


class ClusterHealthJson(TypedDict):
    """Health of the cluster. `FailureTolerance` is the number of servers that may fail.

    `ExpiryHold` is not in Consul, and missing while leases expire on time.
    """

    Healthy: bool
    FailureTolerance: int
    Servers: list[ServerHealthJson]
    ExpiryHold: NotRequired[ExpiryHoldJson]
