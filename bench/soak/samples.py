"""Measures the processes of a site."""

import asyncio
import contextlib
import gzip
from collections import Counter
from pathlib import Path
from typing import Final

import aiohttp
import psutil

from bench.soak.site import SERVERS, Site
from bench.soak.verdict import Measure, Values
from raftreg.core.snapshots.layout import FRAME, MAGIC
from raftreg.core.snapshots.tables import Table
from raftreg.errors import RaftregError
from raftreg.raft.storage.snapshots import is_snapshot_name
from raftreg_agent.registration.store import LOG_NAME, RESULTS_NAME

#: Length, checksum and kind of a chunk in a snapshot file of Raft.
_CHUNK_HEAD_BYTES: Final = 9
#: Parts of the names of files that grow and are then compacted, each with a period of its own.
_LOGS: Final = (".seg", LOG_NAME, RESULTS_NAME)


async def measure(site: Site) -> Values:
    """Return the present values. Those of a process that has ended or is silent are missing."""
    values: Values = {each: {} for each in Measure}
    with contextlib.suppress(RaftregError):
        archive = await site.clients[SERVERS[0]].request("GET", "/v1/snapshot")
        tables = _table_bytes(gzip.decompress(archive.body))
        values[Measure.VERSIONS]["cluster"] = tables.pop(Table.CONFIG_HISTORY, 0)
        values[Measure.SNAPSHOT]["cluster"] = tables.total()
    for name, watched in site.watched.items():
        process = watched.process
        with contextlib.suppress(psutil.Error, aiohttp.ClientError, TimeoutError):
            if not process.is_running() or process.status() == psutil.STATUS_ZOMBIE:
                continue
            values[Measure.MEMORY][name] = watched.memory_bytes()
            values[Measure.DESCRIPTORS][name] = process.num_fds()
            values[Measure.CPU][name] = round(sum(process.cpu_times()[:2]), 2)
            if watched.data_dir:
                data, history = await asyncio.to_thread(_sizes_bytes, watched.data_dir)
                values[Measure.DATA] |= {f"{name}/{kind}": size for kind, size in data.items()}
                if history:
                    values[Measure.HISTORY][name] = history
            if watched.metrics:
                url = f"http://{watched.metrics}/metrics"
                async with site.http.get(url, raise_for_status=True) as response:
                    lines = (await response.read()).splitlines()
                values[Measure.SERIES][name] = sum(line[:1].isalpha() for line in lines)
    return values


def _sizes_bytes(data_dir: Path) -> tuple[Counter[str], int]:
    """Return the size of each kind of file without history and backups, and the size of those."""
    data, history = Counter[str](), 0
    for path in data_dir.rglob("*"):
        with contextlib.suppress(FileNotFoundError):
            size, past = path.stat().st_size, 0
            if path.parent.name in ("history", "backups"):
                past = size
            elif is_snapshot_name(path.name):
                past = _table_bytes(path.read_bytes(), _CHUNK_HEAD_BYTES)[Table.CONFIG_HISTORY]
            data[next((kind for kind in _LOGS if kind in path.name), "other")] += size - past
            history += past
    return data, history


def _table_bytes(file: bytes, gap_bytes: int = 0) -> Counter[int]:
    """Return the size of each table in a file with a snapshot, whose frames follow gaps."""
    sizes: Counter[int] = Counter()
    at = file.index(MAGIC) + len(MAGIC)
    while Table.TRAILER not in sizes:
        number, size, _ = FRAME.unpack_from(file, at + gap_bytes)
        sizes[number] += size
        at += gap_bytes + FRAME.size + size
    return sizes
