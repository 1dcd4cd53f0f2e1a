"""/v1/mesh/config: versions of configuration entries, and batches of writes. Not in Consul.

`/v1/mesh/rollback` undoes the last change of a service's routing.
"""

from collections.abc import Iterable
from heapq import nlargest
from typing import Any, Final, NotRequired, TypedDict

from aiohttp import web
from msgspec.structs import replace

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import ConfigBatch, ConfigSet
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entry_history import Version
from raftreg.core.config.entry_writes import dry_run
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.core.reads import Found
from raftreg.core.results import Outcome, Refused, quoted
from raftreg.core.state import State
from raftreg.errors import Conflict, InvalidRequest, NotFound
from raftreg.http.access.permissions import BY_HANDLER, Authorization, Need, authorization_of
from raftreg.http.operation import Flag, Param, Unsigned, route
from raftreg.http.params import ReadOptions, parse_uint
from raftreg.http.reply import FALSE, TEXT, TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import STAMP, stamp_of, with_shown_actor
from raftreg.runtime.slices import finish
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.config.body import known_kind
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import (
    refuse_entry_early,
    require_entry,
    require_entry_write,
    shows_entry,
)
from raftreg.server.config.batch_json import (
    BatchBody,
    Operation,
    is_of_rollout,
    operations,
    restore_operation,
    rollback_of,
    version_at,
)
from raftreg.server.config.json import (
    Change,
    EntryVersionJson,
    config_entry_json,
    listed_version_json,
    version_json,
)
from raftreg.server.config.routes import log_ineffective, require_entry_read
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.mesh.reach import MeshReach, owner_warnings
from raftreg.server.writes import RefusedByRules, write_head

_CAS = Param(
    "cas", "only if the entry has this ModifyIndex; 0: only if it does not exist", Unsigned
)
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


class ChangeJson(TypedDict):
    """The change of an entry. `Fields` names the first few changed fields."""

    Kind: str
    Name: str
    Change: Change
    Fields: list[str]


class BatchJson(TypedDict):
    """The changes of a batch, and their common revision.

    `Warnings` names the calls that would be cut off, and changed entries with an owner. `Harms` has
    the calls that work now, `Dropped` the allowed sources and running sites that are left out.
    """

    Revision: int
    Changes: list[ChangeJson]
    Warnings: NotRequired[list[str]]
    Harms: NotRequired[list[str]]
    Dropped: NotRequired[list[str]]


class WriteWarningsJson(TypedDict):
    """The calls that a write has cut off, in sentences."""

    Warnings: list[str]


class RestoredJson(ChangeJson):
    """The change of an entry by a rollback.

    `Entry` is its new content, without indexes; null if it is deleted.
    """

    Entry: dict[str, Any] | None


class RollbackJson(TypedDict):
    """The changes of a rollback, and their common revision.

    `LastChange` is the revision of the newest change of the three entries before the rollback.
    `IsOfRollout`: a rollout made this change.
    """

    Revision: int
    LastChange: int
    IsOfRollout: bool
    Changes: list[RestoredJson]


