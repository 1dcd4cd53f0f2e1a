"""Requests from the servers of other datacenters: polls, the feed, and forwarded requests."""

import hmac
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Final

import msgspec
from aiohttp import web

from raftreg.core.access.principals import Limit, Principal
from raftreg.core.access.records import hash_secret, row_topic
from raftreg.core.datacenters.directory import ENTRY, TOPIC
from raftreg.core.datacenters.records import Addresses, Datacenter
from raftreg.core.datacenters.rights import granted, within
from raftreg.errors import ConnectionLost, NoLeader, NotProposed
from raftreg.http.access.authorizer import TOKEN, TOKEN_HEADER, Token
from raftreg.http.access.permissions import PUBLIC, PermissionDenied
from raftreg.http.error_responses import TooManyWatches
from raftreg.http.middleware import UNTIMED, Handler, route_of
from raftreg.http.operation import internal_route
from raftreg.http.params import parse_uint
from raftreg.http.reply import Reply
from raftreg.server.context import Context
from raftreg.server.datacenters import protocol
from raftreg.server.datacenters.feeds import Feeds
from raftreg.server.datacenters.outages import UNKNOWN_JOIN
from raftreg.server.datacenters.protocol import FEED_PATH, POLL_PATH, Polled
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.datacenters.serving import ServingFilters
from raftreg.server.handlers import Endpoints

#: Open requests of one datacenter at this server: streams of the feed, and others.
STREAMS_MAX: Final = 64
REQUESTS_MAX: Final = 4_096
CONFIRM_S: Final = 1.0


