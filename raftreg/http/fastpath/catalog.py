"""/v1/health/service and /v1/catalog/service on the fast path, for any `CatalogSource`.

`raftreg.http.reads.discovery` defines the queries, bodies and headers.
"""

import re
from collections.abc import Callable
from typing import Final

import msgspec

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.missed_services import Asked
from raftreg.http.access.permissions import UNCHECKED, Authorization
from raftreg.http.access.unreadable import unreadable_line
from raftreg.http.fastpath.reads import Answer, ReadContext, ReadRoute
from raftreg.http.fastpath.responses import PreparedResponse
from raftreg.http.fastpath.router import Caller, FastEndpoint, FastRoute
from raftreg.http.params import Query, ReadOptions, query_from, read_options
from raftreg.http.reads.catalog_queries import CatalogQuery, health_service_query, service_query
from raftreg.http.reads.discovery import (
    CatalogSource,
    ReadHead,
    answer_lines,
    body_for,
    version_for,
)
from raftreg.http.reads.lookups import HttpLookups, asked_by
from raftreg.http.reads.rendered import Body
from raftreg.http.reply import JSON
from raftreg.runtime.slices import then

#: Options that the fast path supports. Requests with any other option are left to aiohttp.
OPTIONS: Final = frozenset(
    {"passing", "stale", "consistent", "cached", "index", "wait", "tag", "dc"}
)
_NAME = re.compile(r"[A-Za-z0-9_][A-Za-z0-9._-]*")
#: A query that needs no decoding, and whose flags are all true. `passing` may be false.
_QUERY = re.compile(
    r"(?!(?:.*&)?(?:stale|consistent|cached|raw|renew|recurse|keys)=(?!(?:1|[tT]rue)?(?:&|$)))"
    r"[A-Za-z0-9=&._:/-]*"
)

MakeQuery = Callable[[str, ReadOptions], CatalogQuery]
#: Returns whether the source can answer a request with these options now.
IsAvailable = Callable[[ReadOptions], bool]


def fast_options(text: str, allowed: frozenset[str], datacenter: str) -> ReadOptions | None:
    """Parse a query string. Return None if it has an option or a character not supported here.

    Args:
        text: The query string.
        allowed: Names of the supported options.
        datacenter: Datacenter of this process. No other name is supported.

    Raises:
        RaftregError: An option is invalid.
    """
    query = fast_query(text, allowed, datacenter)
    return None if query is None else read_options(query)


def fast_query(text: str, allowed: frozenset[str], datacenter: str) -> Query | None:
    """Do the same for a write, which has none of the options of reads."""
    if not _QUERY.fullmatch(text):
        return None
    query = query_from(text)
    is_own = "dc" not in query or query["dc"].lower() in ("", datacenter.lower())
    return query if is_own and query.is_plain(allowed) else None


