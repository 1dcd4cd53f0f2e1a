"""Disk space, sync times and backups of all servers, for `/v1/operator/autopilot/health`.

Each server measures its own disk and reports to the leader, which keeps the latest reports in
memory. The response to a report has those of all servers, from which each one learns how large a
store the disks and the memory can hold.
"""

import asyncio
import math
import shutil
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
import structlog

from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.raft.metrics import Distribution
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leader_channel import LeaderChannel, LeaderRequest
from raftreg.server.history.recorder import Coverage
from raftreg.server.limits.quota import Quota
from raftreg.server.limits.usage import StoreUsage
from raftreg.server.snapshots.backups import BackupReport

PERIOD_S: Final = 5.0
#: A server without a report for longer is left out.
SILENT_S: Final = 4 * PERIOD_S
#: Periods that the time of syncs covers: a minute.
PERIODS: Final = 12
_QUANTILE: Final = 0.99

_log = structlog.get_logger(__name__)


class DiskReport(msgspec.Struct, frozen=True, kw_only=True):
    """Disk of a server.

    Attributes:
        server: Id of the server.
        free_bytes: Free space for its data; None: unknown.
        total_bytes: Size of the disk, as far as the server can use it; None: unknown.
        fsync_ms: Time within which 99 of 100 recent log syncs ended, rounded up to the next bucket
            of the metric; None: there were no syncs.
        store_bytes_max: Largest store for which this disk has room; None: unknown.
        memory_store_bytes_max: The same for the memory of the server.
        store: Size and quota of the store at this server; None: unknown.
        backup: Its scheduled backups; None: they are off, or unknown.
        history_problem: Lasting failure of its history; "" for none.
        undo_files: Number of the states that it has saved before restores.
    """

    server: str
    free_bytes: int | None = None
    total_bytes: int | None = None
    fsync_ms: float | None = None
    store_bytes_max: int | None = None
    memory_store_bytes_max: int | None = None
    store: StoreUsage | None = None
    backup: BackupReport | None = None
    history_problem: str = ""
    undo_files: int = 0


class _Known(msgspec.Struct, frozen=True):
    reports: tuple[DiskReport, ...]


_REPORT: Final = LeaderRequest(b"disk-report\n", DiskReport, _Known)


