"""Checks of an address before the agent uses it as a server (`/v1/agent/join`)."""

from raftreg.client.api import RegistryClient
from raftreg.client.tls import ClientTls
from raftreg.config.addresses import is_address
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.errors import ConfigurationError, NotFound, RaftregError, Rejected
from raftreg_agent.coordinates import PING_PATH

CHECK_DEADLINE_S = 2.0
DATACENTERS_PATH = "/v1/catalog/datacenters"
#: Consul's gossip port. `consul join` uses it, so it stands for the server on that host.
_GOSSIP_PORT = ":8301"


def http_address(address: str) -> str:
    """Return the HTTP address of a server whose gossip address may have been given."""
    address = address.removeprefix("tcp://")
    return address if is_address(address) else address.removesuffix(_GOSSIP_PORT)


def is_member(catalog: Catalog, address: str) -> bool:
    """Return whether `address` is that of a known host, without a port or with the gossip port."""
    host = http_address(address).strip("[]")
    return any(host == node.address for node in catalog.nodes.values())


async def check_server(address: str, datacenter: str, tls: ClientTls) -> None:
    """Check that a server of this datacenter answers at `address`.

    The requests need no permission: a token must not be sent to an address that a caller chose.

    Raises:
        Rejected: Nothing answers, it is no server, or it belongs to another datacenter.
    """
    shown = address[:128]
    try:
        async with RegistryClient([http_address(address)], token="", tls=tls) as client:
            found = await _datacenters(client)
    except (RaftregError, ConfigurationError) as error:
        raise Rejected(f"Failed to join {shown}: {error.message}") from error
    if found is None:
        raise Rejected(f"Failed to join {shown}: this is not a server")
    if fold(datacenter) not in map(fold, found):
        raise Rejected(f"Failed to join {shown}: its datacenter is {', '.join(map(repr, found))}")


async def _datacenters(client: RegistryClient) -> list[str] | None:
    """Return a list with the datacenter of a server; None if another program answers.

    Raises:
        RaftregError: Nothing answers.
    """
    response = await client.request("GET", DATACENTERS_PATH, deadline_s=CHECK_DEADLINE_S)
    found: list[str] = response.json(list[str])[:1]  # the others are joined ones
    try:
        # 429: a server refuses pings for some seconds after each sign of overload.
        await client.request("GET", PING_PATH, accept=(200, 429), deadline_s=CHECK_DEADLINE_S)
    except NotFound:  # an agent has no such route
        return None
    return found
