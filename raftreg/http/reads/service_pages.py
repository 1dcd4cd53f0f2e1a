"""GET /v1/health/services: all services with their health, tags and metadata, in pages.

Consul has no such endpoint; there, clients need a request for each service. The options `tag`,
`node-meta`, `status`, `passing` and `search` select instances. The result has the services of these
instances, with counts and sums over them. `filter` selects among the rows of the result.

Pages are sorted by name, and the cursor is a name, so changes between two pages neither repeat nor
skip a service that exists all the time. The work for a page is bounded: if the filter selects few
services, a page may be short or empty and still have a cursor.

With `Accept: text/event-stream`, the response is a stream of all services without pages.
"""

import binascii
from base64 import urlsafe_b64decode, urlsafe_b64encode
from bisect import bisect_right
from collections.abc import Iterator, Mapping
from typing import Any, Final, TypedDict

from aiohttp import web

from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.errors import InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER
from raftreg.http.operation import FILTER, Flag, Param, Unsigned, route, routes_to
from raftreg.http.params import Query, ReadOptions, parse_uint
from raftreg.http.reads.catalog_queries import CatalogQuery, Rows, health_json
from raftreg.http.reads.delta_queries import follow_query
from raftreg.http.reads.delta_streams import DeltaStreams, wants_events
from raftreg.http.reads.discovery import PEER, SIDECARS, CatalogSource, answer
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.service_summaries import (
    SUMMARY,
    Selection,
    ServiceSummaryJson,
    Summaries,
    selected,
    summary,
    topics,
)
from raftreg.http.request_options import options_of, query_of
from raftreg.model import Status
from raftreg.schema.fields import status_of
from raftreg.schema.filter import Predicate, compile_filter
from raftreg.schema.json import Members

PATH: Final = "/v1/health/services"
PAGE_SIZE: Final = 100
PAGE_SIZE_MAX: Final = 1_000
#: Limits for one page: instances examined, and instances returned. A page always examines at least
#: one service.
SCAN_MAX: Final = 20_000
INSTANCES_MAX: Final = 5_000
_NAME_CHARS_MAX: Final = 2_048


class ServicePageJson(TypedDict):
    """A page. `After` is the cursor for the next one; "" on the last page."""

    Services: list[ServiceSummaryJson]
    After: str


class Page(Selection, frozen=True, kw_only=True):
    """Parameters of a page.

    Attributes:
        after: Name of the last service on the previous page.
        size: Largest number of rows.
        instances: Include the instances.
        filter: Filter for the rows.
    """

    after: str
    size: int
    instances: bool
    filter: str


def page_query(page: Page) -> CatalogQuery:
    """Return the query for a page.

    Raises:
        InvalidRequest: The filter is invalid.
    """
    holds = compile_filter(page.filter, SUMMARY)
    return CatalogQuery(
        ("service-page", page),
        topics(),
        lambda catalog: Members(_page_json(frozen(catalog), page, holds)),
    )


def stream_query(page: Page, rendered: RenderedCache) -> CatalogQuery:
    """Return the query for a stream of all services.

    Args:
        page: Selects instances and rows.
        rendered: See `Summaries`.

    Raises:
        InvalidRequest: The filter is invalid, or the page has parameters that streams do not have.
    """
    if page.after or page.instances:
        raise InvalidRequest("A stream of all services takes neither ?after nor ?instances")
    selection = Selection(**{name: getattr(page, name) for name in Selection.__struct_fields__})
    summaries = Summaries(selection, rendered)
    rows = Rows(
        summaries.find,
        key=lambda row: row["Name"],
        render=lambda row: row,
        holds=compile_filter(page.filter, SUMMARY) if page.filter else None,
    )
    return CatalogQuery(("service-stream", selection, page.filter), topics(), rows.json, rows)


