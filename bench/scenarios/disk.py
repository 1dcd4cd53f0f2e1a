"""Measures the disk alone, whose latency is the lower limit of every write."""

import asyncio
import os
import tempfile
import time

from bench.measurement import RunSettings, milliseconds
from bench.report import Row
from raftreg.runtime.durable import sync_data

RECORD_BYTES = 230  #: size of a write of 200 B in the log


async def run(settings: RunSettings) -> list[Row]:
    """Append and sync small records, one after the other."""
    settings.say("fdatasync of small appends")
    times_s = await asyncio.to_thread(_sync_often, settings, 200 if settings.quick else 1000)
    p50, p99 = milliseconds(times_s, 0.5), milliseconds(times_s, 0.99)
    return [Row(name="append and fdatasync", unit="ms", samples=[p50], note=f"p99 {p99:.2f} ms")]


def _sync_often(settings: RunSettings, times: int) -> list[float]:
    """Return the sorted times of synced writes of one record."""
    with tempfile.NamedTemporaryFile(prefix="raftreg-bench-", dir=settings.directory) as file:
        handle, record = file.fileno(), b"r" * RECORD_BYTES
        taken_s = []
        for _ in range(times):
            began = time.perf_counter()
            os.write(handle, record)
            sync_data(handle)
            taken_s.append(time.perf_counter() - began)
    return sorted(taken_s)