class ConfigHistory(Endpoints):
    """Endpoints of versions and batches."""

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
        revision = _revision(query_of(request).get("revision", ""))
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
        kind, name = _key(request)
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
        kind, name = _key(request)
        revision = _revision(request.match_info["revision"])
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

    @route(
        "PUT /v1/mesh/config/{kind}/{name}/restore",
        needs=BY_HANDLER,
        query=[
            Param("revision", "the version in force at this index", Unsigned, required=True),
            _CAS,
            *STAMP,
        ],
        answer=bool,
        also={404: "no such version, or it is no longer kept"},
    )
    async def restore(self, request: web.Request) -> Reply:
        """Restores a version of a configuration entry.

        Writes the entry again as it was at this index, if it is valid together with the current
        entries. If it was deleted then, it is deleted.
        """
        params = query_of(request)
        (kind, name), revision = _key(request), _revision(params.get("revision", ""))
        require_entry(authorization_of(request), kind, name, Level.WRITE)
        if not revision:
            raise InvalidRequest("there is no revision 0: use DELETE to remove an entry")
        cas = parse_uint(params["cas"], "Invalid cas value") if params.get("cas") else None
        await self._context.reads.ready(ReadOptions())
        command = restore_operation(self._context.reads.state, kind, name, revision)
        _require(authorization_of(request), command)
        try:
            outcome = await self._run(request, replace(self._owned(command), cas=cas))
        except RefusedByRules as error:
            text = f"revision {revision} no longer fits: {error.message}"
            raise RefusedByRules(Refused(error.code, text, error.http_status)) from error
        return Reply(TRUE if outcome.result else FALSE, head=write_head(outcome))

    @route(
        "PUT /v1/mesh/config",
        needs=BY_HANDLER,
        query=[
            Param("dry-run", "validate and return the changes, but write nothing", Flag),
            Param("warnings", "with `dry-run`: name the calls that would be cut off", Flag),
            Param("ignore-owners", "with `warnings`: do not name entries with an owner", Flag),
            *STAMP,
        ],
        body=BatchBody,
        answer=BatchJson,
        also={
            404: "a version to restore is unknown",
            409: "an entry does not have the ModifyIndex in `Cas`",
        },
    )
    async def write(self, request: web.Request) -> Reply:
        """Writes, deletes and restores several configuration entries.

        All operations take effect, or none. The rules apply to the result of all operations
        together, so their order does not matter. An error names the operation by its position, from
        0.
        """
        params = query_of(request)
        body = await json_body(request)
        access = authorization_of(request)
        for given in convert(BatchBody, body, Rules.WEAK)["Operations"]:
            for verb in ("Write", "Delete", "Restore"):
                refuse_entry_early(access, given.get(verb))
        await self._context.reads.ready(ReadOptions())
        batch = tuple(map(self._owned, operations(body, self._context.reads.state)))
        for one in batch:
            _require(access, one)
        answer, head = await self._write(request, batch, is_trial="dry-run" in params)
        return Reply(dumps(answer), head=head)

    @route(
        "PUT /v1/mesh/rollback/{service}",
        needs=Need(Resource.SERVICE, Level.WRITE, "service"),
        query=[
            Param("dry-run", "return the changes, but write nothing", Flag),
            Param("cas", "only if the newest change has this revision (`LastChange`)", Unsigned),
            *STAMP,
        ],
        answer=RollbackJson,
        also={
            404: "no earlier version is known",
            409: "there is a newer change, or the rollback would send traffic to a new version",
        },
    )
    async def rollback(self, request: web.Request) -> Reply:
        """Rolls back the last change of a service's router, splitter and resolver.

        Entries that were written together are restored together. Each further rollback goes back
        one more change. The first split stays, with all traffic on the old version.
        """
        params, service = query_of(request), request.match_info["service"]
        cas = parse_uint(params["cas"], "Invalid cas value") if params.get("cas") else None
        await self._context.reads.ready(ReadOptions())
        plan = rollback_of(self._context.reads.state, service)
        newest, batch = plan.last_change, tuple(map(self._owned, plan.operations))
        if cas not in (None, newest):
            raise Conflict(f"the routing of {quoted(service)} was changed at index {newest}")
        if not batch and "dry-run" not in params:
            raise Conflict(
                f"the rollout of {quoted(service)} was undone, and its new version gets no calls. "
                "To give it calls again, use raftreg rollout start or raftreg mesh split"
            )
        for one in batch:
            _require(authorization_of(request), one)
        done, head = await self._write(request, batch, is_trial="dry-run" in params)
        changes = [
            RestoredJson(
                **change,
                Entry=one.entry.body if isinstance(one, ConfigSet) else None,
            )
            for change, one in zip(done["Changes"], batch, strict=True)
        ]
        answer = RollbackJson(
            Revision=done["Revision"],
            LastChange=newest,
            IsOfRollout=is_of_rollout(self._context.reads.state, service, newest),
            Changes=changes,
        )
        return Reply(dumps(answer), head=head)

    def _owned(self, one: Operation) -> Operation:
        """Give a restored version the owner that its entry has now, if it has one."""
        if not isinstance(one, ConfigSet) or one.restored is None:
            return one
        entries, old = self._context.reads.state.config, one.entry
        owner = owner_of(entries.body(old.kind, old.name)) or owner_of(old.body)
        return replace(one, entry=replace(old, body=with_owner(old.body, owner)))

    async def _write(
        self, request: web.Request, batch: tuple[Operation, ...], *, is_trial: bool
    ) -> tuple[BatchJson, bytes]:
        """Apply operations, or only try them; return their changes and the response's head."""
        command = ConfigBatch(operations=batch)
        if is_trial:
            trial, result = await finish(dry_run(self._context.reads.state, command))
            if isinstance(result, Refused):
                raise RefusedByRules(result)
            found = _batch_json(trial, batch, trial.index)
            if "warnings" in query_of(request):
                keys = [(each["Kind"], each["Name"]) for each in found["Changes"]]
                rights = authorization_of(request).rights
                effects = await self._reach.of_trial(trial.config, keys, rights)
                found["Warnings"], found["Harms"], found["Dropped"] = effects
                own = () if "ignore-owners" in query_of(request) else keys
                found["Warnings"] += owner_warnings(self._context.reads.state, trial, own, rights)
            return found, b""
        outcome = await self._run(request, command)
        for one in batch:
            if isinstance(one, ConfigSet):
                log_ineffective(one.entry)
        return _batch_json(self._context.reads.state, batch, outcome.index), write_head(outcome)

    async def _run(self, request: web.Request, command: Operation | ConfigBatch) -> Outcome:
        """Propose a command with the author, address and message of the request."""
        stamp = stamp_of(request, self._context.clock.wall())
        return await self._context.writes.run(request, replace(command, stamp=stamp))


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


def _require(access: Authorization, operation: Operation) -> None:
    """Check the permission for an operation; see `require_entry_write`."""
    if isinstance(operation, ConfigSet):
        require_entry_write(access, operation.entry)
    else:
        require_entry(access, operation.kind, operation.name, Level.WRITE)


def _key(request: web.Request) -> tuple[str, str]:
    return known_kind(request.match_info["kind"]), request.match_info["name"]


def _revision(text: str) -> int:
    return parse_uint(text, f"Invalid revision: {text[:64]!r}")


def _batch_json(state: State, batch: Iterable[Operation], index: int) -> BatchJson:
    """Return the changes of entries at an index, as the history shows them."""
    changes = []
    for one in batch:
        entry = one.entry if isinstance(one, ConfigSet) else one
        versions = reads.config_versions(state, entry.kind, entry.name).value
        version = next((version_json(row) for row in versions if row.revision == index), None)
        changes.append(
            ChangeJson(
                Kind=entry.kind,
                Name=entry.name,
                Change="unchanged" if version is None else version["Change"],
                Fields=[] if version is None else version["Fields"],
            )
        )
    return BatchJson(Revision=index, Changes=changes)
