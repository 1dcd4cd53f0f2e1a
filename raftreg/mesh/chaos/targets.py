"""The rules for faults that agents check, too. Only servers need the others, in `gates`. Pure."""

from typing import Final

from raftreg.core.catalog.rows import mesh_service
from raftreg.core.changes import fold
from raftreg.core.config.entries.chaos import FaultKind
from raftreg.model import SERVER_SERVICE, ServiceInstance

#: Kinds of faults that every agent can carry out.
OF_THE_AGENT: Final = frozenset({FaultKind.MAINTENANCE})


def may_be_hit(row: ServiceInstance) -> bool:
    """Return whether a registration is that of a user's program, or stands for one."""
    if row.kind:
        return bool(mesh_service(row)) and not row.proxy.get("DestinationServiceID")
    return fold(row.name) != SERVER_SERVICE
