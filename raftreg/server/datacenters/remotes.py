"""Keeps a `Remote` for each row of a datacenter. Without rows nothing runs."""

import asyncio
import math
import shutil
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final

from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ACL, ALL, Topic, fold
from raftreg.core.datacenters.directory import TOPIC
from raftreg.errors import NoLeader, NotProposed
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.runtime.background import keep_running, logged_errors
from raftreg.server.context import Context
from raftreg.server.datacenters.catalog_copy import CatalogCopy
from raftreg.server.datacenters.own_profile import OwnProfile
from raftreg.server.datacenters.remote import Remote
from raftreg.server.reads import ACCESS_SETTINGS

#: Longest wait of a lookup for the first copy. An agent tries another server after 3 s.
FIRST_COPY_S: Final = 2.5
_CAS_EVERY_S: Final = 2.0
_SAVE_S: Final = 5.0
_METRICS: Final = {
    "raftreg_datacenter_up": "1 while the copy of another datacenter is less than 10 s old",
    "raftreg_datacenter_copy_age_seconds": "Age of the copy of another datacenter",
    "raftreg_datacenter_rtt_seconds": "Round-trip time to another datacenter",
    "raftreg_datacenter_copy_bytes": "Size of that copy, as its limit counts it",
}


class Remotes(Collector):
    """The other datacenters. It also collects their metrics.

    Args:
        context: The parts of the server.
        rng: Source of jitter.
        directory: For the copies; None keeps them in memory only.

    Attributes:
        on_start, on_end: Called when the contact with a datacenter begins, and has ended.
    """

    def __init__(self, context: Context, rng: Random, directory: Path | None) -> None:
        self.own = OwnProfile(context)
        self.by_name: dict[str, Remote] = {}
        self.on_start: Callable[[], object] = lambda: None
        self.on_end: Callable[[Remote], object] = lambda _: None
        self._context, self._rng, self._directory = context, rng, directory
        self._changed, self._files_due = asyncio.Event(), asyncio.Event()
        context.machine.on_change(self._on_change, ignores_keys=True)

    def nearest_first(self) -> list[Remote]:
        """Return all of them; those that are down come last."""
        return sorted(
            self.by_name.values(),
            key=lambda each: (each.copy.is_down, each.rtt_s or math.inf, each.name),
        )

    def catalogs(self) -> dict[str, tuple[Catalog, bool]]:
        """Return each copy with `is_down`, in the same order."""
        return {each.name: (each.copy.catalog, each.copy.is_down) for each in self.nearest_first()}

    async def find(self, name: str) -> Remote | None:
        """Return a datacenter, also one that has just joined; None for an unknown name.

        Raises:
            NoLeader: This server has no data yet.
        """
        if fold(name) not in self.by_name:
            try:
                await self._context.replica.read_index(FIRST_COPY_S)
            except NoLeader:
                if not self._context.reads.has_data():
                    raise
        return self.by_name.get(fold(name))

    def unknown(self, name: str) -> NoPathToDatacenter:
        """Return the error for an unknown name."""
        joined = ", ".join(sorted(self.by_name))
        return NoPathToDatacenter(name, joined and f"joined are {joined}")

    async def copy_of(self, name: str) -> CatalogCopy:
        """Return the copy of a datacenter, of any age.

        Raises:
            NoPathToDatacenter: The name is unknown, or this server has no copy yet.
        """
        if (remote := await self.find(name)) is None:
            raise self.unknown(name)
        copy = remote.copy
        if copy.age_s is None and not remote.is_silent:
            with suppress(TimeoutError):
                async with asyncio.timeout(FIRST_COPY_S):
                    while copy.age_s is None:
                        await copy.hub.wait((), FIRST_COPY_S)
        if copy.age_s is None:
            raise NoPathToDatacenter(name, f"this server has no copy yet ({remote.reason})")
        return copy

    async def run(self) -> None:
        """Run the tasks of all datacenters until cancelled."""
        running: dict[Remote, asyncio.Task[None]] = {}
        self._follow_rows()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_running("datacenters", self._tend_files))
            while True:
                self._changed.clear()
                for remote in [each for each in running if each not in self.by_name.values()]:
                    running.pop(remote).cancel()
                    self.on_end(remote)
                for remote in (each for each in self.by_name.values() if each not in running):
                    directory = self._directory and self._directory / _folder(remote)
                    running[remote] = tasks.create_task(remote.run(directory))
                    self._files_due.set()
                    self.on_start()
                await self._changed.wait()

    async def stop(self) -> None:
        """End the waiting requests, and save the copies."""
        remotes = list(self.by_name.values())
        for remote in remotes:
            remote.end(NotProposed("this server is stopping: ask another one"))
        with suppress(TimeoutError):
            async with asyncio.timeout(_SAVE_S):
                for remote in remotes:
                    await remote.save()

    def collect(self) -> Iterator[Metric]:
        """Yield the metrics."""
        values = {
            name: (not it.copy.is_down, it.copy.age_s, it.rtt_s, it.copy.catalog.size_bytes)
            for name, it in self.by_name.items()
        }
        for column, (name, text) in enumerate(_METRICS.items()):
            family = GaugeMetricFamily(name, text, labels=["remote"])
            for remote, row in values.items():
                if (value := row[column]) is not None:
                    family.add_metric([remote], value)
            yield family

    async def _tend_files(self) -> None:
        """Read the own CAs, and delete former copies, apart from all that a disk must not stop."""
        while await self._files_due.wait():
            await self.own.read_cas()
            await asyncio.sleep(_CAS_EVERY_S)
            if not self.by_name:
                self._files_due.clear()
            if self._directory is not None:
                found: list[Path] = await asyncio.to_thread(list, self._directory.glob("*"))
                for path in found:
                    if path.name not in map(_folder, self.by_name.values()):
                        await asyncio.to_thread(shutil.rmtree, path, ignore_errors=True)

    def _on_change(self, topics: tuple[Topic, ...], *_: object) -> None:
        if not self.by_name and not self._context.machine.state.datacenters:
            return
        if TOPIC in topics or ALL in topics:
            self._follow_rows()
        if ACL in topics or ALL in topics:  # the rights of waiting callers may have changed
            is_all = ALL in topics or ACCESS_SETTINGS in topics
            woken = [ALL] if is_all else [each for each in topics if each[0].startswith(ACL[0])]
            for remote in self.by_name.values():
                remote.copy.hub.publish(woken)

    def _follow_rows(self) -> None:
        rows = self._context.machine.state.datacenters
        for name, remote in list(self.by_name.items()):
            if name not in rows or rows[name].secret_hash != remote.row.secret_hash:
                self.by_name.pop(name).end(NoPathToDatacenter(name, "it was removed"))
        for name, row in rows.items():
            with logged_errors("datacenters"):  # an error in a listener would stop the server
                if name not in self.by_name:
                    self.by_name[name] = Remote(row, self._context, self.own, self._rng)
                self.by_name[name].use(row)
        self._changed.set()


def _folder(remote: Remote) -> str:
    return f"{remote.name}-{remote.row.id}"