def read_page(params: Query, options: ReadOptions) -> Page:
    """Parse the parameters of a page.

    Raises:
        InvalidRequest: A parameter is invalid.
    """
    status = status_of(params.get("status", ""))
    if options.passing:
        if status not in (None, Status.PASSING):
            raise InvalidRequest(f"?passing and ?status={params['status']} exclude each other")
        status = Status.PASSING
    size_text = params.get("page-size", str(PAGE_SIZE))
    size = parse_uint(size_text, f"Invalid page-size {size_text[:32]!r}")
    if not 1 <= size <= PAGE_SIZE_MAX:
        raise InvalidRequest(f"Invalid page-size {size}: it must be between 1 and {PAGE_SIZE_MAX}")
    return Page(
        tags=options.tags,
        node_meta=options.node_meta,
        status=status,
        sidecars=options.sidecars,
        search=params.get("search", "").lower(),
        after=read_cursor(params.get("after", "")),
        size=size,
        instances="instances" in params,
        filter=options.filter,
    )


def cursor(name: str) -> str:
    """Return the cursor after a service."""
    return urlsafe_b64encode(b"1" + name.encode("utf-8", "surrogatepass")).decode().rstrip("=")


def read_cursor(text: str) -> str:
    """Return the name in a cursor; "" for the first page.

    Raises:
        InvalidRequest: The cursor is malformed.
    """
    if not text:
        return ""
    try:
        padded = text.encode("ascii") + b"=" * (-len(text) % 4)
        data = urlsafe_b64decode(padded)
        if len(text) > _NAME_CHARS_MAX or data[:1] != b"1":
            raise InvalidRequest("Invalid after: it must be the After of the previous page")
        return data[1:].decode("utf-8", "surrogatepass")
    except UnicodeError, binascii.Error:
        raise InvalidRequest("Invalid after: it must be the After of the previous page") from None


def _page_json(catalog: Catalog, page: Page, holds: Predicate) -> Iterator[tuple[str, Any] | None]:
    """Yield the members of a page: the services after the cursor that have selected instances.

    It ends after `page.size` rows, or when the limits for one page are reached.
    """
    names = page.names(catalog)
    at = bisect_right(names, page.after) if page.after else 0
    rows: list[Mapping[str, Any]] = []
    scanned = returned = 0
    while at < len(names) and len(rows) < page.size:
        name = names[at]
        if scanned and (scanned >= SCAN_MAX or returned >= INSTANCES_MAX):
            break
        at += 1
        entries = yield from selected(catalog, name, page)
        scanned += len((yield from catalog.scan_instances(name))) + 1
        if not entries or not holds(row := summary(name, entries)):
            continue
        returned += len(entries) if page.instances else 0
        rows.append({**row, "Instances": map(health_json, entries)} if page.instances else row)
        yield None
    yield "Services", iter(rows)
    yield "After", cursor(names[at - 1]) if at < len(names) else ""


def _meet_instances(catalog: Catalog) -> Iterator[None]:
    """Read all instances without keeping them; see `follow_query`."""
    return (None for _ in catalog.scan_services())


def service_pages_routes(source: CatalogSource, streams: DeltaStreams) -> list[web.RouteDef]:
    """Return the endpoint.

    Args:
        source: Source of the responses.
        streams: The streams of this process.
    """

    @route(
        f"GET {PATH}",
        needs=BY_HANDLER,
        reads=True,
        query=(
            Param("page-size", f"services per page; maximum {PAGE_SIZE_MAX}", Unsigned),
            Param("after", "`After` of the previous page"),
            Param("status", "only instances with this status"),
            Param("passing", "only instances whose checks all pass", Flag),
            Param("tag", "only instances with this tag; all given must match", repeats=True),
            Param("node-meta", "only nodes with this `key:value`", repeats=True),
            Param("search", "only instances with this text in their id, address, port or node"),
            SIDECARS,
            PEER,
            FILTER,
            Param("instances", "include the instances and their checks", Flag),
        ),
        answer=ServicePageJson,
    )
    async def services(request: web.Request) -> web.StreamResponse:
        """Lists all services with their health, tags and metadata, page by page.

        The options select instances, and the result has the services of these instances. `filter`
        selects among the rows, by the fields of the response: `"v2" in Tags and Critical == 0 and
        "prod" in Meta.env`. For the next page, pass `After` as `after`, unless it is empty. A page
        may be shorter than `page-size`. With `Accept: text/event-stream`, the response is a stream
        of all services and their changes, without pages.
        """
        options = options_of(request)
        page = read_page(query_of(request), options)
        if wants_events(request):
            query = stream_query(page, source.rendered)
            return await follow_query(streams, source, request, options, query, _meet_instances)
        return await answer(source, request, options, page_query(page))

    return routes_to(services)
