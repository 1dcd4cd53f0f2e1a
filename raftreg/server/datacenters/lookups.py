"""Reads of another datacenter's catalog and health, from the copy of this server."""

from typing import Final, cast

from aiohttp import web

from raftreg.core.catalog.table import Catalog
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.http.middleware import Handler, route_of
from raftreg.http.params import Consistency, ReadOptions
from raftreg.http.reads.delta_queries import catalog_follower
from raftreg.http.reads.delta_streams import DeltaStreams, Followed
from raftreg.http.reads.discovery import LAST_CONTACT_NEVER_MS, ReadHead, discovery_routes
from raftreg.http.reads.rendered import RenderedCache
from raftreg.http.reads.service_pages import service_pages_routes
from raftreg.http.reads.source_age import CURRENT_S
from raftreg.http.request_options import options_of
from raftreg.server.context import Context
from raftreg.server.datacenters.remote import Remote

#: Longest wait for a confirmation: of a default read, and of a read that fails without it.
CONFIRM_S = 1.0
CONSISTENT_S: Final = 2.5


class Lookups:
    """The read routes over one copy."""

    def __init__(self, remote: Remote, context: Context) -> None:
        self.remote = remote
        rendered = RenderedCache()
        remote.copy.on_access(rendered.clear)  # called for each new content
        self._stale, self._confirmed = (
            _Source(remote, context, rendered, is_confirmed=each).handlers()
            for each in (False, True)
        )

    def answers(self, request: web.Request) -> bool:
        """Return whether the copy has the data for a request. The copy has no history."""
        return _stem(route_of(request)) in self._stale and "at" not in request.query

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Answer such a request, once the copy has content.

        Raises:
            NoPathToDatacenter: The client does not accept the age of the copy.
        """
        is_confirmed = await confirm_copy(self.remote, options_of(request))
        handlers = self._confirmed if is_confirmed else self._stale
        return await handlers[_stem(route_of(request))](request)


class _Source:
    """A copy as a `CatalogSource`, for the reads that were confirmed or for the others."""

    def __init__(
        self, remote: Remote, context: Context, rendered: RenderedCache, *, is_confirmed: bool
    ) -> None:
        self.datacenter, self.hub, self.rendered = remote.name, remote.copy.hub, rendered
        self.now, self.jitter = context.reads.now, context.reads.jitter
        self._remote, self._is_confirmed = remote, is_confirmed
        self._streams_max = context.settings.http.watchers_max

    def handlers(self) -> dict[str, Handler]:
        copy = self._remote.copy
        followed = Followed(
            hub=self.hub,
            ready=self.ready,
            epoch=lambda: copy.epoch,
            newest=lambda: copy.catalog.index,
        )
        streams = DeltaStreams(followed, self._streams_max)
        routes = discovery_routes(self, catalog_follower(streams, self))
        routes += service_pages_routes(self, streams)
        return {_stem(route.path): cast(Handler, route.handler) for route in routes}

    async def ready(self, options: ReadOptions) -> None:
        """End a stream that began confirmed once the copy is down: the next one states the age."""
        del options
        if self._is_confirmed and self._remote.copy.is_down:
            raise _too_old(self._remote)

    def catalog(self) -> Catalog:
        return self._remote.copy.catalog

    def head(self, options: ReadOptions) -> ReadHead:
        return copy_head(self._remote, options, is_confirmed=self._is_confirmed)


async def confirm_copy(remote: Remote, options: ReadOptions) -> bool:
    """Wait until a copy is as new as a read asks for; return whether a leader has confirmed it.

    Raises:
        NoPathToDatacenter: The client does not accept the age of the copy.
    """
    copy, max_age_s = remote.copy, options.max_age_s
    is_expired = options.cached and max_age_s is not None and copy.known_age_s > max_age_s
    if options.consistency is Consistency.CONSISTENT or is_expired:
        if copy.is_down or not await remote.confirm(CONSISTENT_S):
            raise _too_old(remote)
        return True
    is_default = options.consistency is Consistency.DEFAULT and not options.cached
    return is_default and copy.is_current and await remote.confirm(CONFIRM_S)


def copy_head(remote: Remote, options: ReadOptions, *, is_confirmed: bool) -> ReadHead:
    """Return the statement of age for a response from a copy, by the result of `confirm_copy`.

    Raises:
        NoPathToDatacenter: The read is consistent, and the copy became old while it waited.
    """
    copy = remote.copy
    age_s, is_consistent = copy.known_age_s, options.consistency is Consistency.CONSISTENT
    age_ms = int(min(age_s * 1000, LAST_CONTACT_NEVER_MS))
    if is_confirmed and (age_s <= CURRENT_S or not options.index):
        effective = "consistent" if is_consistent else "leader"
        return ReadHead(True, age_ms if options.index else 0, effective)
    if is_consistent:
        raise _too_old(remote)
    return ReadHead(copy.leader_known, age_ms, "stale", age_s if options.cached else None)


def _too_old(remote: Remote) -> NoPathToDatacenter:
    text = f"no leader has confirmed the copy for {remote.copy.known_age_s:.0f}s"
    return NoPathToDatacenter(remote.name, text)


def _stem(path: str) -> str:
    return path.partition("{")[0]
