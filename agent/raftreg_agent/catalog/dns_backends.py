"""Lookups of the agent's DNS server that its view of the catalog can't answer: it asks a server.

They implement the protocols of `raftreg.dns.backends`.
"""

import asyncio
from collections.abc import Callable, Iterable
from urllib.parse import quote

import msgspec
import structlog

from raftreg.caches import BY_CATALOG, KIB, MIB, Cache, weigh, weigh_rows
from raftreg.client import records
from raftreg.client.api import RegistryClient
from raftreg.client.http import TOKEN_HEADER
from raftreg.client.options import Consistency, Read, segment
from raftreg.core.changes import ACL
from raftreg.core.datacenters.directory import Directory
from raftreg.dns.backends import Backends, QueryAnswer, QueryRow
from raftreg.durations import parse_duration
from raftreg.errors import Forbidden, InvalidRequest, RaftregError
from raftreg.http.reply import AGENT_HEADER
from raftreg.http.request_origin import FORWARDED_HEADER
from raftreg.remote.view.catalog_view import CATALOG, CatalogView
from raftreg.runtime.slices import finish, listed

DEADLINE_S = 2.0
#: Last answers with rows, and those without. So unknown names evict no instances.
KEPT_BYTES_MAX = BY_CATALOG.limit(8 * MIB, 64 * MIB)
EMPTY_BYTES_MAX = 128 * KIB
TTL_MAX_S = (1 << 31) - 1
INDEX_PATH = "/v1/internal/view-index"
#: Longest wait for one wake-up of the view's hub: a missed one delays `confirm` by no more.
WAIT_S = 1.0

log = structlog.get_logger(__name__)


class PreparedQueryClient:
    """Execute prepared queries at a server (a `raftreg.dns.backends.QueryLookup`).

    The server answers from its own state (`?stale`), like all DNS lookups. While no server can be
    reached, the last answer for the same name and the same rights is returned.

    Args:
        client: Client for the servers.
        node: Name of this host; `_agent` in a query's `Near` refers to it.
        token: Returns the secret of the DNS identity; "" for none.
        rights: Returns a text that changes with the rights of that identity.
        datacenter: Executes the queries; "" for this one.
    """

    def __init__(
        self,
        client: RegistryClient,
        node: str,
        token: Callable[[], str] = lambda: "",
        rights: Callable[[], str] = lambda: "",
        datacenter: str = "",
    ) -> None:
        self._client = client
        self._rights = rights
        self._read = Read(consistency=Consistency.STALE, dc=datacenter)
        self._node = node
        self._token = token
        #: By the identity and rights that got the answer, and the name.
        self._kept, self._empty = (
            Cache[tuple[str, str], QueryAnswer | None]("last_queries", limit, expires=False)
            for limit in (KEPT_BYTES_MAX, EMPTY_BYTES_MAX)
        )

    async def __call__(self, name: str, source_address: str) -> QueryAnswer | None:
        """Execute the query with this name or id.

        Returns:
            None if there is no such query, or none that the DNS identity may execute.

        Raises:
            RaftregError: No server answers, and there is no earlier answer for this name.
        """
        key = (self._token() + self._rights(), name)
        try:
            answer = await self._execute(name, source_address)
        except InvalidRequest, Forbidden:
            answer = None  # InvalidRequest: the id of a template, which only names can match
        except RaftregError as error:
            if key not in self._kept and key not in self._empty:
                raise
            log.info("dns_lookup_from_cache", name=name, reason=error.message)
            return self._kept.get(key) or self._empty.get(key)
        self._keep(key, answer)
        return answer

    async def _execute(self, name: str, source_address: str) -> QueryAnswer | None:
        """Ask a server; None if it has no such query.

        Raises:
            InvalidRequest: The name is the id of a template.
            RaftregError: No server answers.
        """
        headers = {AGENT_HEADER: quote(self._node), FORWARDED_HEADER: source_address}
        response = await self._client.request(
            "GET",
            f"/v1/query/{segment(name)}/execute",
            params=self._read.params(),
            headers=headers | self._identity(),
            deadline_s=DEADLINE_S,
            accept=(200, 404),
        )
        if response.status == 404:
            return None
        found, entries = records.query_parts(response)
        return answer_of(found, await _rows(entries))

    def _identity(self) -> dict[str, str]:
        token = self._token()
        return {TOKEN_HEADER: token} if token else {}

    def _keep(self, key: tuple[str, str], answer: QueryAnswer | None) -> None:
        if answer is not None and answer.rows:
            self._empty.pop(key)
            self._kept.put(key, answer, weigh(key) + weigh_rows(answer.rows))
        else:
            self._kept.pop(key)
            self._empty.put(key, answer)


