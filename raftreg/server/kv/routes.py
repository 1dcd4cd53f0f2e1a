"""/v1/kv: https://developer.hashicorp.com/consul/api-docs/kv."""

import asyncio
from collections.abc import Hashable, Iterator
from itertools import batched
from urllib.parse import unquote_to_bytes

from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Resource
from raftreg.core.commands import KVOp
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.reads import Found
from raftreg.durations import format_duration
from raftreg.errors import Conflict, InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, authorization_of
from raftreg.http.operation import BYTES, Flag, Param, Unsigned, route
from raftreg.http.params import NO_QUERY, Query, ReadOptions, query_from, read_options
from raftreg.http.reads.delta_streams import wants_events
from raftreg.http.reads.deltas import DeltaQuery
from raftreg.http.reads.discovery import read_head_fields
from raftreg.http.reply import TEXT, Reply, header, json_reply, wants_gzip
from raftreg.http.request_body import read_body
from raftreg.model import KV_VALUE_BYTES_MAX, KVEntry
from raftreg.runtime.slices import awaited, then
from raftreg.schema.fields import Duration
from raftreg.schema.json import Groups, dumps, pieces
from raftreg.server.context import Context
from raftreg.server.handlers import ReadRequest, StoreEndpoints
from raftreg.server.kv.json import KVJson, kv_json, kv_list_json
from raftreg.server.kv.operations import (
    check_key,
    check_put,
    delete_operation,
    pause_s,
    put_operation,
    write_response,
)
from raftreg.server.kv.without_undo import refusals

PREFIX = "/v1/kv/"
ROUTE = "/v1/kv/{key}"  #: name of the route in metrics
#: Remaining TTL of a key, as a Go duration. Responses with several keys do not have it.
EXPIRES_IN_HEADER = "X-Raftreg-Expires-In"
#: Keys and values of a prefix up to which its readers share one response.
SHARED_BYTES_MAX = 4 * 1024 * 1024
#: Length of a row in a response, besides its key and value.
_ROW_BYTES = 100
#: Names that are encoded in one step.
_GROUP_NAMES = 64
NOSNIFF = b"X-Content-Type-Options: nosniff\r\n"


