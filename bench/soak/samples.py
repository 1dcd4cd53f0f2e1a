"""Measures the processes of a site."""

from __future__ import annotations

import asyncio
import contextlib
import gzip
from pathlib import Path

import aiohttp
import psutil

from bench.soak.site import SERVERS, Site
from bench.soak.verdict import Measure, Values
from raftreg.errors import RaftregError


async def measure(site: Site) -> Values:
    """Return the present values. Those of a process that has ended or is silent are missing."""
    values: Values = {each: {} for each in Measure}
    with contextlib.suppress(RaftregError):
        archive = await site.clients[SERVERS[0]].request("GET", "/v1/snapshot")
        values[Measure.SNAPSHOT]["cluster"] = len(gzip.decompress(archive.body))
    for name, watched in site.watched.items():
        process = watched.process
        with contextlib.suppress(psutil.Error, aiohttp.ClientError, TimeoutError):
            if not process.is_running() or process.status() == psutil.STATUS_ZOMBIE:
                continue
            values[Measure.MEMORY][name] = process.memory_info().rss
            values[Measure.DESCRIPTORS][name] = process.num_fds()
            values[Measure.CPU][name] = sum(process.cpu_times()[:2])
            if watched.data_dir:
                data, history = await asyncio.to_thread(_sizes_bytes, watched.data_dir)
                values[Measure.DATA][name] = data
                if history:
                    values[Measure.HISTORY][name] = history
            if watched.metrics:
                url = f"http://{watched.metrics}/metrics"
                async with site.http.get(url, raise_for_status=True) as response:
                    lines = (await response.read()).splitlines()
                values[Measure.SERIES][name] = sum(line[:1].isalpha() for line in lines)
    return values


def _sizes_bytes(data_dir: Path) -> tuple[int, int]:
    """Return the size of a data directory without its history and backups, and their size."""
    sizes = [0, 0]
    for path in data_dir.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            sizes[path.parent.name in ("history", "backups")] += path.stat().st_size
    return sizes[0], sizes[1]
