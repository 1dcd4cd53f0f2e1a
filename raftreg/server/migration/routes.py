"""/v1/internal/shared-keys: owners of the keys that are shared with Consul, for bridges."""

from typing import Any, Final

import msgspec
from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import KeysCopy, SharedKeysSet
from raftreg.core.kv.sorted_entries import Selection
from raftreg.core.migration.owners import owners_index, shared_keys
from raftreg.core.migration.shared_keys import ENTRY, KIND, RESERVED, KeyCopies, SharedKeys
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.errors import Conflict, InvalidRequest, TooLarge
from raftreg.http.access.permissions import BY_HANDLER, authorization_of
from raftreg.http.operation import internal_route
from raftreg.http.params import parse_uint
from raftreg.http.reply import FALSE, TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.model import KV_VALUE_BYTES_MAX
from raftreg.schema.bodies import Rules, convert
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.kv.json import kv_json
from raftreg.server.migration.consul import UNKNOWN

PATH: Final = "/v1/internal/shared-keys"
_BRIDGE_KEYS: Final = f"{RESERVED}bridge/"
_PREFIXES_MAX: Final = 64
#: Keys in one request to write or delete copies. A bridge sends far fewer.
COPIES_MAX: Final = 1_024


class SharedKeyRoutes(Endpoints):
    """Endpoints for bridges."""

    @internal_route(f"GET {PATH}", needs=BY_HANDLER)
    async def read(self, request: web.Request) -> Reply:
        """Return the owners and the ModifyIndex of their entry; null and 0 if there is none."""
        reading = ReadRequest(self._context, request, cacheable=False)
        reading.require(Resource.KEY, _BRIDGE_KEYS)

        def find(state: State) -> Found[Any]:
            index = reads.config_get(state, *ENTRY).index
            owners = msgspec.to_builtins(shared_keys(state))
            return Found(index, {"Index": owners_index(state), "Shared": owners})

        found = await reading.find(reads.topics_config(KIND), find)
        return reading.reply(found.index, found.value)

    @internal_route(f"PUT {PATH}", needs=BY_HANDLER)
    async def change(self, request: web.Request) -> Reply:
        """Change the owners, or end the sharing with null; false if `?cas` does not match."""
        _require_all(request)
        shared = await self._decoded(request, SharedKeys | None)
        if shared is not None and not self._context.settings.consul.addresses:
            raise Conflict(UNKNOWN)
        if shared is not None and len(shared.own) > _PREFIXES_MAX:
            raise InvalidRequest(f"at most {_PREFIXES_MAX} prefixes can belong to raftreg")
        command = SharedKeysSet(shared=shared, **_indexes(request))
        outcome = await self._context.writes.run(request, command)
        return Reply(TRUE if outcome.result is True else FALSE)

    @internal_route("GET /v1/internal/shared-keys/copies", needs=BY_HANDLER)
    async def copies(self, request: web.Request) -> Reply:
        """Return the keys with `?prefix` in raftreg, also copies.

        409 if the owners have changed since `?cas`.
        """
        _require_all(request)
        reading = ReadRequest(self._context, request, cacheable=False)
        prefix, cas = query_of(request).get("prefix", ""), _indexes(request)["cas"]

        def find(state: State) -> Found[Selection]:
            if owners_index(state) != cas:
                raise Conflict("the owners of keys have changed")
            return reads.kv_list(state, prefix)

        found = await reading.find(reads.topics_kv_prefix(prefix), find)
        return reading.reply(found.index, map(kv_json, found.value))

    @internal_route("PUT /v1/internal/shared-keys/copies", needs=BY_HANDLER)
    async def copy(self, request: web.Request) -> Reply:
        """Write copies of Consul's keys; false if the owners have changed since `?cas`."""
        _require_all(request)
        copies = await self._decoded(request, KeyCopies)
        if len(copies.written) + len(copies.deleted) > COPIES_MAX:
            raise TooLarge(f"a request may copy or delete at most {COPIES_MAX} keys")
        if any(len(row.value) > KV_VALUE_BYTES_MAX for row in copies.written):
            raise TooLarge(f"a value may have at most {KV_VALUE_BYTES_MAX} bytes")
        command = KeysCopy(copies=copies, **_indexes(request))
        outcome = await self._context.writes.run(request, command)
        return Reply(TRUE if outcome.result is True else FALSE)

    async def _decoded(self, request: web.Request, kind: Any) -> Any:
        """Return the body as a value of a type. Raises `InvalidRequest` if it is none."""
        return convert(kind, await json_body(request), Rules.PARTIAL)


def _require_all(request: web.Request) -> None:
    """Check that the caller may write all keys."""
    authorization_of(request).require_below(Resource.KEY, "", Level.WRITE)


def _indexes(request: web.Request) -> dict[str, int]:
    """Return the parameters `cas` and `index-min`."""
    query = query_of(request)
    index_min = parse_uint(query.get("index-min", "0"), "Invalid index-min")
    return {"cas": parse_uint(query.get("cas", "0"), "Invalid cas"), "index_min": index_min}
