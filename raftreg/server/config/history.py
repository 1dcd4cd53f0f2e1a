"""/v1/mesh/config: versions of configuration entries. Not in Consul."""

from heapq import nlargest
from typing import Any, Final, TypedDict

from aiohttp import web

from raftreg.core import reads
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_history import Version
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.errors import InvalidRequest, NotFound
from raftreg.http.access.permissions import BY_HANDLER, authorization_of
from raftreg.http.operation import Param, Unsigned, route
from raftreg.http.params import ReadOptions, parse_uint
from raftreg.http.reply import TEXT, Reply
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import with_shown_actor
from raftreg.schema.config.body import known_kind
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import (
    shows_entry,
)
from raftreg.server.config.batch_json import (
    version_at,
)
from raftreg.server.config.json import (
    EntryVersionJson,
    config_entry_json,
    listed_version_json,
    version_json,
)
from raftreg.server.config.routes import require_entry_read
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.mesh.reach import MeshReach

#: Versions of all entries in one response.
CHANGES_DEFAULT: Final = 100
CHANGES_MAX: Final = 1_000


class RecentVersionJson(EntryVersionJson):
    """A version of an entry, with the kind and name of the entry."""

    Kind: str
    Name: str


class VersionWithEntryJson(EntryVersionJson):
    """A version with the entry; null if the entry was deleted."""

    Entry: dict[str, Any] | None


class WriteWarningsJson(TypedDict):
    """The calls that a write has cut off, in sentences."""

    Warnings: list[str]


class ConfigHistory(Endpoints):
    """Endpoints of versions."""

    def __init__(self, context: Context, reach: MeshReach) -> None:
        super().__init__(context)
        self._reach = reach

    @route(
        "GET /v1/mesh/config/versions",
        needs=BY_HANDLER,
        reads=True,
        query=[
            Param(
                "limit", f"number of changes: {CHANGES_DEFAULT}, at most {CHANGES_MAX}", Unsigned
            ),
            Param("name", "only changes of entries with this name"),
        ],
        answer=list[RecentVersionJson],
    )
    async def recent(self, request: web.Request) -> Reply:
        """Lists the newest changes of all configuration entries.

        The newest first. Entries that the caller may not read are left out.
        """
        reading = ReadRequest(self._context, request)
        query = query_of(request)
        name, text = query.get("name", ""), query.get("limit", str(CHANGES_DEFAULT))
        limit = parse_uint(text, f"Invalid limit: {text[:64]!r}")
        if not 1 <= limit <= CHANGES_MAX:
            raise InvalidRequest(f"Invalid limit {limit}: it must be between 1 and {CHANGES_MAX}")
        topics = tuple(topic for kind in KINDS for topic in reads.topics_config(kind))
        found = await reading.find(topics, lambda state: _recent_versions(state, name))
        rows = [row for row in found.value if shows_entry(reading.access, row.kind, row.name)]
        entries = self._context.reads.state.config
        newest = nlargest(limit, rows, key=lambda row: (row.revision, row.kind, row.name))
        listed = (
            RecentVersionJson(**listed_version_json(row, entries), Kind=row.kind, Name=row.name)
            for row in newest
        )
        return reading.reply(found.index, [with_shown_actor(reading.access, row) for row in listed])

    @route(
        "GET /v1/mesh/config/warnings",
        needs=BY_HANDLER,
        query=[Param("revision", "`X-Consul-Index` of the write", Unsigned, required=True)],
        answer=WriteWarningsJson,
    )
    async def warnings(self, request: web.Request) -> Reply:
        """Names the calls that a write of entries or intentions has cut off.

        Compares the present entries with their versions before the write, for the present instances
        and callers. Also names changed entries with an owner. Hidden services are left out.
        """
        revision = revision_of(query_of(request).get("revision", ""))
        await self._context.reads.ready(ReadOptions())
        found = await self._reach.of_revision(revision, authorization_of(request).rights)
        return Reply(dumps(WriteWarningsJson(Warnings=found)))

    @route(
        "GET /v1/mesh/config/{kind}/{name}/versions",
        needs=BY_HANDLER,
        reads=True,
        answer=list[EntryVersionJson],
    )
    async def versions(self, request: web.Request) -> Reply:
        """Lists the versions of a configuration entry.

        The newest first: up to 100 besides the current one, fewer if the whole history is large. A
        write that changes nothing makes no version.
        """
        kind, name = key_of(request)
        reading = ReadRequest(self._context, request)
        require_entry_read(reading, kind, name)
        found = await reading.find(
            reads.topics_config(kind), lambda state: reads.config_versions(state, kind, name)
        )
        entries = self._context.reads.state.config
        listed = (listed_version_json(one, entries) for one in found.value)
        return reading.reply(found.index, [with_shown_actor(reading.access, row) for row in listed])

    @route(
        "GET /v1/mesh/config/{kind}/{name}/versions/{revision}",
        needs=BY_HANDLER,
        reads=True,
        answer=VersionWithEntryJson,
        also={404: "no such version, or it is no longer kept"},
    )
    async def version(self, request: web.Request) -> Reply:
        """Reads a version of a configuration entry.

        The version in force at this index. Private keys are not shown.
        """
        kind, name = key_of(request)
        revision = revision_of(request.match_info["revision"])
        reading = ReadRequest(self._context, request)
        require_entry_read(reading, kind, name)

        def ask(state: State) -> Found[VersionWithEntryJson | NotFound]:
            index = reads.config_get(state, kind, name).index
            try:
                version, entry = version_at(state, kind, name, revision)
            except NotFound as error:
                return Found(index, error)
            body = None if entry is None else config_entry_json(entry)
            row = with_shown_actor(reading.access, version_json(version))
            return Found(index, VersionWithEntryJson(**row, Entry=body))

        found = await reading.find(reads.topics_config(kind), ask)
        if isinstance(found.value, NotFound):
            return Reply(found.value.message.encode(), 404, TEXT, reading.head(found.index))
        return reading.reply(found.index, found.value)


def _recent_versions(state: State, name: str) -> Found[list[Version]]:
    """Return the versions of all entries of public kinds, with the index of the last change.

    Args:
        state: The state.
        name: Name of the entries; "" for all.
    """
    if name:
        rows = [row for kind in KINDS for row in reads.config_versions(state, kind, name).value]
    else:
        rows = [row for row in state.config_history.rows() if row.kind in KINDS]
    return Found(max((row.revision for row in rows), default=1), rows)


def key_of(request: web.Request) -> tuple[str, str]:
    """Return the kind and the name in the path of a request."""
    return known_kind(request.match_info["kind"]), request.match_info["name"]


def revision_of(text: str) -> int:
    """Parse a revision."""
    return parse_uint(text, f"Invalid revision: {text[:64]!r}")
