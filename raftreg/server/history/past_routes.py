"""Reads of the past: `?at=` for services and keys, and the former values for an undo."""

import heapq
from base64 import b64encode
from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Final

from aiohttp import web
from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.table import Catalog
from raftreg.core.history.records import END, Record, Stored
from raftreg.core.history.spans import Span
from raftreg.core.kv.key_ranges import KeyRange, key_range
from raftreg.core.kv.reserved_keys import is_reserved, users_ranges
from raftreg.core.results import quoted
from raftreg.durations import timestamp
from raftreg.errors import Gone, InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Authorization
from raftreg.http.operation import Param, Unsigned, describe, operation_of, route
from raftreg.http.params import parse_uint
from raftreg.http.reads.catalog_queries import health_service_query
from raftreg.http.reply import TEXT, Reply, header, json_reply
from raftreg.http.request_options import query_of
from raftreg.model import KVEntry
from raftreg.runtime.slices import finish, listed
from raftreg.schema.json import dumps
from raftreg.server.handlers import ReadRequest
from raftreg.server.history import past
from raftreg.server.history.endpoints import GONE, MOMENT, HistoryEndpoints
from raftreg.server.history.folder import Folder
from raftreg.server.history.json import UndoJson, UndoKeyJson
from raftreg.server.history.moments import Moment
from raftreg.server.history.routes import PAGE_RECORDS_MAX, parse_cursor
from raftreg.server.history.table import between
from raftreg.server.kv.json import kv_json
from raftreg.server.kv.routes import NOSNIFF, PREFIX, split_target
from raftreg.server.store import is_local

_SERVICE: Final = "/v1/health/service/"
_AT: Final = Param(
    "at",
    f"the result as it was at {MOMENT}; `X-Raftreg-History-Index` has the index, and "
    "`X-Raftreg-History-Gaps` the times without records; not in Consul",
)
_PAGE_BYTES: Final = 1 << 20
_HEADER_GAPS_MAX: Final = 16