def answer_of(found: records.QueryResult, rows: tuple[QueryRow, ...]) -> QueryAnswer:
    """Convert the result of a query for the DNS server. The TTL has at most 31 bits (RFC 2181)."""
    seconds = parse_duration(found.dns_ttl) if found.dns_ttl else None
    return QueryAnswer(
        service=found.service,
        rows=rows,
        ttl_s=None if seconds is None else min(int(seconds), TTL_MAX_S),
        datacenter=found.datacenter,
    )


class IngressGatewayClient(PreparedQueryClient):
    """Find the ingress gateways of a service at a server. Answers are kept as for queries."""

    async def _execute(self, name: str, source_address: str) -> QueryAnswer | None:
        del source_address
        response = await self._client.request(
            "GET",
            f"/v1/health/ingress/{segment(name)}",
            params=self._read.params(),
            headers=self._identity(),
            deadline_s=DEADLINE_S,
        )
        rows = await _rows(records.health_entries(response))
        return QueryAnswer(service=name, rows=rows) if rows else None


def backends_elsewhere(
    client: RegistryClient,
    node: str,
    token: Callable[[], str],
    rights: Callable[[], str],
    directory: Callable[[], Directory],
    steer: Callable[[RegistryClient], None] = lambda _: None,
) -> Callable[[str], Backends]:
    """Return `Backends.elsewhere`; see `PreparedQueryClient`. `steer` chooses the own server."""
    by_join: dict[tuple[str, str], Backends] = {}

    def of(datacenter: str) -> Backends:
        steer(client)
        joins = {name: peer.id for name, peer in directory().peers.items()}
        for ended in by_join.keys() - joins.items():
            del by_join[ended]
        if datacenter not in joins:
            return Backends()
        if (join := (datacenter, joins[datacenter])) not in by_join:
            parts = (client, node, token, rights, datacenter)
            by_join[join] = Backends(
                queries=PreparedQueryClient(*parts), ingress=IngressGatewayClient(*parts)
            )
        return by_join[join]

    return of


async def _rows(entries: Iterable[records.HealthEntry]) -> tuple[QueryRow, ...]:
    rows = (QueryRow(node=it.node, instance=it.service, status=it.status) for it in entries)
    return tuple(await finish(listed(rows)))


class _NewestIndex(msgspec.Struct):
    """Response of `INDEX_PATH`."""

    index: int


class ViewFreshness:
    """Age of the agent's view, and its confirmation by a server (`raftreg.dns.backends.Freshness`).

    Args:
        view: The view.
        client: Client for the servers.
        timeout_s: Time limit of `confirm`, in seconds.
    """

    def __init__(self, view: CatalogView, client: RegistryClient, timeout_s: float) -> None:
        self._view = view
        self._client = client
        self._timeout_s = timeout_s

    def age_s(self) -> float | None:
        """Return the seconds since the view was known to be current; None while it is empty."""
        return self._view.age_s

    async def confirm(self) -> None:
        """Ask a server for the newest index of the catalog and wait until the view has it.

        Raises:
            RaftregError: No server answered.
            TimeoutError: The view did not reach the index in time.
        """
        async with asyncio.timeout(self._timeout_s):
            answer = await self._client.request("GET", INDEX_PATH, deadline_s=self._timeout_s)
            newest: int = answer.json(_NewestIndex).index
            while self._view.catalog.index < newest:
                await self._view.hub.wait((*CATALOG, ACL), WAIT_S)
