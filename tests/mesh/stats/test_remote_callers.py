"""A datacenter counts the calls from other datacenters, and does not take them for local ones."""

from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg.dataplane.telemetry.telemetry import Telemetry
from raftreg.mesh.events import CallEnded, Result
from raftreg.mesh.stats.callers import RecentCallers
from raftreg.mesh.stats.own_rows import own_rows
from raftreg.mesh.stats.report import MeshReport
from raftreg.mesh.types import Reason
from raftreg.runtime.steps import at_once


def report():
    """Return the report of the sidecar of api, which web has called from here and from west."""
    telemetry = Telemetry()
    for datacenter in ("", "west"):
        for result, reason, status in (
            (Result.ANSWERED, None, 200),
            (Result.REFUSED, Reason.DENIED, 403),
        ):
            ended = CallEnded("api", "/", "web", result, reason, status, 1, 0.01, datacenter)
            telemetry.inbound.tell(ended)
    return MeshReport(reporter="a", traffic=telemetry.take().traffic.report(1, 2.0), service="api")


def test_the_called_sidecar_reports_them():
    rows = {(row.key.source, row.count, row.denied) for row in report().traffic.rows}
    assert rows == {("@west/web", 1, 0), ("@west/web", 1, 1)}


def test_only_the_called_service_speaks_for_them():
    for name, count in (("api", 2), ("web", 0), ("@west/web", 0)):
        found = at_once(own_rows(report(), name.__eq__, Catalog(), ConfigTable()))
        assert len(found.traffic.rows) == count


def test_local_routes_and_intentions_are_not_checked_for_them():
    callers = RecentCallers()
    callers.add(report().traffic.rows, 0.0)
    assert list(callers.recent(0.0)) == []
