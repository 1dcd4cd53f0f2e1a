"""The clients with which `raftreg agent` reaches the servers, and the view that they feed."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from raftreg.remote.forwarding.current_server import CurrentServer
from raftreg.remote.forwarding.first_attempts import ForwardingClient
from raftreg.remote.forwarding.forwarder import WATCH_BACKOFF, WATCH_CONNECTIONS_MAX, WATCHES_MAX
from raftreg.remote.forwarding.other_datacenters import DatacenterClient
from raftreg.remote.links import Links
from raftreg.remote.view.catalog_view import CatalogView
from raftreg_agent.cluster.server_tls import server_tls
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.datacenters.copy_client import OwnServers
from raftreg_agent.expiry.lease import ATTEMPT_SHARE, HEDGES
from raftreg_agent.parts import Context

#: Time for one server to answer a sync; then the next server is asked, too.
ATTEMPT_S = 1.0


class Connections:
    """Each kind of request has its own client, so that none delays syncs or renewals.

    Attributes:
        links: Carry the connections of all clients.
        own_clients: The clients for the agent's own requests, which carry its token. The requests
            of the other clients carry the token of their caller.
        clients: All clients.
        view: Copy of the catalog; discovery and DNS read it.
        current: Knows which server is current.

    Raises:
        ConfigurationError: A certificate can't be used.
    """

    def __init__(self, context: Context) -> None:
        settings, clock, rng = context.settings, context.clock, context.rng
        self.tls = server_tls(settings)
        self.links = Links(self.tls, clock, rng)
        common: dict[str, Any] = {"token": "", "clock": clock, "rng": rng, "may_be_empty": True}
        common |= {"addresses": settings.join, "tls": self.tls, "tunnel": self.links}
        client = partial(ForwardingClient, **common)
        self.sync = client(attempt_timeout_s=ATTEMPT_S, hedges=1)
        self.lease = client(attempt_timeout_s=settings.lease_ttl_s * ATTEMPT_SHARE, hedges=HEDGES)
        self.requests = client(connections_max=WATCHES_MAX)
        self.watches = client(connections_max=WATCH_CONNECTIONS_MAX, backoff=WATCH_BACKOFF)
        probes = client(attempt_timeout_s=ATTEMPT_S / 2, hedges=1)
        self._rows = client()
        self.datacenters = DatacenterClient(settings.http, **common)
        self.own_clients = (self.sync, self.lease, self._rows)
        self.clients = (*self.own_clients, self.requests, self.watches, probes, self.datacenters)
        self.view = CatalogView(self.sync, clock, rng)
        self.current = CurrentServer(
            self.view, probes, clock.monotonic, settings.http.read_timeout_s
        )

    def uplink(self, ping_targets: Callable[[], Iterable[str]]) -> Uplink:
        """Return the part that `LocalAgent` uses; see `Uplink` for the argument."""
        return Uplink(
            self.sync,
            lease_client=self.lease,
            catalog=lambda: self.view.catalog,
            config=lambda: self.view.config,
            own_servers=OwnServers(self._rows, ping_targets, lambda: self.current.address),
            ping_targets=ping_targets,
            tunnel=self.links,
            hosts=self.count_hosts,
            is_in_large_fleet=lambda: self.links.is_in_large_fleet,
        )

    async def count_hosts(self) -> int:
        """Return the size of the fleet, once the view is ready."""
        await self.view.ready.wait()
        return len(self.view.catalog.nodes)

    async def close(self) -> None:
        """Close all connections."""
        for client in self.clients:
            await client.close()
        await self.links.close()
