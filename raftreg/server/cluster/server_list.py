"""The list of servers that agents follow."""

from raftreg.config import is_loopback
from raftreg.core.catalog.table import Catalog
from raftreg.model import SERVER_SERVICE
from raftreg.raft.api import ReplicaStatus, Server
from raftreg.schema.servers import HTTP_META, HTTPS_META, ListedServer


def knows_leader(status: ReplicaStatus) -> bool:
    """Return whether a server is a member of a cluster with a leader, so that its list counts."""
    return status.leader_id is not None and not status.removed


def listed_servers(status: ReplicaStatus, catalog: Catalog) -> list[ListedServer]:
    """List the members of the Raft configuration with the addresses that they have registered.

    Other instances of their service don't count: agents send tokens to these addresses.
    """
    return [_listed(server, catalog) for server in status.servers]


def _listed(server: Server, catalog: Catalog) -> ListedServer:
    row = catalog.service(server.name, SERVER_SERVICE)
    if row is None:
        return ListedServer(server.id)
    registered, raft_host = catalog.nodes[row.node].address, server.address.rpartition(":")[0]
    # The Raft port of a single server may be on loopback while its API is not.
    is_comparable = is_loopback(raft_host.strip("[]")) == is_loopback(registered)

    def present(address: str) -> str:
        """Replace the node's address by the one in the Raft configuration.

        A server that has moved, or replaces one with its name, registers only when the former lease
        has ended.
        """
        scheme, separator, rest = address.rpartition("://")
        host, _, port = rest.rpartition(":")
        if host.strip("[]") != registered or not is_comparable:
            return address
        return f"{scheme}{separator}{raft_host}:{port}"

    http, https = (present(row.meta.get(name, "")) for name in (HTTP_META, HTTPS_META))
    return ListedServer(server.id, http, https)
