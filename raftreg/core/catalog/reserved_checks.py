"""Check ids with a meaning for the registry: the lease of a host, and maintenance."""

from typing import Final

from raftreg.core.changes import fold
from raftreg.model import NODE_MAINTENANCE, SERF_HEALTH, SERVICE_MAINTENANCE_PREFIX

_OF_NODES: Final = frozenset({fold(SERF_HEALTH), NODE_MAINTENANCE})


def is_reserved_for_other(check_id: str, service_id: str) -> bool:
    """Return whether an instance would take a check id of its node or of another instance.

    Only the owner of the node may write such a check. Letter case is ignored, as writes do.
    """
    folded = fold(check_id)
    if folded.startswith(SERVICE_MAINTENANCE_PREFIX):
        return check_id != SERVICE_MAINTENANCE_PREFIX + service_id
    return folded in _OF_NODES and bool(service_id)


def is_maintenance(check_id: str) -> bool:
    """Return whether a check marks maintenance."""
    return check_id == NODE_MAINTENANCE or check_id.startswith(SERVICE_MAINTENANCE_PREFIX)
