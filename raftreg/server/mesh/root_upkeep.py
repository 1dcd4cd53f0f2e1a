"""Proposes the removal of replaced roots that `root_expiry` finds due."""

import structlog

from raftreg.server.context import Context
from raftreg.server.mesh.root_expiry import due_command

_log = structlog.get_logger(__name__)


async def expire_roots(context: Context, term: int) -> None:
    """Remove the roots whose time is over, or set their deadlines. A step of `Upkeep`."""
    state = context.machine.state
    if command := due_command(state, context.replica.cluster_time_ms(), context.clock.wall()):
        before = {root.id for root in state.connect.roots}
        await context.upkeep.propose(command, term)
        for root_id in sorted(before - {root.id for root in state.connect.roots}):
            _log.info("root_removed", root=root_id)
