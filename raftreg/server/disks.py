"""Disk space and sync times of all servers, for `/v1/operator/autopilot/health`.

Each server measures its own disk and reports to the leader, which keeps the latest reports in
memory. The response to a report has those of all servers.
"""

from __future__ import annotations

import asyncio
import shutil
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
import structlog

from raftreg.clock import Clock
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI
from raftreg.raft.metrics import Distribution
from raftreg.server.leader_channel import LeaderChannel, LeaderRequest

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
    """

    server: str
    free_bytes: int | None = None
    total_bytes: int | None = None
    fsync_ms: float | None = None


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
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        leader: LeaderChannel,
        clock: Clock,
        directory: str,
        syncs: Callable[[], Distribution | None],
    ) -> None:
        self._replica = replica
        self._leader = leader
        self._clock = clock
        self._directory = directory
        self._syncs = syncs
        self._times = SyncTimes()
        self._own: DiskReport | None = None
        #: By id of the server, with the time of their arrival.
        self._reports: dict[str, tuple[float, DiskReport]] = {}
        leader.handle(_REPORT, self._take)

    async def known(self, *, stale: bool = False) -> Mapping[str, DiskReport]:
        """Return the reports of all servers by id.

        Only that of this server if `stale` is set, or if the leader runs an earlier version. None
        shortly after the start.
        """
        if self._own is None:
            return {}
        reports: tuple[DiskReport, ...] = (self._own,)
        if not stale:
            with suppress(RaftregError):
                reports = (await self._leader.send(_REPORT, self._own)).reports
        return {report.server: report for report in reports}

    async def run(self) -> None:
        """Measure and report regularly, until cancelled."""
        while True:
            self._own = await self._measure()
            try:
                await self._leader.send(_REPORT, self._own)
            except RaftregError as error:
                _log.debug("disk_not_reported", reason=error.message)
            await asyncio.sleep(PERIOD_S)

    async def _measure(self) -> DiskReport:
        """Measure the disk, in a thread: a disk that hangs must not block the server."""
        report, syncs = DiskReport(server=self._replica.status().id), self._syncs()
        if syncs is None:
            return report
        report = msgspec.structs.replace(report, fsync_ms=self._times.turn(syncs))
        try:
            usage = await asyncio.to_thread(shutil.disk_usage, self._directory)
        except OSError as error:
            _log.debug("disk_not_measured", reason=error.strerror)
            return report
        # Blocks that only root can use are no part of the total.
        total = usage.used + usage.free
        return msgspec.structs.replace(report, free_bytes=usage.free, total_bytes=total)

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