class PastRoutes(HistoryEndpoints):
    """Endpoints that return former rows."""

    def wrap(self, route: web.RouteDef) -> web.RouteDef:
        """Add `?at=` to the reads of keys and of a service's health; other routes stay."""
        read = {PREFIX: self._keys, _SERVICE: self._service}.get(route.path.partition("{")[0])
        described = operation_of(route.handler)
        if read is None or described is None or route.method != "GET":
            return route

        async def handle(request: web.Request) -> web.StreamResponse:
            if "at" not in query_of(request):
                return await route.handler(request)
            reading = ReadRequest(self._context, request, cacheable=False)
            return await read(request, reading, self._moment(query_of(request), "at"))

        more = replace(described, query=(*described.query, _AT), also={**described.also, **GONE})
        return web.route(route.method, route.path, describe(handle, more), **route.kwargs)

    async def _service(self, request: web.Request, reading: ReadRequest, at: Moment) -> Reply:
        name, _ = split_target(request, _SERVICE)
        if not name:
            raise InvalidRequest("Missing service name")
        query = health_service_query(name, reading.options)
        await reading.ready()
        present, rows = self._present(), frozen(self._context.reads.catalog())
        is_shown = reading.access.shows(Resource.SERVICE, name) and not reading.options.peer

        def read(folder: Folder) -> tuple[Catalog, list[Span]]:
            index, file = at.past_index(folder, "catalog", present), folder.files["catalog"]
            then = past.service_at(file, rows, name, index) if is_shown else Catalog(index)
            return then, file.gaps(index, present.index, folder.now_ms)

        catalog, gaps = await self._recorder.run(read)
        found = await finish(listed(query.json(reading.access.visible(catalog))))
        reply = reading.reply(catalog.index, found)
        reply.head += _head(catalog.index, gaps + self._unknown(at))
        return reply

    async def _keys(self, request: web.Request, reading: ReadRequest, at: Moment) -> Reply:
        key, params = split_target(request, PREFIX)
        only_names, is_tree = "keys" in params, "keys" in params or "recurse" in params
        ranges = await self._ranges(reading, key, is_tree=is_tree)
        present, rows = self._present(), self._context.machine.state.kv.select(ranges)

        def read(folder: Folder) -> tuple[int, list[Stored], list[Span]]:
            index, file = at.past_index(folder, "keys", present), folder.files["keys"]
            stored = past.replaced_keys(file.table, ranges, index, present.index)
            file.check_shown(() if only_names else stored)
            return index, stored, file.gaps(index, present.index, folder.now_ms)

        index, stored, gaps = await self._recorder.run(read)
        former = (
            KVEntry(key=record.name, value=b"") if only_names else self._entry(reading, record, row)
            for record, row in stored
        )
        merged = heapq.merge(rows, former, key=attrgetter("key"))
        found = await finish(listed(row if row.modify_index <= index else None for row in merged))
        if only_names and (found or not key):
            names = _names(found, len(key), params.get("separator", ""))
            reply = reading.reply(index, (name for name, _ in groupby(await finish(listed(names)))))
        elif not found:
            reply = Reply(b"", 404, TEXT, reading.head(index))
        elif "raw" in params and not is_tree:
            reply = Reply(found[0].value, 200, TEXT, reading.head(index) + NOSNIFF)
        else:
            reply = reading.reply(index, map(kv_json, found))
        reply.head += _head(index, (gaps if is_tree or not found else []) + self._unknown(at))
        return reply

    async def _ranges(self, reading: ReadRequest, key: str, *, is_tree: bool) -> list[KeyRange]:
        """Wait for the state, and return the requested keys that the caller may read."""
        if not is_tree:
            if not key:
                raise InvalidRequest("Missing key name")
            reading.require(Resource.KEY, key)
        await reading.ready()
        state = self._context.machine.state
        if is_reserved(key):
            raise Gone("the keys of rollouts have no history")
        if not is_local(state):
            raise Gone("keys can't be read as they were while they are shared with Consul")
        wanted = users_ranges(key) if is_tree else [key_range(key)]
        return list(reading.access.key_ranges(state.kv, wanted))

    def _entry(self, reading: ReadRequest, record: Record, row: bytes | None) -> KVEntry:
        """Return a former entry to a writer only: a new reader must not learn old secrets."""
        reading.access.require(Resource.KEY, record.name, Level.WRITE)
        entry = past.former_entry(record, row, self._now_ms())
        if isinstance(entry, str):
            raise Gone(f"the former value of {quoted(record.name)} {entry}")
        return entry

    @route(
        "GET /v1/history/undo/{change}",
        needs=BY_HANDLER,
        reads=True,
        query=[
            Param("change", "index of the change", Unsigned, where="path"),
            Param("cursor", "`Cursor` of the page before"),
        ],
        answer=UndoJson,
        also=GONE,
    )
    async def undo(self, request: web.Request) -> Reply:
        """Lists the keys that a change has written or deleted, with their former values.

        To undo the change, write each changed or deleted key, and delete each created one, with its
        `Cas` as `cas`. With `X-Raftreg-Author: undo of INDEX`, the prior change can be undone next.
        """
        index = parse_uint(request.match_info["change"], "Invalid index")
        _, position = parse_cursor(query_of(request)) or (index, -1)
        reading = ReadRequest(self._context, request, cacheable=False)
        await reading.ready()
        present, access = self._present(), reading.access

        def read(folder: Folder) -> tuple[list[Stored], bool, dict[str, int | None]]:
            for each in (index, index - 1):
                Moment(each).past_index(folder, "keys", present)
            file, where = folder.files["keys"], between((index, position), (index, END))
            for gap in file.gaps(index - 1, index, folder.now_ms):
                raise Gone(f"no records from {timestamp(gap.from_ms)} to {timestamp(gap.to_ms)}")
            page = file.table.select(where, "by_place", "idx, pos", PAGE_RECORDS_MAX, _PAGE_BYTES)
            file.check_shown(page[0])
            names = (record.name for record, _ in page[0])
            later = past.undone_since(file.table, names, index, present.index)
            has_gaps = file.gaps(index, present.index, folder.now_ms)  # they may hide a write
            return *page, dict.fromkeys(later) if has_gaps else later

        rows, has_more, later = await self._recorder.run(read)
        shown = access.only(Resource.KEY, rows, lambda row: row[0].name)
        body: UndoJson = {
            "Keys": await finish(listed(self._undo_json(access, later, *row) for row in shown)),
            "Cursor": f"{index}-{rows[-1][0].position}" if has_more else "",
        }
        page = dumps(body, pretty=reading.options.pretty)  # it is short enough for one step
        return json_reply(request, page, reading.head(present.index))

    def _undo_json(
        self, access: Authorization, later: dict[str, int | None], record: Record, row: bytes | None
    ) -> UndoKeyJson:
        """Return a key of an undo; `later` is the result of `past.undone_since`."""
        left = 0 if record.action == "deleted" else record.index
        cas, state = later.get(record.name, left), self._context.machine.state
        is_missing = record.name not in state.kv.rows
        out = UndoKeyJson(
            Key=record.name,
            Action=record.action,
            Value=None,
            Flags=0,
            Skip="",
            Cas=cas or left,
            Missing=is_missing and is_local(state),
        )
        if not access.rights.allows(Resource.KEY, record.name, Level.WRITE):
            out["Skip"] = "the token may not write it"
        elif record.detail not in ("", "ttl"):
            out["Skip"] = "it had a lock"
        elif cas is None and not left and is_missing:
            out["Skip"] = "it has changed since"  # a check-and-set with 0 would not notice
        elif record.action != "created":
            entry = past.former_entry(record, row, self._now_ms())
            if record.detail and (isinstance(entry, str) or entry.ttl_ms):
                out["Skip"] = "it had a TTL"
            elif isinstance(entry, str):
                out["Skip"] = f"its former value {entry}"
            else:
                out["Value"], out["Flags"] = b64encode(entry.value).decode(), entry.flags
        return out


def _names(entries: Iterable[KVEntry], start: int, separator: str) -> Iterator[str]:
    """Yield the keys, each cut after the first separator behind a prefix of this length."""
    for entry in entries:
        cut = entry.key.find(separator, start) if separator else -1
        yield entry.key if cut < 0 else entry.key[: cut + len(separator)]


def _head(index: int, gaps: list[Span]) -> bytes:
    """Return the header lines of a read of the past. Many gaps are given as one."""
    if len(gaps) > _HEADER_GAPS_MAX:
        gaps = [gaps[0]._replace(to_ms=gaps[-1].to_ms)]
    text = ", ".join(f"{timestamp(gap.from_ms)}/{timestamp(gap.to_ms)}" for gap in gaps)
    head = header("X-Raftreg-History-Index", str(index))
    return head + header("X-Raftreg-History-Gaps", text) if gaps else head
