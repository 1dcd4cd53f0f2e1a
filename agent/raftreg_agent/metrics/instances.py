"""The gauge of instances by service and status. Pure.

Only the listener for metrics has it. `/v1/agent/metrics` needs no permission for services, so it
must not list them.
"""

from collections import Counter
from typing import Final

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.http.metrics.exposition import label
from raftreg.model import Status, worst_status
from raftreg.runtime.steps import Steps

NAME: Final = "raftreg_service_instances"
#: Of more services, those with the smallest share of critical instances are left out.
SERVICES_MAX: Final = 2000
_MAINTENANCE: Final = "maintenance"
_STATUSES: Final = (*(each.value for each in Status), _MAINTENANCE)


def instances_page(catalog: Catalog) -> Steps[bytes]:
    """Return the gauge in Prometheus's text format. The catalog may change between the steps."""
    services: dict[str, Counter[str]] = {}
    for row in catalog.all_services():
        yield
        if catalog.service(row.node, row.id) is not None:
            checks = catalog.health_checks(row)
            is_planned = any(is_maintenance(each.check_id) for each in checks)
            if (name := fold(row.name)) not in services:
                services[name] = Counter()
            services[name][_MAINTENANCE if is_planned else worst_status(checks).value] += 1
    lines = [f"# HELP {NAME} Instances by service and status\n# TYPE {NAME} gauge\n"]
    worst = sorted(services.items(), key=lambda each: -each[1]["critical"] / each[1].total())
    for name, counts in worst[:SERVICES_MAX]:
        yield
        service = label("service", name)
        lines += (f'{NAME}{{{service},status="{each}"}} {counts[each]}\n' for each in _STATUSES)
    return "".join(lines).encode()
