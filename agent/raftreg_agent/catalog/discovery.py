"""Catalog and health reads at an agent, from its view or from a server."""

from collections.abc import Awaitable, Callable
from random import Random
from typing import Any

from aiohttp import web
from msgspec.structs import replace

from raftreg.core.catalog.table import Catalog
from raftreg.core.datacenters.directory import directory_of
from raftreg.errors import DeadlineExceeded, NoLeader
from raftreg.http.cache_control import NO_CONTROL, read_cache_control
from raftreg.http.operation import Param, describe, operation_of
from raftreg.http.params import Consistency, ReadOptions, read_options
from raftreg.http.reads.delta_queries import can_follow, catalog_follower
from raftreg.http.reads.delta_streams import DeltaStreams, Followed, wants_events
from raftreg.http.reads.discovery import LAST_CONTACT_NEVER_MS, ReadHead, discovery_routes
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.service_pages import service_pages_routes
from raftreg.http.reads.source_age import LOST_S
from raftreg.http.reads.watch import WatchHub
from raftreg.http.request_options import query_of
from raftreg.remote.view.catalog_view import CatalogView
from raftreg.runtime.clock import Clock

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

#: Responses within this time state the same age of the view, so that they can share their bytes.
HEAD_S = 0.005
_NO_HEAD = (float("-inf"), ReadHead())


class ViewSource:
    """The agent's view as a `CatalogSource`.

    Args:
        view: The view.
        datacenter: Name of this datacenter.
        clock: Source of time.
        rng: Source of jitter.
    """

    def __init__(self, view: CatalogView, datacenter: str, clock: Clock, rng: Random) -> None:
        self.datacenter = datacenter
        self.rendered = RenderedCache()
        self.hub: WatchHub = view.hub
        self._view = view
        self._clock = clock
        self._rng = rng
        self._resets = view.resets_total
        self._heads: dict[tuple[Consistency, bool], tuple[float, ReadHead]] = {}

    async def ready(self, options: ReadOptions) -> None:
        """Check that the view has content; its age is in the response.

        Raises:
            NoLeader: The agent has not received the catalog yet. Or the view is too old for a
                stream that is neither stale nor cached.
        """
        if not self._view.ready.is_set():
            raise NoLeader("this agent has not seen the catalog yet")
        is_old_accepted = options.cached or options.consistency is Consistency.STALE
        if not is_old_accepted and self._view.known_age_s > LOST_S:
            raise NoLeader("this agent's copy of the catalog is not current")

    def catalog(self) -> Catalog:
        """Return the view's catalog. Clear the rendered rows if it was replaced."""
        if self._resets != self._view.resets_total:
            self._resets = self._view.resets_total
            self.rendered.clear()
        return self._view.catalog

    def head(self, options: ReadOptions) -> ReadHead:
        """Return the headers that state the age of the view."""
        form = (options.consistency, options.cached)
        now_s = self._clock.monotonic()
        made_at_s, head = self._heads.get(form, _NO_HEAD)
        if now_s - made_at_s >= HEAD_S:
            head = self._head(options)
            self._heads[form] = (now_s, head)
        return head

    def _head(self, options: ReadOptions) -> ReadHead:
        age_s = self._view.age_s or 0.0
        return ReadHead(
            known_leader=self._view.leader_known,
            last_contact_ms=int(age_s * 1000) if self._view.is_age_known else LAST_CONTACT_NEVER_MS,
            effective="stale" if options.consistency is Consistency.STALE else "",
            cache_age_s=age_s if options.cached else None,
        )

    def now(self) -> float:
        """Return monotonic seconds."""
        return self._clock.monotonic()

    def jitter(self) -> float:
        """Return a random number in [0, 1)."""
        return self._rng.uniform(0.0, 1.0)


def agent_discovery_routes(
    view: CatalogView, source: ViewSource, ask_server: Handler, streams_max: int
) -> list[web.RouteDef]:
    """Build the read routes.

    `?cached` and `?stale` reads are served from the view, others by a server. Event streams come
    from the view, which follows such a stream itself. A server answers every read with `?at=`.

    Args:
        view: The view.
        source: The same view as a `CatalogSource`.
        ask_server: Forwards a request to a server.
        streams_max: Number of event streams at once.
    """
    followed = Followed(
        hub=source.hub,
        ready=source.ready,
        epoch=lambda: view.epoch,
        newest=lambda: view.catalog.index,
    )
    streams = DeltaStreams(followed, streams_max)
    routes = discovery_routes(
        source,
        catalog_follower(streams, source),
        others=lambda: sorted(directory_of(view.config).peers),
    )
    return [
        web.route(
            route.method,
            route.path,
            _as_described(
                route.handler,
                _view_or_server(view, route.handler, ask_server, streams=has_streams),
            ),
        )
        for route, has_streams in (
            *((route, can_follow(route.path)) for route in routes),
            *((route, True) for route in service_pages_routes(source, streams)),
        )
    ]


def _as_described(original: Any, handler: Handler) -> Handler:
    """Give a handler the description, and so the permission, of the one that it calls."""
    described = operation_of(original)
    assert described is not None, "each of these routes has a description"
    at = Param("at", "a server answers, or refuses it")
    return describe(handler, replace(described, query=(*described.query, at)))


def _view_or_server(
    view: CatalogView, from_view: object, ask_server: Handler, *, streams: bool
) -> Handler:
    """Create the handler of one route, which reads from the view if the client accepts its age.

    Otherwise a server answers. If none can, the view is used as far as `Cache-Control:
    stale-if-error` allows.

    Args:
        view: The view.
        from_view: Handler that reads from the view.
        ask_server: Forwards a request to a server.
        streams: True if the route has event streams.
    """

    async def handle(request: web.Request) -> web.StreamResponse:
        if "at" in query_of(request):  # only servers have the history
            return await ask_server(request)
        if streams and wants_events(request):
            return await from_view(request)  # type: ignore[no-any-return, operator]
        options = read_options(query_of(request))
        control = NO_CONTROL
        if options.cached:
            control = read_cache_control(request.headers.get("Cache-Control", ""))
        age_s = view.age_s or 0.0
        usable = view.ready.is_set() and allows(options, age_s) and control.accepts(age_s)
        # Only servers have the coordinates for `?near`. Without a server, an unsorted response is
        # better than an error.
        if not usable or options.near:
            try:
                return await ask_server(request)
            except NoLeader, DeadlineExceeded:
                if not usable and not (view.ready.is_set() and control.accepts_if_error(age_s)):
                    raise
        return await from_view(request)  # type: ignore[no-any-return, operator]

    return handle


def allows(options: ReadOptions, age_s: float) -> bool:
    """Return whether the client accepts a response from a view of this age."""
    if options.cached:
        return options.max_age_s is None or age_s <= options.max_age_s
    return options.consistency is Consistency.STALE
