"""/v1/kv: https://developer.hashicorp.com/consul/api-docs/kv."""

from __future__ import annotations

import asyncio
from collections.abc import Hashable, Iterator
from urllib.parse import unquote_to_bytes

from aiohttp import web
from msgspec.structs import replace

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import KVOp, KVVerb
from raftreg.core.kv.reserved_keys import check_not_reserved
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.reads import Found
from raftreg.core.results import Outcome
from raftreg.core.sessions import permits
from raftreg.durations import format_duration, parse_duration
from raftreg.errors import InvalidRequest, TooLarge
from raftreg.http.access.permissions import BY_HANDLER, UNCHECKED, authorization_of
from raftreg.http.operation import BYTES, DATACENTER, Flag, Param, Unsigned, operation
from raftreg.http.params import NO_QUERY, Query, ReadOptions, parse_uint, query_from, read_options
from raftreg.http.reads.delta_streams import wants_events
from raftreg.http.reads.deltas import DeltaQuery
from raftreg.http.reads.discovery import read_head_fields
from raftreg.http.reply import FALSE, TEXT, TRUE, Reply, header, json_reply, wants_gzip
from raftreg.model import KV_KEY_BYTES_MAX, KV_VALUE_BYTES_MAX, KVEntry
from raftreg.schema.fields import Duration, key_ttl_ms_of
from raftreg.schema.json import dumps, pieces
from raftreg.server.handlers import Context, Endpoints, ReadRequest, read_body
from raftreg.server.kv.json import KVJson, kv_json
from raftreg.server.writes import write_head
from raftreg.slices import awaited, then

PREFIX = "/v1/kv/"
ROUTE = "/v1/kv/{key}"  #: name of the route in metrics
#: Remaining TTL of a key, as a Go duration. Responses with several keys do not have it.
EXPIRES_IN_HEADER = "X-Raftreg-Expires-In"
#: Keys and values of a prefix up to which its watchers share one response.
SHARED_BYTES_MAX = 4 * 1024 * 1024
#: Pause before the refusal of a delayed permit: Consul's Go client retries without one.
DELAYED_PERMIT_PAUSE_S = 1.0
NOSNIFF = b"X-Content-Type-Options: nosniff\r\n"


