"""/v1/history: the timeline, the erasure of former values, settings and status."""

import asyncio
import re
from contextlib import suppress
from typing import Final, Literal

from aiohttp import web

from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.core.history.records import END, PARTS, Part, Place
from raftreg.core.history.rules import HistoryConfigure, HistoryErase, HistoryEraseCatalog
from raftreg.core.history.spans import Span
from raftreg.core.kv.key_ranges import key_range, prefix_range
from raftreg.core.results import quoted
from raftreg.durations import timestamp
from raftreg.errors import Gone, InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Authorization, Need, authorization_of
from raftreg.http.operation import Flag, Param, Unsigned, route
from raftreg.http.params import Query, parse_uint
from raftreg.http.reads.discovery import source_topics
from raftreg.http.reply import TRUE, Reply, value_reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.model import KV_KEY_BYTES_MAX, NAME_BYTES_MAX
from raftreg.runtime.slices import Busy
from raftreg.schema.bodies import convert
from raftreg.schema.catalog.proxies import SIDECAR_SUFFIX
from raftreg.server.context import Context
from raftreg.server.handlers import ReadRequest
from raftreg.server.history.actor_filter import ActorFilter, actor_filter
from raftreg.server.history.endpoints import GONE, MOMENT, HistoryEndpoints, text_of
from raftreg.server.history.json import (
    HistorySettingsJson,
    HistoryStatusJson,
    TimelineJson,
    change_json,
    gaps_json,
)
from raftreg.server.history.recorder import COMMIT_EVERY_S, QUERY_S, Recorder
from raftreg.server.history.timeline import Filter, Scan
from raftreg.server.kv.routes import split_target
from raftreg.server.writes import write_head

PAGE_RECORDS_MAX: Final = 1000
BLOCKING_MAX: Final = 128
_VALUES: Final = "/v1/history/values/"
#: Resources whose changes have no records.
_UNRECORDED: Final = (Resource.AGENT, Resource.EVENT, Resource.KEYRING)
_CURSOR: Final = re.compile(r"([0-9]{1,18})-([0-9]{1,18})")


