"""Writes the instances of exported Services to the registry."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

import msgspec
import structlog

from raftreg.client.cluster import kv_op
from raftreg.client.options import segment
from raftreg.model import KUBERNETES_TIMES, SERF_HEALTH, TXN_OPERATIONS_MAX
from raftreg_cli.batches import batches
from raftreg_cli.kubernetes import export_plan
from raftreg_cli.kubernetes.changed import Changed
from raftreg_cli.kubernetes.export_plan import CHECK, Change, Instance, Instances
from raftreg_cli.kubernetes.objects import Cluster, subject
from raftreg_cli.kubernetes.writer import Writer
from raftreg_cli.mistakes import Mistake, MistakeLog

#: A change has two operations, and each transaction one more for the lock.
_BATCH_CHANGES_MAX: Final = (TXN_OPERATIONS_MAX - 1) // 2
#: After so many changes the next comparison puts the urgent ones first again.
_ROUND_CHANGES_MAX: Final = 8 * _BATCH_CHANGES_MAX
_COMPARED_AFTER_S: Final = 10.0
_READ_AFTER_S: Final = 60.0

_log = structlog.get_logger(__name__)


class _Service(msgspec.Struct, rename="pascal", gc=False):
    id: str = msgspec.field(name="ID")
    service: str
    address: str = ""
    port: int = 0
    tags: tuple[str, ...] | None = None
    meta: dict[str, str] | None = None


class _Services(msgspec.Struct, rename="pascal"):
    services: list[_Service] | None = None


class _Row(msgspec.Struct, rename="pascal", gc=False):
    """A check or a node."""

    node: str
    address: str = ""
    check_id: str = msgspec.field(name="CheckID", default="")
    status: str = ""


class Exporter:
    """Keeps the registrar's node equal to the cluster, while the lock is held.

    Only the holder writes that node. So it is read once a minute, for changes by people, and not
    for each comparison.

    Args:
        writer: Access to the registry.
        cluster: The objects, which others keep up to date.
        log: Gets the mistakes.
        export_all: Export Services without the annotation, too.

    Attributes:
        changed: Set it when `cluster` has changed.
    """

    def __init__(
        self, writer: Writer, cluster: Cluster, log: MistakeLog, *, export_all: bool
    ) -> None:
        self.changed = Changed()
        self._writer = writer
        self._client = writer.client
        self._cluster = cluster
        self._log = log
        self._export_all = export_all
        self._registered: Instances = {}
        self._agents: set[str] = set()
        self._refusals: dict[str, Mistake] = {}
        #: Changes that were refused since the last read.
        self._skipped: dict[str, Instance | None] = {}

    async def run(self) -> None:
        """Compare and write, after each change and every 10 s, until the registry fails."""
        clock = self._client.clock
        read_at = store_at = clock.monotonic()
        while True:
            if clock.monotonic() >= read_at:
                await self._read()
                read_at = clock.monotonic() + _READ_AFTER_S
            self.changed.clear()
            due = self._compare()
            async with asyncio.TaskGroup() as group:
                for batch in batches(due, _BATCH_CHANGES_MAX):
                    group.create_task(self._write(batch))
            if clock.monotonic() >= store_at:
                await self._store_time()
                store_at = clock.monotonic() + _COMPARED_AFTER_S
            if not due:
                await self.changed.next_comparison(store_at - clock.monotonic())

    def _compare(self) -> list[Change]:
        """Log new mistakes, and return the changes of the next round."""
        cluster, registered = self._cluster, self._registered
        found, mistakes = export_plan.wanted(cluster, registered, export_all=self._export_all)
        changes = export_plan.changes(registered, found)
        self._refusals = {key: self._refusals[key] for key, _ in changes if key in self._refusals}
        twice = export_plan.with_agents(cluster, found, self._agents)
        self._log.update([*mistakes, *twice, *self._refusals.values()])
        due = [(key, new) for key, new in changes if self._skipped.get(key, False) != new]
        return due[:_ROUND_CHANGES_MAX]

    async def _read(self) -> None:
        """Read the own instances, and the addresses of agents."""
        await self._writer.claim_node()
        node = segment(self._writer.node)
        own = await self._get(f"/v1/catalog/node-services/{node}", _Services)
        checks = await self._get(f"/v1/health/node/{node}", list[_Row])
        ready = {row.check_id: row.status == "passing" for row in checks}
        self._registered = {
            row.id: Instance(
                row.service,
                row.address,
                row.port,
                row.tags or (),
                row.meta or {},
                ready.get(CHECK + row.id),
            )
            for row in own.services or ()
        }
        self._skipped.clear()
        nodes = await self._get("/v1/catalog/nodes", list[_Row])
        leases = await self._get(
            "/v1/health/state/passing", list[_Row], f'CheckID=="{SERF_HEALTH}"'
        )
        alive = {row.node for row in leases}
        self._agents = {row.address for row in nodes if row.node in alive}

    async def _get(self, path: str, kind: Any, filter_: str | None = None) -> Any:
        return (await self._client.request("GET", path, params={"filter": filter_})).json(kind)

    async def _write(self, batch: Sequence[Change]) -> None:
        """Run a transaction. A refused change is skipped; the next round repeats the others."""
        parts = [(c, op) for c in batch for op in export_plan.operations(self._writer.node, c)]
        errors = await self._writer.run([operation for _, operation in parts])
        if len(batch) > 1 and errors and errors[0][0] is None:  # search for the refused change
            await self._write(batch[: len(batch) // 2])
            await self._write(batch[len(batch) // 2 :])
            return
        for number, reason in reversed(errors):  # the first error of a change is the cause
            self._skip(parts[number or 0][0], reason)
        if not errors:
            self._record(batch)

    def _skip(self, change: Change, reason: str) -> None:
        key, new = change
        where = subject((new or self._registered[key]).service)
        self._skipped[key] = new
        self._refusals[key] = Mistake(where, f"the registry refuses an instance: {reason}")

    def _record(self, batch: Sequence[Change]) -> None:
        for key, new in batch:
            self._skipped.pop(key, None)
            if new is None:
                del self._registered[key]
            else:
                self._registered[key] = new
        deleted = sum(new is None for _, new in batch)
        _log.info("instances_exported", written=len(batch) - deleted, deleted=deleted)

    async def _store_time(self) -> None:
        """Store the time of this comparison, for `raftreg status` and the servers' metric."""
        node, now = self._writer.node, str(int(self._client.clock.wall()))
        for _, reason in await self._writer.run([kv_op("set", KUBERNETES_TIMES + node, now)]):
            _log.warning("comparison_not_stored", reason=reason)