class KV(Endpoints):
    """Endpoints of the key-value store."""

    def routes(self) -> list[web.RouteDef]:
        """Return the routes."""
        path = PREFIX + "{key:(?s:.*)}"
        return [
            web.get(path, self.get),
            web.put(path, self.put),
            web.delete(path, self.delete),
        ]

    @operation(
        "Reads a key, all keys with a prefix, or key names",
        tag="kv",
        needs=BY_HANDLER,
        about="`keys` returns a list of names. A missing key, or a prefix without keys, gives "
        "status 404; but `keys` with an empty prefix gives an empty list.",
        reads=True,
        query=(
            Param("recurse", "all keys with this prefix", Flag),
            Param("keys", "return only the key names", Flag),
            Param(
                "separator",
                "with `keys`: cut each name after the first separator behind the prefix",
            ),
            Param("raw", "return only the value, unencoded", Flag),
        ),
        answer=list[KVJson | str],
        also={404: "no such key"},
    )
    async def get(self, request: web.Request) -> web.StreamResponse:
        """Return a key, all keys with a prefix (`?recurse`), or key names (`?keys`)."""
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
        _check_key(key)
        reading.require(Resource.KEY, key)
        found = await reading.find(reads.topics_kv(key), lambda _: self._context.store.key(key))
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

        Blocking queries share the encoded body, unless it is very long.
        """
        found = await self._find_tree(reading, prefix)
        entries, pretty = found.value, reading.options.pretty
        if not entries:
            return Reply(b"", 404, TEXT, reading.head(found.index))
        is_shared = reading.options.index and entries.text_bytes <= SHARED_BYTES_MAX
        if not is_shared or reading.access is not UNCHECKED:
            return reading.reply(found.index, map(kv_json, entries))
        head = reading.head(found.index)
        body = self._context.reads.rendered.body(
            ("kv-tree", prefix, pretty),
            found.index,
            lambda: pieces(map(kv_json, entries), pretty=pretty),
            gzip=wants_gzip(request),
        )
        return await awaited(then(body, lambda made: Reply(made.data, head=head + made.head)))

    async def _follow(
        self, request: web.Request, prefix: str, options: ReadOptions
    ) -> web.StreamResponse:
        """Stream the changes of all keys with a prefix, as server-sent events."""
        context, access = self._context, authorization_of(request)

        def find() -> tuple[int, Iterator[tuple[Hashable, KVEntry]]]:
            found = context.store.tree(prefix, access)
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
        return reading.reply(found.index, found.value.names(prefix, separator))

    async def _find_tree(self, reading: ReadRequest, prefix: str) -> Found[Selection]:
        store, topics = self._context.store, reads.topics_kv_prefix(prefix)
        return await reading.find(topics, lambda _: store.tree(prefix, reading.access))

    @operation(
        "Writes a key",
        tag="kv",
        needs=BY_HANDLER,
        about=(
            "The response is `false` if a condition (`cas`, `acquire`, `release`) does not hold, "
            "or if the key to `renew` does not exist. A write without `ttl` removes the key's "
            "TTL."
        ),
        query=(
            DATACENTER,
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
        ),
        body=BYTES,
        body_required=False,
        answer=bool,
    )
    async def put(self, request: web.Request) -> Reply:
        """Write a key; false if a condition (`?cas`, `?acquire`, `?release`) does not hold."""
        key, params = split_target(request, PREFIX)
        _check_key(key)
        authorization_of(request).require(Resource.KEY, key, Level.WRITE)
        check_not_reserved(key)
        _check_conflicts(params, ("cas", "acquire", "release"))
        value = await read_value(request)
        if "renew" in params:
            outcome = await self._context.store.write(request, _renew_op(key, params, value))
            # No index header: a renewal does not change the key's ModifyIndex.
            return Reply(TRUE if outcome.result is True else FALSE)
        op = _put_op(key, params, value)
        outcome = await self._context.store.write(request, op)
        if outcome.result is False and permits.takes_delayed(self._context.machine.state, op):
            await asyncio.sleep(DELAYED_PERMIT_PAUSE_S)
        return _write_reply(outcome)

    @operation(
        "Deletes a key, or all keys with a prefix",
        tag="kv",
        needs=BY_HANDLER,
        query=(
            DATACENTER,
            Param("recurse", "all keys with this prefix", Flag),
            Param("cas", "only if the key has this ModifyIndex", Unsigned),
        ),
        answer=bool,
    )
    async def delete(self, request: web.Request) -> Reply:
        """Delete a key, or all keys with a prefix (`?recurse`); false if `?cas` does not hold."""
        key, params = split_target(request, PREFIX)
        _check_conflicts(params, ("recurse", "cas"))
        access = authorization_of(request)
        if "recurse" in params:
            access.require_below(Resource.KEY, key, Level.WRITE)
        else:
            access.require(Resource.KEY, key, Level.WRITE)
        check_not_reserved(key)
        if "recurse" in params:
            _check_length(key)
            op = KVOp(verb=KVVerb.DELETE_TREE, key=key)
        elif "cas" in params:
            _check_key(key)
            op = KVOp(verb=KVVerb.DELETE_CAS, key=key, index=_number(params, "cas"))
        else:
            _check_key(key)
            op = KVOp(verb=KVVerb.DELETE, key=key)
        return _write_reply(await self._context.store.write(request, op))


def expires_in_header(context: Context, entry: KVEntry) -> bytes:
    """Return the header line with the remaining TTL of a key.

    It is not in the body, because clients share the cached body of an index.
    """
    ends_ms = context.machine.state.kv.deadlines[entry.key]
    left_ms = max(ends_ms - context.replica.cluster_time_ms(), 0)
    return header(EXPIRES_IN_HEADER, format_duration(left_ms / 1000))


def _write_reply(outcome: Outcome) -> Reply:
    return Reply(TRUE if outcome.result is True else FALSE, head=write_head(outcome))


def _put_op(key: str, params: Query, value: bytes) -> KVOp:
    """Return the operation for a PUT."""
    if not params:
        return KVOp(verb=KVVerb.SET, key=key, value=value)
    op = KVOp(
        verb=KVVerb.SET,
        key=key,
        value=value,
        flags=_number(params, "flags"),
        ttl_ms=_ttl_ms(params),
    )
    if "cas" in params:
        return replace(op, verb=KVVerb.CAS, index=_number(params, "cas"))
    for name, verb in (("acquire", KVVerb.LOCK), ("release", KVVerb.UNLOCK)):
        if name in params:
            return replace(op, verb=verb, session=params[name])
    return op


def _renew_op(key: str, params: Query, value: bytes) -> KVOp:
    """Return the operation for a PUT with `?renew`.

    Raises:
        InvalidRequest: The request has a body or options that a renewal can't have.
    """
    _check_conflicts(params, ("renew", "acquire", "release", "flags"))
    if value:
        raise InvalidRequest("?renew keeps the value of the key: send no body")
    index = _number(params, "cas")
    if "cas" in params and not index:
        raise InvalidRequest("?renew with ?cas=0: a missing key can't be renewed")
    return KVOp(verb=KVVerb.RENEW, key=key, index=index, ttl_ms=_ttl_ms(params))


def _ttl_ms(params: Query) -> int:
    """Parse `?ttl` into milliseconds; 0 without it."""
    text = params.get("ttl")
    return 0 if text is None else key_ttl_ms_of(parse_duration(text), text)


async def read_value(request: web.Request) -> bytes:
    """Read the body of a write.

    Raises:
        TooLarge: It is over 512 KiB.
    """
    return await read_body(request, KV_VALUE_BYTES_MAX)


def _number(params: Query, name: str) -> int:
    """Return an unsigned number in the query string; 0 without it."""
    text = params.get(name)
    if text is None:
        return 0
    return parse_uint(text, f"Invalid {name} value {text[:32]!r}: it must be an unsigned number")


def _check_key(key: str) -> None:
    """Refuse an empty key (InvalidRequest) or one that is too long (TooLarge)."""
    if not key:
        raise InvalidRequest("Missing key name")
    _check_length(key)


def _check_length(key: str) -> None:
    """Raise TooLarge for a long key.

    A UTF-8 character has at most 4 bytes, so few keys are encoded.
    """
    if len(key) * 4 > KV_KEY_BYTES_MAX and len(key.encode()) > KV_KEY_BYTES_MAX:
        raise TooLarge(f"Key name too long, max size: {KV_KEY_BYTES_MAX} bytes.")


def _check_conflicts(params: Query, names: tuple[str, ...]) -> None:
    """Refuse a request that has more than one of these parameters."""
    if not params:
        return
    given = [name for name in names if name in params]
    if len(given) > 1:
        raise InvalidRequest(f"Conflicting flags: {', '.join(given)}")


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