class Disks:
    """Reports the disk of this server, and keeps all reports while this server leads.

    Args:
        replica: Tells the id of this server.
        leader: Carries the reports.
        clock: Source of time.
        directory: Data directory.
        syncs: Returns the durations of log syncs; None: the log is in memory, so there is no disk
            to report.
        quota: Learns how large a store the disks can hold.
        backup: Returns the state of the scheduled backups.
        history: Returns the state of the history.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        leader: LeaderChannel,
        clock: Clock,
        directory: str,
        syncs: Callable[[], Distribution | None],
        quota: Quota,
        backup: Callable[[], BackupReport | None],
        history: Callable[[], Coverage],
    ) -> None:
        self._history = history
        self._quota = quota
        self._backup = backup
        self._replica = replica
        self._leader = leader
        self._clock = clock
        self._directory = directory
        self._syncs = syncs
        self._times = SyncTimes()
        self._own: DiskReport | None = None
        #: By id of the server, with the time of their arrival.
        self._reports: dict[str, tuple[float, DiskReport]] = {}
        #: Last `memory_store_bytes_max` of each member: one that is down must be able to return.
        self._memory_bytes: dict[str, int] = {}
        leader.handle(_REPORT, self._take)

    async def known(self, *, stale: bool = False) -> Mapping[str, DiskReport]:
        """Return the reports of all servers by id.

        Only that of this server if `stale` is set, or if no leader answers. None shortly
        after the start.
        """
        if self._own is None:
            return {}
        reports: tuple[DiskReport, ...] = (self._completed(self._own),)
        if not stale:
            with suppress(RaftregError):
                reports = (await self._leader.send(_REPORT, reports[0])).reports
        return {report.server: report for report in reports}

    def at_leader(self) -> Mapping[str, DiskReport]:
        """Return the same as `known`, while this server leads."""
        since_s = self._clock.monotonic() - SILENT_S
        reports = [each for at_s, each in self._reports.values() if at_s >= since_s]
        reports += [self._completed(self._own)] if self._own else []
        return {report.server: report for report in reports}

    async def run(self) -> None:
        """Measure and report regularly, until cancelled."""
        reports: tuple[DiskReport, ...] = ()
        while True:
            self._own = msgspec.structs.replace(
                await self._measure(), memory_store_bytes_max=self._quota.measure_memory()
            )
            self._limit_store((*reports, self._own))
            try:
                reports = (await self._leader.send(_REPORT, self._completed(self._own))).reports
                self._limit_store(reports)
                self._inherit(reports)
            except RaftregError as error:
                _log.debug("disk_not_reported", reason=error.message)
            await asyncio.sleep(PERIOD_S)

    def _inherit(self, reports: Sequence[DiskReport]) -> None:
        """Keep the leader's reports on a follower, so that an election interrupts no problem."""
        if self._replica.status().role is not Role.LEADER:
            self._reports = {each.server: (self._clock.monotonic(), each) for each in reports}

    def _completed(self, report: DiskReport) -> DiskReport:
        """Add what needs no measurement, as it is now."""
        return msgspec.structs.replace(
            report,
            store=self._quota.usage(),
            backup=self._backup(),
            history_problem=self._history().failure,
        )

    def _limit_store(self, reports: Sequence[DiskReport]) -> None:
        """Lower the quota to what disks and memory hold. The last report of each server counts."""
        sizes = {report.server: report.store_bytes_max for report in reports}
        status = self._replica.status()
        voters = [server.id for server in status.servers if server.voter] or [status.id]
        self._quota.disk_bytes = of_majority([sizes.get(voter) for voter in voters])
        known = self._memory_bytes | {
            each.server: size for each in reports if (size := each.memory_store_bytes_max)
        }
        members = {status.id, *(server.id for server in status.servers)}
        self._memory_bytes = {server: known[server] for server in members & known.keys()}
        self._quota.memory_bytes = min(self._memory_bytes.values(), default=sys.maxsize)

    async def _measure(self) -> DiskReport:
        """Measure the disk, in a thread: a disk that hangs must not block the server."""
        report, syncs = DiskReport(server=self._replica.status().id), self._syncs()
        if syncs is None:
            return report
        room_bytes = await self._replica.measure_disk()
        report = msgspec.structs.replace(
            report, fsync_ms=self._times.turn(syncs), store_bytes_max=room_bytes
        )
        try:
            free, total, undo_files = await asyncio.to_thread(self._read_directory)
        except OSError as error:
            _log.debug("disk_not_measured", reason=error.strerror)
            return report
        return msgspec.structs.replace(
            report, free_bytes=free, total_bytes=total, undo_files=undo_files
        )

    def _read_directory(self) -> tuple[int, int, int]:
        """Return the free and the total bytes of the disk, and the number of undo files."""
        usage = shutil.disk_usage(self._directory)
        undo_files = len([*Path(self._directory, "undo").glob("*.snap")])
        # Blocks that only root can use are no part of the total.
        return usage.free, usage.used + usage.free, undo_files

    async def _take(self, report: DiskReport) -> _Known:
        """Keep a report on the leader; return all recent ones."""
        now_s = self._clock.monotonic()
        self._reports[report.server] = now_s, report
        self._reports = {
            server: (at_s, each)
            for server, (at_s, each) in self._reports.items()
            if now_s - at_s <= SILENT_S
        }
        return _Known(tuple(each for _, each in self._reports.values()))


def of_majority(sizes: list[int | None]) -> int | None:
    """Return the largest size that a majority has room for; None, also in `sizes`, is no limit.

    The full disks of a minority must not stop the writes of the cluster.
    """
    return sorted(sizes, key=lambda size: math.inf if size is None else size)[(len(sizes) - 1) // 2]


class SyncTimes:
    """Duration of the log syncs in the last `PERIODS` periods."""

    def __init__(self) -> None:
        self._counts: deque[tuple[int, ...]] = deque(maxlen=PERIODS)

    def turn(self, syncs: Distribution) -> float | None:
        """End a period.

        Args:
            syncs: Durations of all syncs so far, in seconds.

        Returns:
            The upper bound, in milliseconds, of the bucket with the 99th percentile; of the last
            bucket its lower bound. None without syncs.
        """
        before = self._counts[0] if self._counts else (0,) * len(syncs.counts)
        self._counts.append(tuple(syncs.counts))
        recent = [now - old for now, old in zip(syncs.counts, before, strict=True)]
        wanted, total = _QUANTILE * sum(recent), 0
        if not wanted:
            return None
        for bound_s, count in zip(syncs.bounds, recent, strict=False):
            total += count
            if total >= wanted:
                return bound_s * 1000
        return syncs.bounds[-1] * 1000
