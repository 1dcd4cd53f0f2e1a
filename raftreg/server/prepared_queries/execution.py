"""Execute prepared queries over this server's state, for HTTP and DNS."""

from collections.abc import Callable, Sequence
from random import Random

import msgspec

from raftreg.core.catalog.table import Catalog
from raftreg.core.coordinates.distances import NEAR_AGENT, NEAR_IP, nearest_first, source_node
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.prepared_queries import operations as prepared_queries
from raftreg.core.reads import ServiceEntry
from raftreg.dns.backends import QueryAnswer, QueryRow
from raftreg.errors import Forbidden, InvalidRequest
from raftreg.http.access.authorizer import Authorizer, Token
from raftreg.http.access.permissions import UNCHECKED, Authorization
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.model import PreparedQuery, QueryFailover
from raftreg.runtime.slices import finish, listed
from raftreg.server.machine import RegistryMachine
from raftreg.server.prepared_queries.json import ttl_s
from raftreg.server.prepared_queries.templates import render

DNS_TTL_MAX_S = (1 << 31) - 1  #: RFC 2181, 8


class QueryClient(msgspec.Struct, frozen=True):
    """The client of a query; it decides what `near=_agent` and `near=_ip` mean.

    Attributes:
        agent: Node of the agent that received the request; "" for this server's node.
        address: IP address of the client; "" if unknown.
        is_remote: It is in another datacenter, so it gets no rows of a third one.
    """

    agent: str = ""
    address: str = ""
    is_remote: bool = False


class Executed(msgspec.Struct, frozen=True):
    """Result of a query.

    Attributes:
        query: The query, rendered.
        service: Name of the service of the entries.
        entries: The nearest first, or in random order.
        failovers: Number of failover targets that were tried.
        datacenter: That of the entries; "" for this one.
        copies: The other datacenters whose copies decide the result.
    """

    query: PreparedQuery
    service: str
    entries: Sequence[ServiceEntry]
    failovers: int
    datacenter: str
    copies: tuple[str, ...]


class QueryRunner:
    """Finds and executes prepared queries.

    Args:
        machine: Holds the state.
        rng: Shuffles entries.
        authorizer: Finds the rights of a query with a token, and of DNS clients.
        datacenter: This datacenter.
        node: This server's node.

    Attributes:
        dns_token: Returns the secret of DNS clients; "" for anonymous ones.
        others: Returns the other datacenters, as `Remotes.catalogs` does.
    """

    def __init__(
        self,
        machine: RegistryMachine,
        rng: Random,
        authorizer: Authorizer,
        *,
        datacenter: str,
        node: str,
    ) -> None:
        self.dns_token: Callable[[], str] = lambda: ""
        self.others: Callable[[], dict[str, tuple[Catalog, bool]]] = dict
        self._authorizer = authorizer
        self._machine = machine
        self._rng = rng
        self._datacenter = datacenter
        self._node = node

    def resolve(self, id_or_name: str) -> PreparedQuery | None:
        """Return the query with this id or name, rendered if it is a template; None without one.

        Raises:
            InvalidRequest: It is the id of a template. Templates are found by name only.
        """
        table = self._machine.state.queries
        query = table.rows.get(id_or_name)
        if query is not None:
            if query.template.type:
                raise InvalidRequest(
                    "prepared query templates can only be resolved up by name, not by ID"
                )
            return query
        query = table.named(id_or_name) if id_or_name else None
        return None if query is None else render(query, id_or_name)

    def execute(
        self,
        id_or_name: str,
        access: Authorization,
        client: QueryClient,
        *,
        near: str = "",
        limit: int = 0,
        connect: bool = False,
    ) -> Executed | None:
        """Execute a query.

        Args:
            id_or_name: Id or name of the query.
            access: Rights of the client. A query with a token has the rights of that token.
            client: The client.
            near: Node to sort by distance from, instead of the query's own.
            limit: Largest number of entries; 0 for all.
            connect: Return only Connect-capable instances, even if the query does not ask for it.

        Returns:
            The result; None when there is no such query.

        Raises:
            InvalidRequest: It is the id of a template.
            AclNotFound: The token of the query does not exist.
            NoPathToDatacenter: The result may be empty only because a copy is missing.
        """
        query = self.resolve(id_or_name)
        if query is None:
            return None
        if query.token and access is not UNCHECKED:
            access = self._authorizer.authorize_stored(query.token)
        is_local = client.is_remote or query.service.failover == QueryFailover()
        copies = {} if is_local else self.others()
        others = {
            name: (access.in_datacenter(name).visible(copy), down)
            for name, (copy, down) in copies.items()
        }
        catalog = access.visible(self._machine.state.catalog)
        own = self._datacenter, directory_of(self._machine.state.config).name
        found = prepared_queries.run(catalog, query.service, *own, connect=connect, others=others)
        if missing := [name for name in found.searched if not copies[name][0].index]:
            raise NoPathToDatacenter(missing[0], "this server has no copy yet")
        entries = list(found.entries)
        self._rng.shuffle(entries)
        near = near or query.service.near
        if near and not found.datacenter:
            agent = client.agent or self._node
            if near in (NEAR_AGENT, NEAR_IP):  # the client's own place
                catalog = self._machine.state.catalog
            source = source_node(catalog, near, agent=agent, address=client.address)
            if source not in catalog.nodes:
                source = ""  # missing or hidden
            entries = self._sorted(entries, source)
        if limit > 0:
            entries = entries[:limit]
        used = (found.datacenter,) if found.datacenter else found.searched
        return Executed(query, found.service, entries, found.failovers, found.datacenter, used)

    def _sorted(self, entries: list[ServiceEntry], source: str) -> list[ServiceEntry]:
        """Sort by distance from a node. Instances on that node come first."""
        nodes = [entry.node.name for entry in entries]
        ordered = nearest_first(entries, nodes, source, self._machine.state.coordinates)
        return sorted(ordered, key=lambda entry: entry.node.name != source)

    async def answer(self, name: str, source_address: str) -> QueryAnswer | None:
        """Execute a query by name or id for DNS (a `raftreg.dns.backends.QueryLookup`).

        None when there is no such query. The id of a template counts as unknown, and so does a
        query whose token does not exist.
        """
        try:
            access = UNCHECKED
            if self._authorizer.is_on:
                access = await self._authorizer.authorize(Token(self.dns_token(), "dns"))
            done = self.execute(name, access, QueryClient(address=source_address))
            access.count_hidden()
        except InvalidRequest, Forbidden:
            return None
        if done is None:
            return None
        seconds = ttl_s(done.query)
        rows = (
            QueryRow(node=it.node, instance=it.service, status=it.status) for it in done.entries
        )
        return QueryAnswer(
            service=done.service,
            rows=tuple(await finish(listed(rows))),
            ttl_s=None if seconds is None else min(int(seconds), DNS_TTL_MAX_S),
            datacenter=done.datacenter,
        )
