"""The rows of single names in other datacenters, for agents (`raftreg.schema.remote_rows`)."""

import asyncio
from time import perf_counter
from typing import Final

import msgspec
from aiohttp import web

from raftreg.caches import MIB, memo
from raftreg.core.access.rights import Level, Resource, Rights, Rule
from raftreg.core.changes import fold
from raftreg.core.datacenters.directory import DOWN_S
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import InvalidRequest
from raftreg.http.access.authorizer import WaitingCaller
from raftreg.http.access.permissions import BY_HANDLER, Authorization
from raftreg.http.error_responses import NoPathToDatacenter
from raftreg.http.middleware import UNTIMED
from raftreg.http.operation import internal_route
from raftreg.http.reply import Reply
from raftreg.http.request_body import read_body
from raftreg.http.request_origin import address_of, agent_of
from raftreg.runtime import slices
from raftreg.schema.remote_rows import ROWS_PATH, PackedRows, RowsQuery, RowsReply
from raftreg.server.context import Context
from raftreg.server.datacenters.catalog_copy import CatalogCopy
from raftreg.server.datacenters.packed_names import (
    ROWS_BYTES_MAX,
    PackedNames,
    topics_of,
    version_of,
)
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.handlers import Endpoints

#: A query with a name that could not be compared looks again after this time.
_AGAIN_S: Final = 1.0

_queries = MsgpackDecoder[RowsQuery](RowsQuery)
_encode = msgspec.msgpack.Encoder().encode


class RemoteRowRoutes(Endpoints):
    """The blocking query of agents over a copy."""

    def __init__(self, context: Context, remotes: Remotes) -> None:
        super().__init__(context)
        self._remotes = remotes
        self._names = PackedNames()

    @internal_route(f"POST {ROWS_PATH}{{datacenter}}", needs=BY_HANDLER, safe=True)
    async def rows(self, request: web.Request) -> Reply:
        """Answer a `RowsQuery`. Rows are not filtered, so it needs the permissions of a view."""
        caller, name = WaitingCaller(request), request.match_info["datacenter"]
        access = _require_node(request, caller)
        if fold(name) in self._remotes.by_name:
            _require_services(access, fold(name))
        body = await read_body(request)
        try:
            query = _queries.decode(body)
        except msgspec.DecodeError as error:
            raise InvalidRequest(f"Request decode failed: {error}") from error
        request[UNTIMED] = True
        now = asyncio.get_running_loop().time
        until_s = now() + query.wait_s
        copy = await self._remotes.copy_of(name)
        remote = self._remotes.by_name.get(copy.name)
        if remote is None or remote.row.id != query.join:
            raise NoPathToDatacenter(name, "it was replaced")
        topics = tuple(topic for known in query.names for topic in topics_of(known.key))
        while True:
            before = version_of(copy, topics)
            changed, is_complete = await self._changed(copy, query)
            _require_services(_require_node(request, caller), copy.name)
            if changed or copy.is_down != query.is_down or now() >= until_s:
                reply = RowsReply(copy.catalog.index, copy.is_down, changed)
                return Reply(_encode(reply), kind=b"application/msgpack")
            if before == version_of(copy, topics):
                wait_s = until_s - now() if is_complete else min(until_s - now(), _AGAIN_S)
                await copy.hub.wait((*topics, *caller.topics), wait_s)

    async def _changed(self, copy: CatalogCopy, query: RowsQuery) -> tuple[list[PackedRows], bool]:
        """Return rows that an agent lacks, and False if a name is being packed or is older here."""
        changed, size_bytes, is_complete, paused_s = [], 0, True, perf_counter()
        for known in query.names:
            if perf_counter() - paused_s > slices.SLICE_S:
                await slices.pause()
                paused_s = perf_counter()
            rows = self._names.get(copy, query.join, known.key)
            # A copy that was confirmed long after the agent's rows is newer, whatever its index.
            may_be_older = copy.known_age_s + DOWN_S > known.age_s
            if rows is None or (rows.index < known.index and may_be_older):
                is_complete = False
            elif rows.digest != known.digest:
                changed.append(rows)
                if (size_bytes := size_bytes + rows.size_bytes) >= ROWS_BYTES_MAX:
                    break
        return changed, is_complete


def _require_node(request: web.Request, caller: WaitingCaller) -> Authorization:
    access = caller.check()
    access.require(Resource.NODE, agent_of(request) or address_of(request), Level.WRITE)
    return access


def _require_services(access: Authorization, datacenter: str) -> None:
    """Check that an agent may read all services of another datacenter.

    A node identity can't name that one. It suffices for its agent, unless a rule denies a service.
    """
    there = access.in_datacenter(datacenter)
    if not (there.principal and there.principal.is_node and _denies_no_service(there.rights)):
        there.require_below(Resource.SERVICE, "", Level.READ)


@memo("remote_rights", MIB)
def _denies_no_service(rights: Rights) -> bool:
    rules = (*rights.rules(), Rule(Resource.SERVICE, "", True, Level.READ))
    return Rights(rules, Level.DENY).allows_below(Resource.SERVICE, "", Level.READ)
