"""Fills the EndpointSlices of Services that import a service of the registry."""

import asyncio
from http import HTTPStatus
from typing import Final

import structlog

from raftreg.client import records
from raftreg.client.http import FILTERED_HEADER
from raftreg.client.options import segment
from raftreg.errors import Forbidden, RaftregError
from raftreg.read_scopes import UNREADABLE_HEADER
from raftreg_cli.kubernetes import import_plan
from raftreg_cli.kubernetes.api import SLICES, Kubernetes, KubernetesError, path_of
from raftreg_cli.kubernetes.changed import Changed
from raftreg_cli.kubernetes.import_plan import Answer, Write
from raftreg_cli.kubernetes.objects import Cluster, Key, Slice, subject
from raftreg_cli.kubernetes.writer import Writer
from raftreg_cli.mistakes import Mistake, MistakeLog

#: A changed permission wakes no blocking query, so each one ends after this time.
_BLOCKED_S: Final = 30.0
_READ_PAUSE_S: Final = 0.1
_RETRY_S: Final = 5.0

_log = structlog.get_logger(__name__)


class Importer:
    """Keeps the imported slices equal to the registry, while the lock is held.

    Args:
        writer: Access to the registry.
        kubernetes: Client of Kubernetes.
        cluster: The objects, which others keep up to date.
        log: Gets the mistakes.

    Attributes:
        changed: Set it when `cluster` has changed.
    """

    def __init__(
        self, writer: Writer, kubernetes: Kubernetes, cluster: Cluster, log: MistakeLog
    ) -> None:
        self.changed = Changed()
        self._writer = writer
        self._kubernetes = kubernetes
        self._cluster = cluster
        self._log = log
        self._answers: dict[str, Answer] = {}
        self._watches: dict[str, asyncio.Task[None]] = {}
        #: For each slice whose write was refused: the time of the next attempt, and the reason.
        self._refused: dict[Key, tuple[float, Mistake]] = {}

    async def run(self) -> None:
        """Compare and write after each change, until the lock is lost or Kubernetes fails."""
        async with asyncio.TaskGroup() as group:
            while True:
                self.changed.clear()
                plan = import_plan.plan(self._cluster, self._answers)
                self._watch(plan.names, group)
                await self._write_all(plan.writes)
                self._log.update([*plan.mistakes, *(each for _, each in self._refused.values())])
                await self.changed.next_comparison(_RETRY_S)

    def _watch(self, names: set[str], group: asyncio.TaskGroup) -> None:
        """Watch exactly these services."""
        for name in self._watches.keys() - names:
            self._watches.pop(name).cancel()
            self._answers.pop(name, None)
        for name in names - self._watches.keys():
            self._watches[name] = group.create_task(self._follow(name))

    async def _follow(self, name: str) -> None:
        """Keep the answer for a service up to date, by linearizable reads."""
        client, index = self._writer.client, 0
        while True:
            try:
                response = await client.request(
                    "GET",
                    f"/v1/health/service/{segment(name)}",
                    params={"index": index or None, "wait": records.duration_text(_BLOCKED_S)},
                    wait_s=_BLOCKED_S if index else 0.0,
                )
                if FILTERED_HEADER in response.headers or UNREADABLE_HEADER in response.headers:
                    raise Forbidden("the token may not read all of its instances and their nodes")
                answer = import_plan.answer_of(records.health_entries(response), self._writer.node)
                index, pause_s = response.index, _READ_PAUSE_S
            except RaftregError as error:
                answer, index, pause_s = import_plan.failed(error.message), 0, _RETRY_S
            if self._answers.get(name) != answer:
                self._answers[name] = answer
                self.changed.set()
            await asyncio.sleep(pause_s)

    async def _write_all(self, writes: list[Write]) -> None:
        """Send the writes of a plan, except those that were just refused."""
        now, keys = self._writer.client.clock.monotonic(), {write.slice.key for write in writes}
        self._refused = {key: row for key, row in self._refused.items() if key in keys}
        waiting = {key for key, (retry_at, _) in self._refused.items() if retry_at > now}
        if keys - waiting:
            # The plan is older than this check of the lock. So a later holder's write changes the
            # version that a write of the plan expects.
            await self._writer.run()
        for method, each in writes:
            if each.key not in waiting and (reason := await self._write(method, each)):
                self._refused[each.key] = (now + _RETRY_S, Mistake(subject(each.service), reason))

    async def _write(self, method: str, each: Slice) -> str:
        """Send a write, and return why it was refused; "" if it was not, or only came too late."""
        namespace, name = each.key
        path = path_of(SLICES, namespace) + ("" if method == "POST" else f"/{name}")
        expected = {"preconditions": {"resourceVersion": each.metadata.resource_version}}
        try:
            await self._kubernetes.write(method, path, expected if method == "DELETE" else each)
        except KubernetesError as error:
            if not error.status:
                raise
            is_late = error.status in (HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT)
            return "" if is_late else error.message
        event = "slice_deleted" if method == "DELETE" else "slice_written"
        _log.info(event, slice=f"{namespace}/{name}")
        return ""