class HistoryRoutes(HistoryEndpoints):
    """Endpoints of the timeline, and for the administration of the history."""

    def __init__(self, context: Context, recorder: Recorder) -> None:
        super().__init__(context, recorder)
        self._blocking = asyncio.Semaphore(BLOCKING_MAX)
        #: Blocking queries wake together, and must leave room for other queries.
        self._turn = asyncio.Lock()

    @route(
        "GET /v1/history",
        needs=BY_HANDLER,
        reads=True,
        query=[
            Param("since", f"only changes after this: {MOMENT}"),
            Param("until", "only changes up to this"),
            Param("service", "only changes of this service and of its present hosts"),
            Param("node", "only changes on this node"),
            Param("key", "only changes of this key"),
            Param("prefix", "only changes of the keys with this prefix"),
            Param("accessor", "only changes by this token: 8 or more characters; needs `acl` read"),
            Param("by", "only changes by this person, host, user or subject; needs `acl` read"),
            Param("limit", f"changes on a page; default 100, maximum {PAGE_RECORDS_MAX}", Unsigned),
            Param("oldest", "the oldest first", Flag),
            Param("cursor", "`Cursor` of the page before"),
        ],
        answer=TimelineJson,
        also=GONE,
    )
    async def timeline(self, request: web.Request) -> Reply:
        """Lists changes with their times and actors, the newest first.

        A short or empty page may have a cursor. To follow changes, send `oldest`, and the
        `X-Consul-Index` of the last page as `since` and `index`. A token with `acl` read sees the
        changes of all objects that no rule denies to it.
        """
        params = query_of(request)
        reading = ReadRequest(self._context, request, cacheable=False)
        if params.get("accessor") or "by" in params:
            reading.require(Resource.ACL, "")
        await reading.ready()
        actors = actor_filter(params, self._context.reads.state)
        if not params.get("cursor"):
            # After a recovery, a client that follows the changes may be ahead of the cluster.
            reached = max(self._present().index, reading.options.index)
            self._moment(params, "since").check_reached(reached)
            self._moment(params, "until").check_reached(reached, is_end=True)
        if not reading.options.index or params.get("cursor"):
            return await self._page(reading, params, actors)
        if self._blocking.locked():
            raise Busy(f"{BLOCKING_MAX} queries follow the history already; retry later")
        async with self._blocking:
            await self._wait(reading, params, actors)
            async with self._turn:
                return await self._page(reading, params, actors)

    async def _wait(self, reading: ReadRequest, params: Query, actors: ActorFilter) -> None:
        """Wait until a selected change, or a gap, may follow the index of the request."""
        context, seen = self._context, reading.options.index
        until_s = context.clock.monotonic() + reading.options.wait_s
        while (left_s := until_s - context.clock.monotonic()) > 0:
            if (newest := context.machine.state.index) > seen:
                wanted = self._filter(reading, params, actors)
                scan = Scan(wanted, (seen, END), (newest, END), True, 0)
                async with self._turn:
                    if await self._scan(reading, scan) or not scan.is_done:
                        return
                seen = newest
            topics = source_topics(reading.options)
            await context.reads.hub.wait(topics, min(left_s, COMMIT_EVERY_S))

    async def _page(self, reading: ReadRequest, params: Query, actors: ActorFilter) -> Reply:
        newest, oldest_first = self._present().index, "oldest" in params
        limit = parse_uint(params.get("limit", "100"), "Invalid limit")
        if not 0 < limit <= PAGE_RECORDS_MAX:
            raise InvalidRequest(f"Invalid limit: a page has 1 to {PAGE_RECORDS_MAX} changes")
        since, until = self._moment(params, "since"), self._moment(params, "until", newest + 1)
        first, last = await self._recorder.run(lambda of: (since.index(of), until.index(of)))
        is_reversed = since.value > until.value if since.is_time is until.is_time else first > last
        if is_reversed and "until" in params:
            raise InvalidRequest("Invalid range: since lies after until")
        low, high = (first, END), (min(last, newest), END)
        if cursor := parse_cursor(params):
            low, high = (cursor, high) if oldest_first else (low, min(cursor, high))
        scan = Scan(self._filter(reading, params, actors), low, high, oldest_first, limit)
        gaps = await self._scan(reading, scan, until.value if until.is_time else 0)
        gaps += [(part, gap) for gap in self._unknown(until) for part in scan.wanted.parts]
        actors.check_unique(record.actor for record in scan.found)
        hidden = _hidden(scan.wanted, reading.access.for_timeline())
        index, position = scan.low if oldest_first else scan.high
        body: TimelineJson = {
            "Changes": [change_json(record, reading.access) for record in scan.found],
            "Cursor": "" if scan.is_done else f"{index}-{position}",
            "Gaps": gaps_json(gaps),
            "Hidden": hidden,
            "Unknown": actors.unknown or ("" if hidden else self._absent(scan.wanted)),
        }
        return reading.reply(newest, body)

    def _absent(self, wanted: Filter) -> str:
        """Return a sentence about a filter whose object does not exist now; "" if all exist."""
        state, prefix = self._context.reads.state, wanted.prefix
        if wanted.service and not wanted.hosts:
            return f"no service {quoted(wanted.service)} is registered"
        if wanted.node and state.catalog.node_named(wanted.node) is None:
            return f"no host {quoted(wanted.node)} is registered"
        if wanted.key and wanted.key not in state.kv.rows:
            return f"there is no key {quoted(wanted.key)}"
        is_empty = prefix and not state.kv.select([prefix_range(prefix)]).ends
        return f"no key begins with {quoted(prefix)}" if prefix and is_empty else ""

    async def _scan(
        self, reading: ReadRequest, scan: Scan, until_ms: int = 0
    ) -> list[tuple[Part, Span]]:
        """Run a scan for at most `QUERY_S`, and return the gaps in the stretch that it has read.

        A gap just after the scan counts if it begins before `until_ms`.
        """
        now, newest = self._context.clock.monotonic, self._present().index
        until_s, goes_on = now() + QUERY_S, True
        found: dict[tuple[Part, int], Span] = {}
        while goes_on and now() < until_s:
            after, last = scan.low[0] - (scan.low[1] < END), scan.high[0]
            step, gaps = await self._recorder.run(lambda of: (scan.read(of), of.gaps(newest)))
            reading.check()
            goes_on = scan.take(*step, reading.access.for_timeline())
            if not scan.is_done:
                after, last = (
                    (after, scan.low[0]) if scan.oldest_first else (scan.high[0] - 1, last)
                )
            found |= {
                (part, gap.after): gap
                for part, gap in gaps
                if part in scan.wanted.parts and after < gap.last
                if gap.after < last or gap.from_ms < until_ms
            }
        return [(part, gap) for (part, _), gap in found.items()]

    def _filter(self, reading: ReadRequest, params: Query, actors: ActorFilter) -> Filter:
        service, node = fold(text_of(params, "service")), fold(text_of(params, "node"))
        key = text_of(params, "key")
        if sum(map(bool, (service or node, key, "prefix" in params))) > 1:
            raise InvalidRequest("Conflicting flags: give a key, a prefix, or service and node")
        access, state = reading.access.for_timeline(), self._context.reads.state
        prefix = text_of(params, "prefix")
        for named in ((Resource.SERVICE, service), (Resource.NODE, node), (Resource.KEY, key)):
            if named[1]:
                access.shows(*named)  # the response tells that it is empty for lack of a right
        instances = access.visible(state.catalog).instances(service)
        keys = [] if service or node else [key_range(key) if key else prefix_range(prefix)]
        return Filter(
            service=service,
            hosts=frozenset(row.node for row in instances),
            node=node,
            key=key,
            prefix=prefix if "prefix" in params else None,
            actors=actors,
            readable=access.key_ranges(state.kv, keys),
        )

    @route(
        "GET /v1/history/status",
        needs=Need(Resource.OPERATOR, Level.READ),
        answer=HistoryStatusJson,
    )
    async def status(self, request: web.Request) -> Reply:
        """Shows how far the history of this server reaches."""
        coverage = self._recorder.coverage()
        if not coverage.begin_ms and not coverage.problem:
            with suppress(Busy, Gone):  # just after a start, the files may not be open yet
                await self._recorder.run(bool)
            coverage = self._recorder.coverage()
        body: HistoryStatusJson = {
            "Node": self._context.settings.node,
            "Problem": coverage.failure,
            "KeepsValues": self._context.machine.state.history.keeps_values,
            "BeginTime": timestamp(coverage.begin_ms) if coverage.begin_ms else None,
            "Gaps": gaps_json(coverage.gaps),
            "SizeBytes": coverage.size_bytes,
            "BytesMax": coverage.bytes_max,
        }
        return value_reply(request, body)

    @route(
        "PUT /v1/history/settings",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        body=HistorySettingsJson,
        answer=bool,
    )
    async def configure(self, request: web.Request) -> Reply:
        """Turns the keeping of former values on, or turns it off and erases them."""
        body = convert(HistorySettingsJson, await json_body(request))
        command = HistoryConfigure(keeps_values=body["KeepsValues"])
        return Reply(TRUE, head=write_head(await self._context.writes.run(request, command)))

    @route(
        "DELETE /v1/history/values/{key:(?s:.*)}",
        needs=BY_HANDLER,
        query=[Param("recurse", "all keys with this prefix", Flag)],
        answer=bool,
    )
    async def erase(self, request: web.Request) -> Reply:
        """Erases the former values of a key on all servers.

        Soon after, their files no longer have them. Backups keep them.
        """
        # Each server applies the erasure to its files before its next query.
        key, params = split_target(request, _VALUES)
        access, recurse = authorization_of(request), "recurse" in params
        (access.require_below if recurse else access.require)(Resource.KEY, key, Level.WRITE)
        if not (key or recurse) or len(key.encode()) > KV_KEY_BYTES_MAX:
            raise InvalidRequest(f"Invalid key name: it has 1 to {KV_KEY_BYTES_MAX} bytes")
        outcome = await self._context.writes.run(request, HistoryErase(key=key, recurse=recurse))
        return Reply(TRUE, head=write_head(outcome))

    @route(
        "DELETE /v1/history/catalog",
        needs=BY_HANDLER,
        query=[
            Param("service", "this service; also its sidecar, if the token may write that"),
            Param("node", "instead: this host and its own checks"),
        ],
        answer=list[str],
    )
    async def erase_catalog(self, request: web.Request) -> Reply:
        """Erases the former rows of a service or host, and outputs of its checks, on all servers.

        Returns the erased names. Backups keep the rows.
        """
        params, access = query_of(request), authorization_of(request)
        kind: Literal["service", "node"] = "node" if "node" in params else "service"
        names = [text_of(params, kind)]
        access.require(Resource(kind), names[0], Level.WRITE)
        if kind == "node" and "service" in params:
            raise InvalidRequest("Conflicting flags: give a service or a node")
        if not 0 < len(names[0].encode()) <= NAME_BYTES_MAX:
            raise InvalidRequest(f"Invalid {kind} name: it has 1 to {NAME_BYTES_MAX} bytes")
        # A sidecar inherits the tags and metadata of its service.
        sidecar = names[0].removesuffix(SIDECAR_SUFFIX) + SIDECAR_SUFFIX
        if kind == "service" and access.rights.allows(Resource.SERVICE, sidecar, Level.WRITE):
            names += {sidecar} - {*names}
        command = HistoryEraseCatalog(kind=kind, names=tuple(names))
        outcome = await self._context.writes.run(request, command)
        return value_reply(request, names, write_head(outcome))


def _hidden(wanted: Filter, access: Authorization) -> str:
    """Return a sentence about selected objects that the caller may not see; "" if there are none.

    It follows from the rights alone, so it does not tell whether such objects exist.
    """
    needed = {Resource.KEY: wanted.key}
    if "catalog" in wanted.parts:
        needed = {Resource.SERVICE: wanted.service, Resource.NODE: wanted.node}
    if wanted.parts == PARTS:
        needed = {each: "" for each in Resource if each not in _UNRECORDED}
    for kind, name in needed.items():
        if name and not access.rights.allows(kind, name, Level.READ):
            return f"the token lacks {kind.value}:read on {quoted(name)}"
        if not name and not access.rights.allows_below(kind, wanted.prefix or "", Level.READ):
            return f"the token lacks {kind.value}:read on some of the selected objects"
    return ""


def parse_cursor(params: Query) -> Place | None:
    """Parse `?cursor`; None without it. Raises `InvalidRequest` for an invalid one."""
    if not (text := params.get("cursor")):
        return None
    if (found := _CURSOR.fullmatch(text)) is None:
        raise InvalidRequest("Invalid cursor")
    return int(found[1]), int(found[2])
