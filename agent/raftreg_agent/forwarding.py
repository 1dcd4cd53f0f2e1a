"""Sets up the forwarding of all requests that the agent does not answer itself."""

from raftreg.remote.forwarding.forwarder import Forwarder
from raftreg.remote.forwarding.other_datacenters import DatacenterForwarder
from raftreg_agent.access.wiring import Access
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.datacenters.routing import AgentRouter
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context, parts: AppParts, connections: Connections, local: LocalAgent, access: Access
) -> AgentRouter:
    """Create the forwarders for this datacenter and for the others."""
    settings, current = context.settings, connections.current
    shared = (current, settings.http, settings.node, access.default_token)
    forwarder = Forwarder(connections.requests, connections.watches, *shared)
    to_others = DatacenterForwarder(connections.datacenters, *shared)
    current.with_best_copy = local.remote.server_for
    parts.on_stop(forwarder.end_watches)
    parts.on_stop(to_others.end_watches)
    return AgentRouter(settings.datacenter, local.remote.directory, forwarder, to_others)
