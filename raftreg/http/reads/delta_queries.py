"""Streams of deltas for catalog queries (see `raftreg.http.reads.deltas`)."""

from collections.abc import Awaitable, Callable, Hashable, Iterable, Mapping
from typing import Any, Final

from aiohttp import web

from raftreg.core.catalog.table import Catalog
from raftreg.http.access.permissions import authorization_of
from raftreg.http.params import ReadOptions
from raftreg.http.reads.catalog_queries import (
    CatalogQuery,
    health_service_query,
    service_query,
    services_query,
)
from raftreg.http.reads.delta_streams import DeltaStreams
from raftreg.http.reads.deltas import DeltaQuery
from raftreg.http.reads.discovery import CatalogSource, Follower, read_head_fields
from raftreg.runtime.slices import finish, listed

#: Queries by the path of the endpoint up to the name.
_FOLLOWED: Final[Mapping[str, Callable[[str, ReadOptions], CatalogQuery]]] = {
    "/v1/health/service/": health_service_query,
    "/v1/catalog/service/": service_query,
    "/v1/catalog/services": lambda _, options: services_query(options),
}


def can_follow(path: str) -> bool:
    """Return whether an endpoint has a stream of events."""
    return _stem(path) in _FOLLOWED


def _stem(path: str) -> str:
    """Return a path pattern up to the name in it."""
    return path.partition("{")[0]


def catalog_follower(streams: DeltaStreams, source: CatalogSource) -> Follower:
    """Return a function that answers requests for streams, for `discovery.discovery_routes`.

    The function returns None for endpoints without a stream.
    """

    def follow(
        path: str, name: str, request: web.Request, options: ReadOptions
    ) -> Awaitable[web.StreamResponse] | None:
        make_query = _FOLLOWED.get(_stem(path))
        if make_query is None:
            return None
        query = make_query(name, options)
        return follow_query(streams, source, request, options, query)

    return follow


async def follow_query(
    streams: DeltaStreams,
    source: CatalogSource,
    request: web.Request,
    options: ReadOptions,
    query: CatalogQuery,
    meet: Callable[[Catalog], Iterable[object]] | None = None,
) -> web.StreamResponse:
    """Respond with a stream of the changes of a query's result.

    Args:
        streams: The streams of this process.
        source: The catalog.
        request: The request.
        options: Its options.
        query: The query. It has rows.
        meet: Reads all rows that the result depends on. The response tells its caller if some of
            them are hidden. None: the query does that.
    """
    rows = query.rows
    assert rows is not None
    access = authorization_of(request)
    view, key = access.view, query.key
    if view is not None:
        key = (key, view)
        await finish(listed((meet or rows.find)(access.visible(source.catalog()))))

    def find() -> tuple[int, Iterable[tuple[Hashable, Any] | None]]:
        catalog = source.catalog() if view is None else view.of(source.catalog())
        found = (None if row is None else (rows.key(row), row) for row in rows.find(catalog))
        return catalog.last_change(query.topics), found

    return await streams.stream(
        request,
        options,
        DeltaQuery(
            key, query.topics, find, rows.render, rows.holds, "" if view is None else view.digest
        ),
        lambda index: read_head_fields(index, source.head(options), access),
    )
