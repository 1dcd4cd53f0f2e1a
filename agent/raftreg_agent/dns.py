"""Sets up DNS in `raftreg agent`. It answers from the view, and asks a server for the rest."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

from raftreg.dns.backends import Backends
from raftreg.dns.server import DnsServer
from raftreg.dns.visible_view import VisibleView
from raftreg_agent.access.decisions import DnsIdentity
from raftreg_agent.access.wiring import Access
from raftreg_agent.catalog.dns_backends import (
    IngressGatewayClient,
    PreparedQueryClient,
    backends_elsewhere,
)
from raftreg_agent.cluster.connections import Connections
from raftreg_agent.local import LocalAgent
from raftreg_agent.parts import AppParts, Context
from raftreg_agent.process.reloading import DNS, reloaded_dns


class AgentDns:
    """DNS of an agent.

    Attributes:
        server: The listener.
        view: The part of the catalog that it shows.
        ready: Set once the listener is open.
    """

    def __init__(self, server: DnsServer, view: VisibleView) -> None:
        self.server = server
        self.view = view
        self.ready = asyncio.Event()

    async def serve(self, *after: Callable[[], Awaitable[object]]) -> None:
        """Wait for some conditions, then listen until cancelled.

        Raises:
            ConfigurationError: The address can't be used.
        """
        for condition in after:
            await condition()
        await self.server.start()
        self.ready.set()
        try:
            await asyncio.get_running_loop().create_future()
        finally:
            await self.server.stop()


def setup(
    context: Context, parts: AppParts, connections: Connections, local: LocalAgent, access: Access
) -> AgentDns:
    """Create the DNS server, which shows what the DNS token may read."""
    settings, view, client = context.settings, connections.view, connections.requests
    identity = DnsIdentity(access.authorizer, local.tokens, context.wall_ms)
    visible = VisibleView(lambda: view.catalog, identity.rights)
    caller = settings.node, lambda: access.authorizer.forwarded(local.tokens.dns), identity.version
    server = DnsServer(
        visible.catalog,
        settings.dns,
        host=settings.dns_hosts,
        port=max(settings.dns_port, 0),
        clock=context.clock,
        rng=context.rng,
        registry=parts.registry,
        backends=Backends(
            queries=PreparedQueryClient(client, *caller),
            ingress=IngressGatewayClient(client, *caller),
            freshness=access.freshness,
            ready=view.ready,
            remote=local.remote,
            elsewhere=backends_elsewhere(
                connections.datacenters, *caller, local.remote.directory, connections.current.steer
            ),
        ),
    )
    access.on_change(visible.refresh)
    visible.refresh()
    parts.loop("DNS token", partial(identity.keep_fresh, visible))
    if settings.dns_port >= 0:
        parts.problems(identity.problems)
    parts.problems(server.problems)
    parts.on_reload(DNS, lambda new: server.configure(reloaded_dns(settings.dns, new.dns)))
    local.watch.looks.append(server.look)
    return AgentDns(server, visible)
