"""/v1/mesh/config: batches of writes of configuration entries, and restores. Not in Consul.

`/v1/mesh/rollback` undoes the last change of a service's routing.
"""

from collections.abc import Iterable
from typing import Any, NotRequired, TypedDict

from aiohttp import web
from msgspec.structs import replace

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import ConfigBatch, ConfigSet
from raftreg.core.config.entry_writes import dry_run, key_of_operation
from raftreg.core.results import Outcome, Refused, quoted
from raftreg.core.state import State
from raftreg.errors import Conflict, InvalidRequest
from raftreg.http.access.permissions import BY_HANDLER, Authorization, Need, authorization_of
from raftreg.http.operation import Flag, Param, Unsigned, route
from raftreg.http.params import ReadOptions, parse_uint
from raftreg.http.reply import FALSE, TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import STAMP, stamp_of
from raftreg.mesh.rollout.declared import Operation, beside_rollouts
from raftreg.runtime.slices import finish, listed
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import (
    refuse_entry_early,
    require_destinations,
    require_entry,
    require_entry_plan,
)
from raftreg.server.config.batch_json import (
    BatchBody,
    is_of_rollout,
    operations,
    restore_operation,
    rollback_of,
)
from raftreg.server.config.hidden_effects import hidden_effects
from raftreg.server.config.history import key_of, revision_of
from raftreg.server.config.json import (
    Change,
    version_json,
)
from raftreg.server.config.refusals import explained
from raftreg.server.config.routes import CAS, log_ineffective
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints
from raftreg.server.mesh.reach import MeshReach, owner_warnings
from raftreg.server.writes import RefusedByRules, write_head


class ChangeJson(TypedDict):
    """The change of an entry. `Fields` names the first few changed fields."""

    Kind: str
    Name: str
    Change: Change
    Fields: list[str]


class BatchJson(TypedDict):
    """The changes of a batch, and their common revision.

    `Warnings` names the calls that would be cut off, and the changed entries that have an owner.
    `Harms` repeats the calls that work now. `Dropped` names the allowed sources, the sites of
    running edges and the outside services that the new entries leave out. In a `plan`, `Rollouts`
    says by service what becomes of the split of its rollout.
    """

    Revision: int
    Changes: list[ChangeJson]
    Warnings: NotRequired[list[str]]
    Harms: NotRequired[list[str]]
    Dropped: NotRequired[list[str]]
    Rollouts: NotRequired[dict[str, str]]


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


class ConfigBatches(Endpoints):
    """Endpoints that write several entries, or an earlier version."""

    def __init__(self, context: Context, reach: MeshReach) -> None:
        super().__init__(context)
        self._reach = reach

    @route(
        "PUT /v1/mesh/config/{kind}/{name}/restore",
        needs=BY_HANDLER,
        query=[
            Param("revision", "the version in force at this index", Unsigned, required=True),
            CAS,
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
        (kind, name), revision = key_of(request), revision_of(params.get("revision", ""))
        require_entry(authorization_of(request), kind, name, Level.WRITE)
        if not revision:
            raise InvalidRequest("there is no revision 0: use DELETE to remove an entry")
        cas = parse_uint(params["cas"], "Invalid cas value") if params.get("cas") else None
        await self._context.reads.ready(ReadOptions())
        command = restore_operation(self._context.reads.state, kind, name, revision)
        _require(authorization_of(request), command)
        try:
            outcome = await self._run(request, replace(command, cas=cas))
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
            Param("plan", "with `dry-run`: need only read permission, and name no owners", Flag),
            Param(
                "declared", "let rollouts keep their fields, as `raftreg config write` does", Flag
            ),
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
        is_plan = "plan" in params and "dry-run" in params
        for given in convert(BatchBody, body, Rules.WEAK)["Operations"]:
            for verb in ("Write", "Delete", "Restore"):
                refuse_entry_early(access, given.get(verb), is_plan=is_plan)
        await self._context.reads.ready(ReadOptions())
        batch = tuple(await finish(listed(operations(body, self._context.reads.state))))
        for one in batch:
            _require(access, one, is_plan=is_plan)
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
        newest, batch = plan.last_change, plan.operations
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

    async def _write(
        self, request: web.Request, batch: tuple[Operation, ...], *, is_trial: bool
    ) -> tuple[BatchJson, bytes]:
        """Apply operations, or only try them; return their changes and the response's head."""
        state, params = self._context.reads.state, query_of(request)
        access = authorization_of(request)
        planned = beside_rollouts(state.config, batch) if "declared" in params else batch
        command = ConfigBatch(operations=planned)
        if not is_trial:
            outcome = await self._run(request, command)
            for one in batch:
                if isinstance(one, ConfigSet):
                    log_ineffective(one.entry)
            return _batch_json(self._context.reads.state, batch, outcome.index), write_head(outcome)
        trial, result = await finish(dry_run(state, command))
        keys = list(map(key_of_operation, planned))
        if isinstance(result, Refused):
            raise RefusedByRules(explained(result, state.config, keys, access.rights))
        found = _batch_json(trial, batch, trial.index)
        if "warnings" in params:
            effects = await self._reach.of_trial(trial.config, keys, access.rights)
            found["Warnings"], found["Harms"], found["Dropped"] = effects
            if "plan" in params:
                shown = [key for key in keys if access.has(Resource.SERVICE, key[1], Level.READ)]
                found["Rollouts"], moved = await finish(hidden_effects(state, trial.config, shown))
                found["Warnings"] += moved
                found["Harms"] += moved
            else:
                found["Warnings"] += owner_warnings(state, trial, keys, access.rights)
        return found, b""

    async def _run(self, request: web.Request, command: Operation | ConfigBatch) -> Outcome:
        """Propose a command with the author, address and message of the request."""
        stamp = stamp_of(request, self._context.clock.wall())
        return await self._context.writes.run(request, replace(command, stamp=stamp))


def _require(access: Authorization, operation: Operation, *, is_plan: bool = False) -> None:
    """Check the permission for an operation; see `require_entry_write` and `require_entry_plan`."""
    kind, name = key_of_operation(operation)
    if is_plan:
        require_entry_plan(access, kind, name)
    else:
        require_entry(access, kind, name, Level.WRITE)
    if isinstance(operation, ConfigSet):
        require_destinations(access, operation.entry)


def _batch_json(state: State, batch: Iterable[Operation], index: int) -> BatchJson:
    """Return the changes of entries at an index, as the history shows them."""
    changes = []
    for kind, name in map(key_of_operation, batch):
        versions = reads.config_versions(state, kind, name).value
        version = next((version_json(row) for row in versions if row.revision == index), None)
        changes.append(
            ChangeJson(
                Kind=kind,
                Name=name,
                Change="unchanged" if version is None else version["Change"],
                Fields=[] if version is None else version["Fields"],
            )
        )
    return BatchJson(Revision=index, Changes=changes)
