"""The way from `LocalAgent` to the registry: over the network, or to the server of its process."""

from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass

from raftreg.client.api import RegistryClient
from raftreg.client.http import Tunnel
from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_table import ConfigTable
from raftreg_agent.datacenters.copy_client import OwnServers


@dataclass(frozen=True)
class Uplink:
    """Clients of the servers, and the copy of their state. The defaults suit a server.

    Attributes:
        client: Client for the servers.
        lease_client: Client for renewals, with short attempts (see `LeaseKeeper`); None: `client`.
        catalog: Returns the catalog, for other hosts than this one.
        config: Returns the configuration entries.
        own_servers: The servers to ask about other datacenters; None: the one of `client`.
        ping_targets: Returns the HTTP addresses of the servers whose distance is measured. None:
            those in `join`, and on a server all others in the catalog.
        tunnel: Carries these pings.
        hosts: Returns the size of the fleet once it is known; None in a server.
        is_in_large_fleet: Returns whether the agents together can overload the servers.
    """

    client: RegistryClient
    lease_client: RegistryClient | None = None
    catalog: Callable[[], Catalog] = Catalog
    config: Callable[[], ConfigTable] = ConfigTable
    own_servers: OwnServers | None = None
    ping_targets: Callable[[], Iterable[str]] | None = None
    tunnel: Tunnel | None = None
    hosts: Callable[[], Awaitable[int]] | None = None
    is_in_large_fleet: Callable[[], bool] = lambda: False
