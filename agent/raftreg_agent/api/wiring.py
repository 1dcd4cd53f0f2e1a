"""Sets up the routes of this host in `raftreg agent`."""

from raftreg.remote.servers import ServerFinder
from raftreg_agent.api.routes import agent_routes
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.cluster.joining import check_server, http_address
from raftreg_agent.local import LocalAgent
from raftreg_agent.mesh.config_service import ProxyConfigService
from raftreg_agent.parts import AppParts, Context


def setup(
    context: Context,
    parts: AppParts,
    connections: Connections,
    local: LocalAgent,
    servers: ServerFinder,
    proxies: ProxyConfigService,
) -> None:
    """Add the routes that servers have too, and let `/v1/agent/join` add a server."""

    async def join(address: str) -> None:
        await check_server(address, context.settings.datacenter, connections.tls)
        servers.add(http_address(address))

    parts.add_routes(agent_routes(local, local.catalog, join=join, proxy_configs=proxies))
