"""Read endpoints of the catalog, /v1/catalog/* and /v1/health/*, for servers and agents.

A server answers from the replicated state, an agent from its view: each is a `CatalogSource`. All
responses to the same query at the same index share their rendered bytes.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, Protocol

import msgspec
from aiohttp import web

from raftreg.caches import KIB, memo
from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import Topic
from raftreg.errors import InvalidRequest
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import (
    BY_HANDLER,
    PUBLIC,
    UNCHECKED,
    Authorization,
    authorization_of,
)
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import FILTER, Flag, Operation, Param, describe, route, routes_to
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.catalog_queries import (
    CatalogQuery,
    catalog_connect_query,
    health_checks_query,
    health_connect_query,
    health_node_query,
    health_service_query,
    health_state_query,
    node_query,
    node_services_query,
    nodes_query,
    service_query,
    services_query,
)
from raftreg.http.reads.delta_streams import wants_events
from raftreg.http.reads.rendered import Body, RenderedCache
from raftreg.http.reads.watch import NEEDS_CURRENT, WatchHub, block
from raftreg.http.reply import Reply, header, wants_gzip
from raftreg.http.request_options import options_of, query_of
from raftreg.runtime.slices import awaited, then
from raftreg.schema.catalog.json import (
    CatalogNodeJson,
    CatalogServiceJson,
    CheckJson,
    HealthEntryJson,
    NodeJson,
    NodeServicesJson,
    SidecarEntryJson,
)
from raftreg.schema.json import dumps, pieces

INDEX_LINE: Final = b"X-Consul-Index: %d\r\n"

#: `X-Consul-LastContact` for data of unknown age: more than any limit of a client.
LAST_CONTACT_NEVER_MS = 2**31 - 1


class ReadHead(msgspec.Struct, frozen=True):
    """Information about the source of a response, sent in its header fields.

    Attributes:
        known_leader: A leader was known.
        last_contact_ms: Milliseconds since the source was known to be complete.
        effective: Consistency of the response; "" leaves the field out.
        cache_age_s: Age of the agent's view; None for a response that is not from a view.
    """

    known_leader: bool = True
    last_contact_ms: int = 0
    effective: str = ""
    cache_age_s: float | None = None


class CatalogSource(Protocol):
    """Source of catalog reads: the state of a server, or the view of an agent."""

    datacenter: str
    hub: WatchHub
    rendered: RenderedCache

    async def ready(self, options: ReadOptions) -> None:
        """Wait until `catalog` is new enough for these options.

        Raises:
            NoLeader: This can't be confirmed.
        """
        ...

    def catalog(self) -> Catalog:
        """Return the current catalog. A restore may replace the object."""
        ...

    def head(self, options: ReadOptions) -> ReadHead:
        """Return the information about the source for a response sent now."""
        ...

    def now(self) -> float:
        """Return monotonic seconds."""
        ...

    def jitter(self) -> float:
        """Return a random number in [0, 1), which spreads the ends of waits."""
        ...


def read_head_bytes(index: int, head: ReadHead) -> bytes:
    """Return the header lines of all reads of replicated data."""
    return index_line(index) + source_lines(head)


def index_line(index: int) -> bytes:
    """Return the header line with the index of a read, which is at least 1."""
    return INDEX_LINE % (index or 1)


def read_head_fields(
    index: int, head: ReadHead, access: Authorization = UNCHECKED
) -> dict[str, str]:
    """Return the same header fields as a mapping, for responses that aiohttp writes.

    Args:
        index: Index of the data.
        head: Information about the source.
        access: The caller, who learns whether rows are hidden.
    """
    lines = (read_head_bytes(index, head) + access.head()).decode("latin-1").split("\r\n")
    return dict(line.split(": ", 1) for line in lines if line)


def answer_head(index: int, source: ReadHead, options: ReadOptions) -> bytes:
    """Return the header lines of a response from a `CatalogSource`."""
    return index_line(index) + answer_lines(source, options)


def answer_lines(source: ReadHead, options: ReadOptions) -> bytes:
    """Return the same header lines without the one with the index."""
    missed = options.cached and source.cache_age_s is None
    return source_lines(source) + (b"X-Cache: MISS\r\n" if missed else b"")


@memo("header_lines", 32 * KIB, lambda _, lines: 200 + len(lines))
def source_lines(head: ReadHead) -> bytes:
    """Return the header lines about the source. They are cached, since few of them differ."""
    lines = b"X-Consul-KnownLeader: %b\r\nX-Consul-LastContact: %d\r\n" % (
        b"true" if head.known_leader else b"false",
        head.last_contact_ms,
    )
    if head.effective:
        lines += header("X-Consul-Effective-Consistency", head.effective)
    if head.cache_age_s is not None:
        lines += b"X-Cache: HIT\r\nAge: %d\r\n" % int(head.cache_age_s)
    return lines


class _At(msgspec.Struct, frozen=True):
    """The current index of a query, and that of the data in its result."""

    index: int
    version: int


async def answer(
    source: CatalogSource, request: web.Request, options: ReadOptions, query: CatalogQuery
) -> Reply:
    """Respond to a catalog query. A blocking query waits for a change first.

    Args:
        source: The catalog.
        request: The request. It is marked as untimed if it blocks.
        options: Its options.
        query: The query.
    """
    if options.peer:
        query = _without_rows(query)
    await source.ready(options)
    if options.index or authorization_of(request) is not UNCHECKED:
        at = await _wait(source, request, options, query)
    else:
        at = _at(source, query, UNCHECKED)
    access = authorization_of(request)
    head = answer_head(at.index, source.head(options), options)
    body = await awaited(
        body_for(source, options, query, access, at.version, gzip=wants_gzip(request))
    )
    return Reply(body.data, head=head + access.head() + body.head)


async def _wait(
    source: CatalogSource, request: web.Request, options: ReadOptions, query: CatalogQuery
) -> _At:
    """Return the indexes for a query that may block, or whose caller may not see all rows."""
    caller = WaitingCaller(request)
    index = options.index
    if index:
        request[UNTIMED] = True
        index = blocking_index(index, source.catalog().index, options)

    def find() -> _At:
        at = _at(source, query, caller.check())
        return _At(caller.index(at.index, source.catalog().index), at.version)

    return await block(
        source.hub,
        find,
        (*query.topics, *query.signals, *caller.topics, *source_topics(options)),
        index=index,
        wait_s=options.wait_s * (1 + source.jitter() / 16),
        now=source.now,
    )


def _at(source: CatalogSource, query: CatalogQuery, access: Authorization) -> _At:
    version = version_for(source, query, access)
    if not query.signals:
        return _At(version, version)
    return _At(max(version, access.visible(source.catalog()).last_change(query.signals)), version)


def version_for(source: CatalogSource, query: CatalogQuery, access: Authorization) -> int:
    """Return the index of the data that a caller sees in the result of a query."""
    catalog = source.catalog()
    access.note_topics(catalog, query.topics)
    return access.visible(catalog).last_change(query.topics)


def body_for(
    source: CatalogSource,
    options: ReadOptions,
    query: CatalogQuery,
    access: Authorization,
    version: int,
    *,
    gzip: bool,
) -> Body | asyncio.Future[Body]:
    """Render the result of a query for a caller. Callers with equal views share it.

    Args:
        source: The catalog.
        options: Options of the request.
        query: The query.
        access: The caller. It remembers the rows that are hidden.
        version: The result of `version_for`.
        gzip: The client accepts gzip.
    """

    def adopted(body: Body) -> Body:
        access.adopt(body.hidden)
        return body

    body = source.rendered.body(
        (query.key, options.pretty, access.view),
        version,
        lambda: pieces(query.json(access.visible(source.catalog())), pretty=options.pretty),
        gzip=gzip,
        hidden=access.hidden,
    )
    return then(body, adopted)


def _without_rows(query: CatalogQuery) -> CatalogQuery:
    """Return the same query for an empty catalog: there are no other clusters to import from."""
    return msgspec.structs.replace(
        query, key=("nothing", query.key), json=lambda _: query.json(Catalog())
    )


def source_topics(options: ReadOptions) -> tuple[Topic, ...]:
    """Return the topic by which a lost source ends a query; none if any age is accepted."""
    is_any_age = options.cached and options.max_age_s is None
    return () if is_any_age or options.consistency is Consistency.STALE else (NEEDS_CURRENT,)


def blocking_index(index: int, newest: int, options: ReadOptions) -> int:
    """Return the index that a query waits for; 0 if it must not wait.

    An index above the newest one comes from before a restore, or from another cluster, and the
    client gets the current data at once. A stale read waits nevertheless, since this server may
    only lag behind the one that returned the index.

    Args:
        index: Index from the client.
        newest: Newest index of the state.
        options: Options of the request.
    """
    if index > newest and options.consistency is not Consistency.STALE and not options.cached:
        return 0
    return index


MakeQuery = Callable[[str, ReadOptions], CatalogQuery]
#: Starts a stream of events for a path pattern, name, request and options. Returns None if the
#: endpoint has no stream.
Follower = Callable[[str, str, web.Request, ReadOptions], Awaitable[web.StreamResponse] | None]

_META = Param("node-meta", "only nodes with this `key:value`", repeats=True)
_TAG = Param("tag", "only instances with this tag; all that are given must match", repeats=True)
_NEAR = Param("near", "nearest first, by the distance from a node, `_agent` or `_ip`")
PEER = Param("peer", "only rows imported from this cluster; there are none")
_PASSING = Param("passing", "only instances whose checks all pass", Flag)
SIDECARS = Param(
    "sidecars", "count the checks of sidecars for their instances; not in Consul", Flag
)


def _described(summary: str, answer: object, *query_params: Param) -> Operation:
    """Describe a read endpoint; see `Operation` for the arguments."""
    return Operation(
        summary=summary,
        needs=BY_HANDLER,  # rows are left out
        reads=True,
        query=(*query_params, PEER, FILTER),
        answer=answer,
    )


#: Path, error if its last part is empty, query, and description of each endpoint.
_READS: tuple[tuple[str, str, MakeQuery, Operation], ...] = (
    (
        "/v1/catalog/nodes",
        "",
        lambda _, options: nodes_query(options),
        _described("Lists the nodes", list[NodeJson], _META, _NEAR),
    ),
    (
        "/v1/catalog/services",
        "",
        lambda _, options: services_query(options),
        _described(
            "Lists the services with the tags of their instances",
            dict[str, list[str]],
            _META,
        ),
    ),
    (
        "/v1/catalog/service/{name:(?s:.*)}",
        "Missing service name",
        service_query,
        _described(
            "Lists the instances of a service, healthy or not",
            list[CatalogServiceJson],
            _TAG,
            _META,
            _NEAR,
        ),
    ),
    (
        "/v1/catalog/node/{name:(?s:.*)}",
        "Missing node name",
        node_query,
        _described("Shows a node with its instances", CatalogNodeJson | None),
    ),
    (
        "/v1/health/service/{name:(?s:.*)}",
        "Missing service name",
        health_service_query,
        _described(
            "Lists the instances of a service with their checks",
            list[SidecarEntryJson],
            _PASSING,
            _TAG,
            _META,
            _NEAR,
            SIDECARS,
        ),
    ),
    (
        "/v1/health/checks/{name:(?s:.*)}",
        "Missing service name",
        health_checks_query,
        _described("Lists the checks of a service", list[CheckJson], _META, _NEAR),
    ),
    (
        "/v1/health/node/{name:(?s:.*)}",
        "Missing node name",
        health_node_query,
        _described("Lists the checks of a node", list[CheckJson]),
    ),
    (
        "/v1/health/state/{name:(?s:.*)}",
        "Missing check state",
        health_state_query,
        _described("Lists the checks with a status, or `any`", list[CheckJson], _META, _NEAR),
    ),
    (
        "/v1/catalog/connect/{name:(?s:.*)}",
        "Missing service name",
        catalog_connect_query,
        _described(
            "Lists the instances that accept mesh connections for a service",
            list[CatalogServiceJson],
            _TAG,
            _META,
            _NEAR,
        ),
    ),
    (
        "/v1/health/connect/{name:(?s:.*)}",
        "Missing service name",
        health_connect_query,
        _described(
            "Lists the instances that accept mesh connections for a service, with their checks",
            list[HealthEntryJson],
            _PASSING,
            _TAG,
            _META,
            _NEAR,
        ),
    ),
    (
        "/v1/catalog/node-services/{name:(?s:.*)}",
        "Missing node name",
        node_services_query,
        _described("Shows a node with its instances as a list", NodeServicesJson | None),
    ),
)


#: Returns the query with its result sorted as `?near` of the request asks for.
NearSort = Callable[[web.Request, ReadOptions, CatalogQuery], CatalogQuery]


def discovery_routes(
    source: CatalogSource,
    follow: Follower | None = None,
    near: NearSort | None = None,
    others: Callable[[], Iterable[str]] = tuple,
) -> list[web.RouteDef]:
    """Return the read endpoints of catalog and health.

    Args:
        source: Source of the responses.
        follow: Answers requests for a stream of events. None refuses streams.
        near: Sorts by distance. None ignores `?near`.
        others: Returns the names of the other datacenters.
    """

    def handler(
        path: str, missing: str, make_query: MakeQuery, described: Operation
    ) -> Callable[[web.Request], Awaitable[web.StreamResponse]]:
        async def handle(request: web.Request) -> web.StreamResponse:
            name = request.match_info.get("name", "")
            if missing and not name:
                raise InvalidRequest(missing)
            options = options_of(request)
            if follow is not None and not options.peer and wants_events(request):
                stream = follow(path, name, request, options)
                if stream is not None:
                    return await stream
            query = make_query(name, options)
            if options.near and near is not None:
                query = near(request, options, query)
            return await answer(source, request, options, query)

        return describe(handle, described)

    @route("GET /v1/catalog/datacenters", needs=PUBLIC, answer=list[str])
    async def datacenters(request: web.Request) -> Reply:
        """Lists the datacenters."""
        # The names rarely change, so they count as a cache entry that is never old.
        head = b"X-Cache: HIT\r\nAge: 0\r\n" if "cached" in query_of(request) else b""
        return Reply(dumps([source.datacenter, *others()]), head=head)

    routes = [
        web.get(path, handler(path, missing, make_query, described))
        for path, missing, make_query, described in _READS
    ]
    return [*routes, *routes_to(datacenters)]