class Guests(Endpoints):
    """Authenticates other datacenters, and answers them."""

    def __init__(self, context: Context, remotes: Remotes) -> None:
        super().__init__(context)
        self._remotes = remotes
        self._open: Counter[tuple[str, int]] = Counter()
        self._feeds = Feeds(context)
        self._serving = ServingFilters()
        # From the join on, so that a stream can resume at a server that it has not used yet.
        remotes.on_start = self._feeds.update

    async def handle(self, local: Handler, request: web.Request) -> web.StreamResponse:
        """Answer any request that names its datacenter. It is never forwarded again."""
        if route_of(request) in (POLL_PATH, FEED_PATH):
            return await local(request)
        row = await self._authenticate(request)
        is_here = request.query.get("dc") == row.terms.name
        if not is_here or not protocol.is_forwarded(request.method, route_of(request)):
            raise PermissionDenied("Permission denied: this is not open to other datacenters")
        request[TOKEN] = Token("-", "datacenter", partial(self._principal, request))
        with self._counted(row, REQUESTS_MAX):
            return await local(request)

    @internal_route(f"GET {POLL_PATH}", needs=PUBLIC, head=False)
    async def poll(self, request: web.Request) -> Reply:
        """Return a `Polled`, and note the addresses of the sender."""
        row, context = await self._authenticate(request), self._context
        with suppress(msgspec.ValidationError, KeyError):
            addresses = msgspec.convert(request.query.getall("address"), Addresses)
            if addresses != row.profile.addresses:
                self._remotes.by_name[row.name].announced = addresses
        try:
            await context.replica.read_index(CONFIRM_S)
        except NoLeader:
            return Reply(msgspec.json.encode(Polled()))
        own, feed = self._remotes.own, self._feeds.of(self._row(request)).feed
        terms = self._row(request).terms
        profile = own.get(terms)
        is_new = own.is_known and protocol.digest(profile) != request.query.get("digest")
        polled = Polled(
            epoch=feed.epoch(),
            newest=feed.newest,
            index=feed.index,
            profile=profile if is_new else None,
            services=terms.services,
            ignored=_is_other_cluster(request, self._row(request)),
            serving=self._serving.of(context.machine.state.config, terms.services),
        )
        return Reply(msgspec.json.encode(polled))

    @internal_route(f"GET {FEED_PATH}", needs=PUBLIC, head=False)
    async def feed(self, request: web.Request) -> web.StreamResponse:
        """Stream the granted part of the catalog, from a state that a leader has confirmed."""
        row, query = await self._authenticate(request), request.query
        await self._context.replica.read_index(CONFIRM_S)
        request[UNTIMED] = True
        index = parse_uint(query.get("index", "0"), "Invalid index")
        feed, writer = self._feeds.of(self._row(request))
        resumes_at = partial(feed.resumes_at, index, query.get("epoch", ""))

        def check() -> float:
            if self._feeds.of(self._row(request)).feed is not feed:
                raise ConnectionLost("the grant has changed")
            return 0

        with self._counted(row, STREAMS_MAX):
            return await writer.respond(request, self._context.reads.hub, check, resumes_at)

    async def _authenticate(self, request: web.Request) -> Datacenter:
        """Return the sender, also if it has just joined.

        Raises:
            PermissionDenied: See `_row`.
            NoLeader, NotProposed: This server lags, a recovery has replaced it, or see `_row`.
        """
        since = parse_uint(request.query.get(protocol.SINCE, "0"), "Invalid index")
        machine = self._context.machine
        with suppress(PermissionDenied):
            if machine.state.index >= since:
                return self._row(request)
        await self._context.replica.read_index(CONFIRM_S)
        row = self._row(request)
        if machine.state.index < since:
            raise NotProposed("a recovery has replaced this server")
        return row

    def _row(self, request: web.Request) -> Datacenter:
        """Return the sender.

        Raises:
            PermissionDenied: No row has its name and secret, or it is another cluster than that of
                the row. Such a cluster may poll: both sides may have been recovered.
            NotProposed: The join is paused here.
        """
        row = self._context.machine.state.datacenters.get(request.query.get(protocol.FROM, ""))
        sent = hash_secret(request.headers.get(TOKEN_HEADER, ""))
        if row is None or not hmac.compare_digest(row.secret_hash, sent):
            raise PermissionDenied(
                f"Permission denied: {UNKNOWN_JOIN}, has a newer join with it, or has not "
                "finished `raftreg datacenter join`"
            )
        if row.id in self._remotes.own.lineage().paused:
            raise NotProposed(protocol.paused_text(row.terms.name))
        if request.path != POLL_PATH and _is_other_cluster(request, row):
            raise PermissionDenied(f"Permission denied: {protocol.ignored_text(row.name)}")
        return row

    def _principal(self, request: web.Request) -> Principal:
        """Return the caller of a forwarded request, by the present grants."""
        row, state = self._row(request), self._context.machine.state
        policies = list(filter(None, map(state.acl.policies.get, row.terms.policies)))
        most = granted(tuple(map(self._context.authorizer.principals.rules_of, policies)))
        accessor = request.headers.get(protocol.ACCESSOR_HEADER, "")[:36]
        is_plain = accessor.replace("-", "").isalnum()
        indexes = (each.modify_index for each in policies)
        return Principal(
            accessor=f"datacenter:{row.name}",
            description=f"datacenter {row.name}" + (f", token {accessor}" if is_plain else ""),
            rights=within(most, request.headers.get(protocol.RULES_HEADER, "")),
            changed_index=max(state.config[ENTRY].modify_index, 0, *indexes),
            topics=(TOPIC, *(row_topic("policy", each) for each in row.terms.policies)),
            limit=Limit(most, row.terms.name, row.name),
        )

    @contextmanager
    def _counted(self, row: Datacenter, count_max: int) -> Iterator[None]:
        key = (row.name, count_max)
        if self._open[key] >= count_max:
            raise TooManyWatches(f"{row.name} has {count_max} such requests open already")
        self._open[key] += 1
        try:
            yield
        finally:
            self._open[key] -= 1


def _is_other_cluster(request: web.Request, row: Datacenter) -> bool:
    """Return whether a request has the secret of a datacenter, but is not from its cluster."""
    return request.query.get(protocol.CLUSTER, "") not in ("", row.profile.lineage)