class CatalogRoute(ReadRoute):
    """The route of a catalog query.

    Args:
        reads: Objects shared with the other routes.
        label: Path pattern.
        options: Options of the request.
        service: The service that the query is about. Its answer has only instances of this service,
            their checks and their nodes.
        query: The query.
        source: The catalog.
        is_available: Returns whether the source can answer now.
    """

    __slots__ = ("_is_available", "_keys", "_query", "_service", "_source")

    def __init__(
        self,
        reads: ReadContext,
        label: str,
        options: ReadOptions,
        service: str,
        query: CatalogQuery,
        source: CatalogSource,
        is_available: IsAvailable,
    ) -> None:
        super().__init__(reads, label, options, query.topics)
        self._service = service
        self._query = query
        self._source = source
        self._is_available = is_available
        #: Keys of the cached responses, without and with gzip. Text, which keeps its hash.
        self._keys = tuple(
            repr((query.key, options.consistency, options.cached, gzip)) for gzip in (False, True)
        )

    def serve(self, caller: Caller) -> bool:
        """Answer now or later. Return False to leave the request to aiohttp."""
        return self._is_available(self._options) and ReadRoute.serve(self, caller)

    def require(self, access: Authorization) -> None:
        """Do nothing: rows are left out instead; see `ReadRoute.require`."""

    def index(self, access: Authorization) -> int:
        """Return the current index of the data; see `ReadRoute.index`."""
        if access.reads_catalog or self._reads_service(access):
            return self._source.catalog().last_change(self._query.topics)
        return version_for(self._source, self._query, access.anew())

    def newest(self) -> int:
        """Return the index of the whole state; see `ReadRoute.newest`."""
        return self._source.catalog().index

    def answer(self, access: Authorization, *, gzip: bool) -> tuple[Answer, int]:
        """Return the current response; see `ReadRoute.answer`."""
        if not (access.reads_catalog or self._reads_service(access)):
            return self._filtered(access.anew(), gzip=gzip)
        source = self._source
        index, head = source.catalog().last_change(self._query.topics), source.head(self._options)
        key, version = self._keys[gzip], (index, head)
        response: Answer | None = source.rendered.find(key, version)
        if response is None:
            response = self._make(UNCHECKED, index, head, gzip=gzip)
            if isinstance(response, PreparedResponse):
                source.rendered.keep(key, version, response)
        return response, index

    def _reads_service(self, access: Authorization) -> bool:
        """Return whether a caller may read this service and all nodes.

        Such callers share the whole answer with callers who may read the whole catalog.
        """
        assert access.principal is not None
        rights = access.principal.rights
        return rights.reads_nodes and rights.allows(Resource.SERVICE, self._service, Level.READ)

    def _filtered(self, access: Authorization, *, gzip: bool) -> tuple[Answer, int]:
        """Return the response with the rows that a caller may see."""
        version = version_for(self._source, self._query, access)
        response = self._make(access, version, self._source.head(self._options), gzip=gzip)
        return response, version

    def _make(self, access: Authorization, version: int, head: ReadHead, *, gzip: bool) -> Answer:
        """Build a response, and count hidden rows as denials. The normal path shares its body."""

        def prepared(body: Body) -> PreparedResponse:
            lines = answer_lines(head, self._options) + access.head() + body.head
            if not access.reads_catalog:
                lines += unreadable_line(access, f"/v1/health/service/{self._service}")
            access.count_hidden()
            return PreparedResponse(body.data, 200, JSON, lines)

        body = body_for(self._source, self._options, self._query, access, version, gzip=gzip)
        return then(body, prepared)


class _Lookup(msgspec.Struct):
    """A route whose requests are noted as lookups."""

    route: FastRoute
    asked: tuple[Asked, ...]
    lookups: HttpLookups

    def serve(self, caller: Caller) -> bool:
        """See `FastRoute.serve`."""
        if not caller.fields.is_of_agent:
            self.lookups.note(self.asked)
        return self.route.serve(caller)


#: Makes the route of a query that another process answers, from its label, path, query string,
#: options and query.
MakeRemoteRoute = Callable[[str, str, str, ReadOptions, CatalogQuery], FastRoute]


def catalog_endpoints(
    reads: ReadContext,
    source: CatalogSource,
    is_available: IsAvailable,
    answers_here: IsAvailable = lambda _: True,
    remote: MakeRemoteRoute | None = None,
) -> tuple[FastEndpoint, ...]:
    """Make the endpoints for the instances of a service.

    Args:
        reads: Objects shared with the other routes.
        source: The catalog.
        is_available: Returns whether the source can answer a request with these options now.
        answers_here: Returns whether the source may answer requests with these options at all.
        remote: Makes the routes of all other requests. None leaves them to aiohttp.
    """

    def endpoint(prefix: str, make_query: MakeQuery, allowed: frozenset[str]) -> FastEndpoint:
        label = f"{prefix}{{name}}"

        def make(name: str, text: str) -> FastRoute | None:
            options = fast_options(text, allowed, source.datacenter)
            if options is None or not _NAME.fullmatch(name):
                return None
            query = make_query(name, options)
            route = (
                CatalogRoute(reads, label, options, name, query, source, is_available)
                if answers_here(options)
                else remote and remote(label, prefix + name, text, options, query)
            )
            asked = asked_by(name, options)
            return _Lookup(route, asked, reads.meter.lookups) if route and asked else route

        return FastEndpoint(b"GET", prefix.encode("ascii"), make)

    return (
        endpoint("/v1/health/service/", health_service_query, OPTIONS),
        endpoint("/v1/catalog/service/", service_query, OPTIONS - {"passing"}),
    )
