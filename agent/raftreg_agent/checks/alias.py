"""Alias checks of this host, which copy the status of another service or node.

Those of local services are updated after each local change, those of other hosts every second.
"""

import asyncio
from collections.abc import Callable, Iterable

from raftreg.core.catalog.table import Catalog
from raftreg.core.results import quoted
from raftreg.model import Check, Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg_agent.checks.machine import SEVERITY, CheckResult
from raftreg_agent.registration.state import LocalState

REMOTE_EVERY_S = 1.0


class AliasChecks:
    """Keeps the status of alias checks up to date.

    Args:
        state: Services and checks of this host.
        catalog: Returns the catalog, for other hosts.
        now: Returns monotonic seconds.
        edge: Called after a status changed.

    Attributes:
        is_loading: The catalog is being read from disk. Checks of other hosts keep their status.
    """

    def __init__(
        self,
        state: LocalState,
        catalog: Callable[[], Catalog],
        now: Callable[[], float],
        edge: Callable[[], None],
    ) -> None:
        self._state = state
        self._catalog = catalog
        self._now = now
        self._edge = edge
        self.is_loading = False
        self._ids: dict[str, None] = {}
        self._changed = asyncio.Event()
        state.on_edge(lambda _: self._changed.set())
        state.on_service(self._changed.set)

    def put(self, check: CheckDefinition) -> None:
        """Add or replace a check. A definition that is no alias removes it here."""
        if check.kind is CheckKind.ALIAS:
            self._ids[check.check_id] = None
            self._changed.set()
        else:
            self.remove(check.check_id)

    def remove(self, check_id: str) -> None:
        """Remove a check; nothing happens if it is unknown."""
        self._ids.pop(check_id, None)

    async def run(self) -> None:
        """Update the checks until cancelled."""
        while True:
            self._changed.clear()
            remote = self.update()
            try:
                async with asyncio.timeout(REMOTE_EVERY_S if remote else None):
                    await self._changed.wait()
            except TimeoutError:
                continue

    def update(self) -> bool:
        """Update every alias check.

        Returns:
            True if one refers to another host: its changes are only seen by polling.
        """
        remote, edge = False, False
        for check_id in self._ids:
            definition = self._state.checks[check_id].definition
            is_remote = definition.alias_node not in {"", self._state.node.name}
            remote |= is_remote
            if not (is_remote and self.is_loading):
                edge |= self._state.mirror(check_id, self._result(definition), self._now())
        if edge:
            self._edge()
        return remote

    def _result(self, check: CheckDefinition) -> CheckResult:
        node, service = check.alias_node or self._state.node.name, check.alias_service
        what = f"Service {service!r} on node {node!r}" if service else f"Node {node!r}"
        local = node == self._state.node.name
        exists, rows = self._local(service) if local else self._remote(node, service)
        return alias_result(what, exists, (row for row in rows if row.check_id != check.check_id))

    def _local(self, service: str) -> tuple[bool, list[Check]]:
        """Return whether the host or its service exists, and their checks."""
        state = self._state
        checks = [*state.node_checks(), *(state.checks_of(service) if service else ())]
        return not service or service in state.services, checks

    def _remote(self, node: str, service: str) -> tuple[bool, list[Check]]:
        """Return the same for another host. Its lease is among the checks."""
        catalog = self._catalog()
        exists = catalog.service(node, service) is not None if service else node in catalog.nodes
        return exists, [row for row in catalog.checks_of(node) if row.service_id in {"", service}]


def alias_result(what: str, exists: bool, checks: Iterable[Check]) -> CheckResult:
    """Return the status of an alias check: the worst status of the checks that it refers to.

    Args:
        what: Name of the service or node, for the output.
        exists: False if it is unknown, which is critical.
        checks: Its checks; for a service also those of its node.
    """
    if not exists:
        return CheckResult(Status.CRITICAL, f"{what} could not be found")
    worst = max(checks, key=lambda check: SEVERITY[check.status], default=None)
    if worst is None:
        return CheckResult(Status.PASSING, "No checks found.")
    if worst.status is Status.PASSING:
        return CheckResult(Status.PASSING, "All checks passing.")
    name = worst.name or worst.check_id
    return CheckResult(worst.status, f"Aliased check {quoted(name)} failing: {worst.output}")