class KV(StoreEndpoints):
    """Endpoints of the key-value store."""

    @route(
        "GET /v1/kv/{key:(?s:.*)}",
        needs=BY_HANDLER,
        reads=True,
        query=[
            Param("recurse", "all keys with this prefix", Flag),
            Param("keys", "return only the key names", Flag),
            Param(
                "separator",
                "with `keys`: cut each name after the first separator behind the prefix",
            ),
            Param("raw", "return only the value, unencoded", Flag),
        ],
        answer=list[KVJson | str],
        also={404: "no such key"},
    )
    async def get(self, request: web.Request) -> web.StreamResponse:
        """Reads a key, all keys with a prefix, or key names.

        `keys` returns a list of names. A missing key, or a prefix without keys, gives status 404;
        but `keys` with an empty prefix gives an empty list.
        """
        key, params = split_target(request, PREFIX)
        options = read_options(params)
        reading = ReadRequest(self._context, request, options, cacheable=False)
        if "keys" in params:
            return await self._keys(reading, key, params)
        if "recurse" in params:
            if wants_events(request):
                return await self._follow(request, key, reading.options)
            return await self._tree(request, reading, key)
        return await self._get(request, reading, key, raw="raw" in params)

    async def _get(
        self, request: web.Request, reading: ReadRequest, key: str, *, raw: bool
    ) -> Reply:
        """Return one key, or with `raw` its value only; 404 if it does not exist."""
        check_key(key)
        reading.require(Resource.KEY, key)
        found = await reading.find(reads.topics_kv(key), lambda _: self._stores.now.key(key))
        head = reading.head(found.index)
        entry = found.value
        if entry is None:
            return Reply(b"", 404, TEXT, head)
        if entry.ttl_ms:
            head += expires_in_header(self._context, entry)
        if raw:
            return Reply(entry.value, 200, TEXT, head + NOSNIFF)
        return json_reply(request, dumps([kv_json(entry)], pretty=reading.options.pretty), head)

    async def _tree(self, request: web.Request, reading: ReadRequest, prefix: str) -> Reply:
        """Return all keys with a prefix; 404 if there are none.

        Callers with equal rights share the encoded body until a key changes, unless it is long.
        """
        found = await self._find_tree(reading, prefix)
        entries, pretty = found.value, reading.options.pretty
        if not entries:
            return Reply(b"", 404, TEXT, reading.head(found.index))
        rows = kv_list_json(entries)
        # One change wakes all watchers, so they share a body with any number of rows.
        rows_bytes = 0 if reading.options.index else _ROW_BYTES * len(entries)
        if entries.text_bytes + rows_bytes > SHARED_BYTES_MAX:
            return reading.reply(found.index, rows)
        head = reading.head(found.index)
        body = self._context.reads.rendered.body(
            ("kv-tree", prefix, pretty, reading.access.key),
            found.index,
            lambda: pieces(rows, pretty=pretty),
            gzip=wants_gzip(request),
        )
        return await awaited(then(body, lambda made: Reply(made.data, head=head + made.head)))

    async def _follow(
        self, request: web.Request, prefix: str, options: ReadOptions
    ) -> web.StreamResponse:
        """Stream the changes of all keys with a prefix, as server-sent events."""
        context, access = self._context, authorization_of(request)

        def find() -> tuple[int, Iterator[tuple[Hashable, KVEntry]]]:
            found = self._stores.now.tree(prefix, access)
            return found.index, zip(found.value.names(), found.value, strict=True)

        query = DeltaQuery(
            ("kv", prefix, access.key),
            reads.topics_kv_prefix(prefix),
            find,
            kv_json,
            view="" if access.key is None else access.key.digest,
        )
        return await context.streams.stream(
            request,
            options,
            query,
            lambda index: read_head_fields(index, context.reads.head(options), access),
        )

    async def _keys(self, reading: ReadRequest, prefix: str, params: Query) -> Reply:
        """Return the names of all keys with a prefix; 404 if there are none.

        With an empty prefix the result is an empty list instead, as in Consul.
        """
        # Clients of Consul's first versions send the misspelt name.
        separator = params.get("separator") or params.get("seperator", "")
        found = await self._find_tree(reading, prefix)
        if prefix and not found.value:
            return Reply(b"", 404, TEXT, reading.head(found.index))
        names = batched(found.value.names(prefix, separator), _GROUP_NAMES, strict=False)
        return reading.reply(found.index, Groups(names))

    async def _find_tree(self, reading: ReadRequest, prefix: str) -> Found[Selection]:
        topics = reads.topics_kv_prefix(prefix)
        return await reading.find(topics, lambda _: self._stores.now.tree(prefix, reading.access))

    @route(
        "PUT /v1/kv/{key:(?s:.*)}",
        needs=BY_HANDLER,
        query=[
            Param("flags", "a number that is stored with the value", Unsigned),
            Param(
                "cas",
                "only if the key has this ModifyIndex; 0: only if it does not exist",
                Unsigned,
            ),
            Param("acquire", "lock the key for this session"),
            Param("release", "unlock the key for this session"),
            Param("ttl", "delete the key this long after its last write or renewal", Duration),
            Param(
                "renew", "restart the key's TTL and keep its value; the body must be empty", Flag
            ),
        ],
        body=BYTES,
        body_required=False,
        answer=bool,
    )
    async def put(self, request: web.Request) -> Reply:
        """Writes a key.

        The response is `false` if a condition (`cas`, `acquire`, `release`) does not hold, or if
        the key to `renew` does not exist. A write without `ttl` removes the key's TTL.
        """
        key, params = split_target(request, PREFIX)
        check_put(access := authorization_of(request), key, params)
        value = await read_body(request, KV_VALUE_BYTES_MAX)
        if authorization_of(request) is not access:
            check_put(authorization_of(request), key, params)
        return await self._write(request, put_operation(key, params, value))

    @route(
        "DELETE /v1/kv/{key:(?s:.*)}",
        needs=BY_HANDLER,
        query=[
            Param("recurse", "all keys with this prefix", Flag),
            Param("cas", "only if the key has this ModifyIndex", Unsigned),
        ],
        answer=bool,
        also={409: "it would reach keys without an undo (`history.skip_values`) from above"},
    )
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a key, or all keys with a prefix."""
        key, params = split_target(request, PREFIX)
        op = delete_operation(authorization_of(request), key, params)
        for _, reason in await refusals(self._context, (op,)):
            raise Conflict(f"nothing was deleted, since {reason}")
        return await self._write(request, op)

    async def _write(self, request: web.Request, op: KVOp) -> Reply:
        outcome = await self._stores.write(request, op)
        if wait_s := pause_s(self._context.machine.state, op, outcome):
            await asyncio.sleep(wait_s)
        body, head = write_response(op, outcome)
        return Reply(body, head=head)


def expires_in_header(context: Context, entry: KVEntry) -> bytes:
    """Return the header line with the remaining TTL of a key.

    It is not in the body, because clients share the cached body of an index.
    """
    ends_ms = context.machine.state.kv.deadlines[entry.key]
    left_ms = max(ends_ms - context.replica.cluster_time_ms(), 0)
    return header(EXPIRES_IN_HEADER, format_duration(left_ms / 1000))


def split_target(request: web.Request, prefix: str) -> tuple[str, Query]:
    """Return the rest of the path after a prefix, and the query parameters, both decoded.

    Cheaper than aiohttp's URL object, and these are frequent requests.

    Raises:
        InvalidRequest: An escape is not UTF-8. Different keys would become the same.
    """
    target = request.raw_path
    plain = target.startswith(prefix)
    if not plain:  # an absolute URL, as from proxies, or escapes in the prefix
        target = request.rel_url.raw_path_qs
    path, mark, text = target.partition("?")
    rest = path[len(prefix) :] if plain else path.split("/", prefix.count("/"))[-1]
    if "%" in rest or not rest.isascii():
        rest = decoded(rest)
    return rest, query_from(text) if mark else NO_QUERY


def decoded(text: str) -> str:
    """Decode the percent-escapes in a part of a path.

    Raises:
        InvalidRequest: The result is not UTF-8.
    """
    try:
        return unquote_to_bytes(text.encode("utf-8", "surrogateescape")).decode()
    except UnicodeDecodeError:
        raise InvalidRequest("Invalid path: an escape in it is not UTF-8") from None
