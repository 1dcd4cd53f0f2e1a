"""Deregisters the host of each removed server once its lease has ended.

The server can't do it itself. A host that goes on as an agent keeps its lease, and stays.
"""

from typing import Final

import structlog

from raftreg.core.changes import fold
from raftreg.core.commands import Deregister
from raftreg.model import SERF_HEALTH, SERVER_SERVICE, Status
from raftreg.schema.servers import HTTP_META
from raftreg.server.cluster.leadership import repeat
from raftreg.server.context import Context

LOOK_EVERY_S: Final = 1.0

_log = structlog.get_logger(__name__)


async def forget_removed_servers(context: Context, term: int) -> None:
    """Deregister such hosts until cancelled."""

    async def look() -> None:
        if node := _dead_former_server(context):
            await context.upkeep.propose(Deregister(node=node), term)
            _log.info("removed_server_deregistered", node=node)

    await repeat(LOOK_EVERY_S, look, "removed_server_deregistered_later")


def _dead_former_server(context: Context) -> str | None:
    """Return a node without a lease that is registered as a server but is no member."""
    catalog = context.machine.state.catalog
    for row in catalog.instances(SERVER_SERVICE):
        lease = catalog.check(row.node, SERF_HEALTH)
        if HTTP_META not in row.meta or lease is None or lease.status is not Status.CRITICAL:
            continue
        if fold(row.node) not in {fold(each.name) for each in context.replica.status().servers}:
            return row.node
    return None
