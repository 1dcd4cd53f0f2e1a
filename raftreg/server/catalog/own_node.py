"""Writes that need the node of the host that was asked, which serves before it is registered."""

from typing import Final

from aiohttp import web

from raftreg.core.changes import fold
from raftreg.core.commands import CatalogVerb, CheckOp, NodeOp, ServiceOp, SessionCreate, Txn
from raftreg.core.reads import topics_node
from raftreg.http.request_origin import agent_of
from raftreg.server.context import Context

#: More than an agent's longest pause between two syncs, and less than one attempt of a write.
REGISTRATION_WAIT_S: Final = 4.0


async def until_registered(
    context: Context, request: web.Request, command: SessionCreate | Txn
) -> bool:
    """Wait briefly if a command needs the missing node of this server, or of the forwarding agent.

    If the node does not come, the state machine refuses the command.

    Returns:
        Whether it has waited. The node comes with rows that permissions may depend on.
    """
    reads, own = context.reads, agent_of(request) or context.settings.node
    is_needed = reads.catalog().node_named(own) is None and _needs(command, fold(own))
    until_s = reads.now() + REGISTRATION_WAIT_S
    while is_needed and reads.catalog().node_named(own) is None:
        if not await reads.hub.wait(topics_node(own), until_s - reads.now()):
            break
    return is_needed


def _needs(command: SessionCreate | Txn, node: str) -> bool:
    """Return whether a command adds to a node, named in lower case, that it does not write."""
    if isinstance(command, SessionCreate):
        return fold(command.session.node) == node
    for each in command.operations:
        if each.verb not in (CatalogVerb.SET, CatalogVerb.CAS):
            continue
        match each:
            case NodeOp() if fold(each.node.name) == node:
                return False
            case ServiceOp() if fold(each.service.node) == node:
                return True
            case CheckOp() if fold(each.check.node) == node:
                return True
    return False
