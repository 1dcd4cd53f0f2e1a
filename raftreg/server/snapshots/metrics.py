"""Metrics of the scheduled backups."""

import math
from collections.abc import Iterator

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from raftreg.server.gauges import gauge
from raftreg.server.snapshots.backups import Backups


class BackupCollector(Collector):
    """Collects age and failure of the scheduled backups, unless they are off."""

    def __init__(self, backups: Backups) -> None:
        self._backups = backups

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        report = self._backups.report()
        if report is None:
            return
        age_s = math.nan if report.age_s is None else report.age_s
        yield gauge("backup_age_seconds", "Age of this server's newest backup", age_s)
        yield gauge("backup_failing", "1 while backups fail or are overdue", bool(report.problem))
