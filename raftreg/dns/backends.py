"""Interfaces for data that the DNS server's view of the catalog does not hold.

Servers execute prepared queries (`name.query.domain`) and find ingress gateways
(`name.ingress.domain`): a server from its own state, an agent by an HTTP request to a server.
"""

import asyncio
from collections.abc import Callable
from typing import Protocol

import msgspec

from raftreg.dns.datacenters import RemoteSource
from raftreg.model import Node, ServiceInstance, Status


class QueryRow(msgspec.Struct, frozen=True, kw_only=True):
    """An instance of an answer.

    Attributes:
        node: Its node; name, address and meta are used.
        instance: The instance; address, port and weights are used.
        status: Worst status of the instance and its node; selects the weight in SRV records.
    """

    node: Node
    instance: ServiceInstance
    status: Status = Status.PASSING


class QueryAnswer(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a lookup.

    Attributes:
        service: Name of the service found. Its TTL applies if `ttl_s` is None.
        rows: Instances in the order of the answer, already filtered and limited; empty gives
            NXDOMAIN.
        ttl_s: `DNS.TTL` of the prepared query in seconds; None if it has none.
        datacenter: Datacenter of the instances; "" for this one.
    """

    service: str
    rows: tuple[QueryRow, ...]
    ttl_s: int | None = None
    datacenter: str = ""


class QueryLookup(Protocol):
    """Looks up instances by the name of a prepared query or service."""

    async def __call__(self, name: str, source_address: str) -> QueryAnswer | None:
        """Look up a name.

        Args:
            name: Name or id, in lower case. It may contain dots.
            source_address: IP address of the client, or of its EDNS client subnet; "" if unknown.
                Used by `${agent…}` in templates and by `near=_ip`.

        Returns:
            None when there is no such query or gateway: NXDOMAIN.

        Raises:
            RaftregError: The lookup failed for now: SERVFAIL.
        """
        ...


async def no_queries(name: str, source_address: str) -> QueryAnswer | None:
    """Return None, which means that no such query exists: the default without prepared queries."""
    del name, source_address
    return None


class Freshness(Protocol):
    """Tells the age of the view, and can bring it up to date."""

    def age_s(self) -> float | None:
        """Return how many seconds the view may be behind the leader; None if unknown."""
        ...

    async def confirm(self) -> None:
        """Wait until the view holds everything written before the call.

        Raises:
            RaftregError: No leader confirmed it in time.
        """
        ...


class Backends(msgspec.Struct, frozen=True, kw_only=True):
    """Sources of the data that the view does not hold.

    Attributes:
        queries: Executes prepared queries.
        ingress: Finds the ingress gateways of a service, whatever their health.
        freshness: Limits the age of the view as the settings demand; None: any age is accepted.
        ready: Set once the view has content; None: it has some from the start.
        remote: Has the rows of other datacenters; None: there are none.
        elsewhere: Returns `queries` and `ingress` for another datacenter.
    """

    queries: QueryLookup = no_queries
    ingress: QueryLookup = no_queries
    freshness: Freshness | None = None
    ready: asyncio.Event | None = None
    remote: RemoteSource | None = None
    elsewhere: Callable[[str], Backends] | None = None
