"""The running registrar: takes the lock, lists the cluster, then exports and imports.

After any failure of either side it frees the lock and starts again with complete lists. So it never
acts on a copy that has missed events, and a replica that reaches both sides takes over.
"""

import asyncio
import platform
from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import structlog

from raftreg.client.retry import Backoff
from raftreg.errors import RaftregError
from raftreg.problems.work import note
from raftreg_cli.kubernetes.api import NODES, SERVICES, SLICES, Kubernetes, path_of
from raftreg_cli.kubernetes.exporter import Exporter
from raftreg_cli.kubernetes.importer import Importer
from raftreg_cli.kubernetes.objects import Cluster, Node, Service, Slice
from raftreg_cli.kubernetes.writer import NameTaken, Writer
from raftreg_cli.mistakes import MistakeLog

_BACKOFF: Final = Backoff(first_s=0.5, max_s=5.0)
#: A failure after this time without one has a short backoff again, and is logged again.
_STEADY_S: Final = 60.0

_log = structlog.get_logger(__name__)


class Registrar:
    """One replica of the registrar.

    Args:
        writer: Access to the registry.
        kubernetes: Client of Kubernetes.
        namespaces: The namespaces to export from and import to; empty: all.
        export_all: Export Services without the annotation, too.
    """

    def __init__(
        self, writer: Writer, kubernetes: Kubernetes, namespaces: Sequence[str], *, export_all: bool
    ) -> None:
        self._writer = writer
        self._kubernetes = kubernetes
        self._namespaces = set(namespaces) or {""}
        self._export_all = export_all
        self._export_log, self._import_log = MistakeLog(), MistakeLog()
        self._logged_failure = ""

    async def run(self) -> None:
        """Work until the task is cancelled. Raises `NameTaken` if the node has another owner."""
        client, failures = self._writer.client, 0
        _log.info("registrar_started", node=self._writer.node)
        while True:
            began_at = client.clock.monotonic()
            error = await self._until_failure()
            if isinstance(error, NameTaken):
                raise error
            note("The registrar", str(error))
            if client.clock.monotonic() - began_at > _STEADY_S:
                failures, self._logged_failure = 0, ""
            if str(error) != self._logged_failure:
                self._logged_failure = str(error)
                _log.warning("registrar_retries", reason=str(error))
            await asyncio.sleep(_BACKOFF.delay_s(failures, client.rng))
            failures += 1

    async def _until_failure(self) -> BaseException:
        """Wait for the lock and work; return the first error of either side."""
        try:
            cluster_id = await self._kubernetes.cluster_id()
            async with self._writer.holding(cluster_id, platform.node()):
                await self._work()
        except* RaftregError as errors:
            first: BaseException = errors
            while isinstance(first, BaseExceptionGroup):
                first = first.exceptions[0]
        return first

    async def _work(self) -> None:
        """Follow the cluster, and compare once all of its lists are complete."""
        cluster = Cluster()
        exporter = Exporter(self._writer, cluster, self._export_log, export_all=self._export_all)
        importer = Importer(self._writer, self._kubernetes, cluster, self._import_log)
        sources: list[tuple[str, Any, Any]] = [(path_of(NODES), Node, cluster.nodes)]
        for namespace in self._namespaces:
            sources.append((path_of(SERVICES, namespace), Service, cluster.services))
            sources.append((path_of(SLICES, namespace), Slice, cluster.slices))
        lists = [asyncio.Event() for _ in sources]

        def changed(listed: asyncio.Event) -> None:
            for event in (listed, exporter.changed, importer.changed):
                event.set()

        async with asyncio.TaskGroup() as group:
            for source, listed in zip(sources, lists, strict=True):
                group.create_task(self._kubernetes.follow(*source, partial(changed, listed)))
            for listed in lists:
                await listed.wait()
            _log.info("registrar_leads", node=self._writer.node)
            self._logged_failure = ""
            group.create_task(exporter.run())
            group.create_task(importer.run())
