"""Endpoints of a service in another datacenter. Pure.

The rows are untrusted. Only instances with the TLS of the mesh and an IP address are called. Each
host uses its own sample of a large service, so that the other datacenter does not set the size of
configurations.
"""

import heapq
from typing import Final

from raftreg.config.addresses import is_loopback_ip
from raftreg.core.catalog.table import Catalog
from raftreg.digests import blake2b
from raftreg.mesh.proxy_config import Endpoint, Health
from raftreg.mesh.reach.endpoints import Endpoints, Instances, remote_ip, remote_rows
from raftreg.mesh.types import REMOTE_KEY
from raftreg.model import Node, ServiceInstance
from raftreg.runtime.steps import Steps
from raftreg.schema.fields import WEIGHT_MAX

#: Healthy endpoints of a target; there may be as many failing ones.
ENDPOINTS_MAX: Final = 256
#: Instances among which they are searched.
EXAMINED_MAX: Final = 4096
_KEY_CHARS_MAX: Final = 512
_PORT_MAX: Final = 65_535


def remote_endpoints(
    catalog: Catalog, wanted: Instances, datacenter: str, host: Node
) -> Steps[tuple[Endpoint, ...]]:
    """Return the endpoints of a target for the proxies of a host, sorted by key."""
    ranked: list[tuple[bytes, int, ServiceInstance]] = []
    for at, row in enumerate(list(catalog.connected(wanted.service))):
        rank = blake2b(ascii((host.name, row.node, row.id)).encode(), 12)
        heapq.heappush(ranked, (rank, at, row))
        yield
    endpoints = Endpoints(wanted)
    healthy: dict[str, Endpoint] = {}
    failing: dict[str, Endpoint] = {}
    for _ in range(min(len(ranked), EXAMINED_MAX)):
        rows = remote_rows(catalog, heapq.heappop(ranked)[2])
        found = None if rows is None else endpoints.endpoint(*rows)
        if found is not None and (found := _checked(found, datacenter, host)) is not None:
            kept = healthy if found.weight and found.health is not Health.CRITICAL else failing
            if len(kept) < ENDPOINTS_MAX:
                kept[found.key] = found
        if len(healthy) == ENDPOINTS_MAX:
            break
        yield
    return tuple(each for _, each in sorted((failing | healthy).items()))


def _checked(found: Endpoint, datacenter: str, host: Node) -> Endpoint | None:
    """Return an endpoint in a form that every proxy accepts; None if it must not be called."""
    if (ip := remote_ip(found.address)) is None:
        return None
    # Two clusters on one machine, as in development, have loopback addresses.
    is_this_host = ip.is_loopback and not is_loopback_ip(host.address)
    is_valid = 0 < found.port <= _PORT_MAX and found.key.isprintable()
    if is_this_host or not is_valid:
        return None
    return Endpoint(
        key=f"{REMOTE_KEY}{datacenter}/{found.key}"[:_KEY_CHARS_MAX],
        address=str(ip),
        port=found.port,
        weight=min(max(found.weight, 0), WEIGHT_MAX),
        health=found.health,
        secure=True,
    )
