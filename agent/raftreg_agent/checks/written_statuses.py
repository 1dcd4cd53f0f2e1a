"""Logs the statuses that clients write for hosts without an agent, which no probe has seen."""

from collections.abc import Callable

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import ALL, Topic
from raftreg.core.view.delta import CatalogDelta
from raftreg.model import SERF_HEALTH, Check, Status
from raftreg.schema.catalog.checks import CheckDefinition, CheckKind
from raftreg.schema.catalog.external_checks import HOST_CHECK, external_definition, is_external
from raftreg_agent.checks.change_log import ChangeLog


class WrittenStatuses:
    """Follows the catalog of a server, and logs changed statuses while that server leads.

    Args:
        catalog: Returns the present catalog.
        servers_probe: Returns whether servers run the checks of an instance, by node and id. They
            log these results themselves.
    """

    def __init__(
        self, catalog: Callable[[], Catalog], *, servers_probe: Callable[[str, str], bool]
    ) -> None:
        self._catalog = catalog
        self._servers_probe = servers_probe
        self._log = ChangeLog("external_check_changed")
        #: The checks that do not pass, by node and id; None while this server does not lead.
        self._failing: dict[tuple[str, str], Status] | None = None

    def restart(self, *, leads: bool) -> None:
        """Take the present statuses as known."""
        rows = map(self._catalog().checks_by_state, (Status.WARNING, Status.CRITICAL))
        self._failing = (
            {(row.node, row.check_id): row.status for each in rows for row in each}
            if leads
            else None
        )

    def changed(self, topics: tuple[Topic, ...], deltas: tuple[CatalogDelta, ...], _: int) -> None:
        """Follow the changes of a log entry. A new check counts as changed unless it passes."""
        if self._failing is None:
            return
        if ALL in topics:
            self.restart(leads=True)
            return
        for delta in deltas:
            if delta.kind == "check":
                before = self._failing.pop((delta.node, delta.id), Status.PASSING)
                if isinstance(row := delta.row, Check):
                    if row.status is not Status.PASSING:
                        self._failing[delta.node, delta.id] = row.status
                    if row.status is not before:
                        self._write(row)

    def _write(self, row: Check) -> None:
        catalog = self._catalog()
        if catalog.check(row.node, SERF_HEALTH) is not None:
            return  # its agent has logged it
        definition = external_definition(row) or CheckDefinition(
            check_id=row.check_id, name=row.name, kind=CheckKind.TTL, service_id=row.service_id
        )
        is_probed = row.check_id == HOST_CHECK or definition.kind is not CheckKind.TTL
        is_probed = is_probed and self._servers_probe(row.node, row.service_id)
        if not (is_probed and is_external(catalog.nodes.get(row.node))):
            self._log.changed(row.node, definition, row.status, row.output)
