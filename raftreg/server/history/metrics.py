"""Metrics of the history of changes."""

import math
from collections.abc import Iterator

from prometheus_client.core import Metric
from prometheus_client.registry import Collector

from raftreg.server.gauges import gauge
from raftreg.server.history.recorder import Recorder


class HistoryCollector(Collector):
    """Collects how far the history of changes reaches, unless it is off."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        if not self._recorder.is_on:
            return
        found = self._recorder.coverage()
        begin_s, gaps = found.begin_ms / 1000 or math.nan, {gap for _, gap in found.gaps}
        yield gauge("history_begin_timestamp_seconds", "Start of this server's history", begin_s)
        yield gauge("history_gaps", "Stretches since then without records", len(gaps))
        yield gauge("history_size_bytes", "Size of the history's files", found.size_bytes)
        yield gauge("history_failing", "1 while the history has a failure", bool(found.failure))
