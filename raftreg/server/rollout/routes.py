"""/v1/mesh/rollouts: new versions of services that get more calls step by step. Not in Consul."""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

import msgspec
from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.rights import Level, Resource
from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.config.entries.rollout import ROLLOUT, Rollout, RolloutState
from raftreg.core.config.entry_history import Stamp
from raftreg.core.kv.reserved_keys import ROLLOUTS
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.errors import Conflict, NotFound
from raftreg.http.access.permissions import BY_HANDLER, Need, authorization_of
from raftreg.http.operation import AnyOf, Flag, Param, Unsigned, route
from raftreg.http.params import ReadOptions, parse_uint
from raftreg.http.reply import TRUE, Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import STAMP, stamp_of, with_shown_actor
from raftreg.mesh.rollout.declared import holder
from raftreg.mesh.rollout.ending import deletion, is_orphan
from raftreg.mesh.rollout.entries import (
    Bodies,
    StoredRollout,
    begun,
    change,
    changed_kind,
    declared_bodies,
    stored_rollout,
    stored_rollouts,
)
from raftreg.mesh.rollout.forecast import forecast, traffic_to
from raftreg.mesh.rollout.machine import Event, after
from raftreg.mesh.rollout.rollout_json import (
    ForecastJson,
    RevisionJson,
    RolloutJson,
    StartJson,
    course_json,
    rollout_json,
)
from raftreg.model import ConfigEntry
from raftreg.schema.fields import name_of
from raftreg.schema.json import dumps
from raftreg.server.access.permissions import require_destinations
from raftreg.server.context import Context
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.rollout.instances import has_instances, moved_calls
from raftreg.server.rollout.json import (
    check_ended,
    check_start,
    is_sticky,
    new_rollout,
    rollout_history,
    routing_at,
)
from raftreg.server.rollout.leader import stored_record
from raftreg.server.writes import RefusedByRules, stored_request_id, write_head

#: A command is tried again if the leader changes the rollout at the same moment.
ATTEMPTS: Final = 5
_READ: Final = Need(Resource.SERVICE, Level.READ, "service")
_WRITE: Final = Need(Resource.SERVICE, Level.WRITE, "service")
_MISSING: Final = {404: "no rollout of the service is known"}
_REFUSED: Final = _MISSING | {409: "not possible in the current state"}

#: Makes a rollout from the present one, and the routing to restore (None: that of the rollout).
Step = Callable[[State, StoredRollout | None], tuple[Rollout, Bodies | None]]


class Rollouts(Endpoints):
    """Endpoints of rollouts.

    Args:
        context: The parts of the server.
        records: Gives the present traffic.
    """

    def __init__(self, context: Context, records: CallRecords) -> None:
        super().__init__(context)
        self._records = records

    @route("GET /v1/mesh/rollouts", needs=BY_HANDLER, reads=True, answer=list[RolloutJson])
    async def all(self, request: web.Request) -> Reply:
        """Lists the last rollout of each service."""
        reading = ReadRequest(self._context, request)

        def ask(state: State) -> Found[Any]:
            index = reads.config_index(state, ROLLOUT)
            return Found(index, [self._json(state, each) for each in stored_rollouts(state.config)])

        found = await reading.find(reads.topics_config(ROLLOUT), ask)
        rows = reading.access.only(Resource.SERVICE, found.value, lambda row: str(row["Service"]))
        return reading.reply(found.index, rows)

    @route(
        "GET /v1/mesh/rollouts/{service}",
        needs=_READ,
        reads=True,
        answer=RolloutJson,
        also=_MISSING,
    )
    async def read(self, request: web.Request) -> Reply:
        """Reads the last rollout of a service, with the comparison of both versions."""
        service = _service(request)
        reading = ReadRequest(self._context, request)

        def ask(state: State) -> Found[RolloutJson | None]:
            stored = stored_rollout(state.config, service)
            name = service if stored is None else stored.service
            indexes = (
                reads.config_get(state, ROLLOUT, name).index,
                reads.kv_get(state, ROLLOUTS + name).index,
            )
            if stored is None:
                return Found(max(indexes), None)
            body = self._json(state, stored)
            body["Course"] = course_json(stored, stored_record(state, name))
            return Found(max(indexes), body)

        key = ROLLOUTS + self._spelling(service)
        topics = (*reads.topics_config(ROLLOUT), *reads.topics_kv(key))
        found = await reading.find(topics, ask)
        if found.value is None:
            raise _unknown(service)
        return reading.reply(found.index, found.value)

    @route(
        "PUT /v1/mesh/rollouts/{service}",
        needs=_WRITE,
        query=[Param("dry-run", "only estimate how long the steps will take", Flag), *STAMP],
        body=StartJson,
        answer=AnyOf((RolloutJson, ForecastJson)),
        also={409: "a rollout of the service is in progress"},
    )
    async def start(self, request: web.Request) -> Reply:
        """Starts a canary rollout.

        The new version gets the traffic of the first step. The leader compares both versions, and
        then advances or rolls back.
        """
        params, service = query_of(request), _service(request)
        given = new_rollout(await json_body(request))

        def begin(state: State, old: StoredRollout | None) -> tuple[Rollout, None]:
            check_start(state, service, old)
            matches = partial(has_instances, state, service)
            return begun(state.config, service, given, old, self._now_ms(), matches), None

        if "dry-run" in params:
            await self._context.reads.ready(ReadOptions())
            state = self._context.reads.state
            old = stored_rollout(state.config, service)
            new, _ = begin(state, old)
            change(state.config, service, new, old, Stamp())  # raises what `start` would
            return Reply(dumps(await self._forecast(service, new)))
        return await self._change(request, service, begin)

    @route(
        "PUT /v1/mesh/rollouts/{service}/pause",
        needs=_WRITE,
        query=STAMP,
        answer=RolloutJson,
        also=_REFUSED,
    )
    async def pause(self, request: web.Request) -> Reply:
        """Pauses a rollout: no further steps, but a worse version is still rolled back."""
        return await self._event(request, Event.PAUSE)

    @route(
        "PUT /v1/mesh/rollouts/{service}/resume",
        needs=_WRITE,
        query=STAMP,
        answer=RolloutJson,
        also=_REFUSED,
    )
    async def resume(self, request: web.Request) -> Reply:
        """Resumes a paused rollout, and restarts the comparison of the step."""
        return await self._event(request, Event.RESUME)

    @route(
        "PUT /v1/mesh/rollouts/{service}/promote",
        needs=_WRITE,
        query=[
            Param("full", "go to 100 %, and end all automatic decisions", Flag),
            Param("step", "only if this step, counted from 1, is the next one", Unsigned),
            *STAMP,
        ],
        answer=RolloutJson,
        also=_REFUSED,
    )
    async def promote(self, request: web.Request) -> Reply:
        """Advances to the next step without waiting for the comparison."""
        params = query_of(request)
        if "full" in params:
            return await self._event(request, Event.PROMOTE_FULL)
        wanted = parse_uint(params["step"], "Invalid step") if params.get("step") else None
        return await self._event(request, Event.PROMOTE, wanted)

    @route(
        "PUT /v1/mesh/rollouts/{service}/undo",
        needs=_WRITE,
        query=[
            Param("revision", "restore splitter and resolver as of this index", Unsigned),
            *STAMP,
        ],
        answer=RolloutJson,
        also=_REFUSED,
    )
    async def undo(self, request: web.Request) -> Reply:
        """Rolls back: sends all traffic to the old version, or restores an earlier split."""
        text, service = query_of(request).get("revision", ""), _service(request)
        if not text:
            return await self._event(request, Event.UNDO)
        revision = parse_uint(text, f"Invalid revision: {text[:64]!r}")

        def restore(state: State, old: StoredRollout | None) -> tuple[Rollout, Bodies]:
            if old is None:
                raise _unknown(service)
            restored = routing_at(state, service, revision)
            for kind, body in restored.items():
                entry = ConfigEntry(kind=kind, name=service, body=dict(body or {}))
                require_destinations(authorization_of(request), entry)
            new = msgspec.structs.replace(
                old.rollout,
                state=RolloutState.UNDONE,
                reason=f"revision {revision} was restored",
                settled=False,
                splitter=restored[SERVICE_SPLITTER],
                resolver=restored[SERVICE_RESOLVER],
                splits_alone=False,  # the split is wanted by a person now, whoever has made it
                own_splitter=restored[SERVICE_SPLITTER],
                own_resolver=restored[SERVICE_RESOLVER],
            )
            return new, restored

        return await self._change(request, service, restore)

    @route(
        "DELETE /v1/mesh/rollouts/{service}",
        needs=_WRITE,
        query=[Param("force", "also if other instances would then get the calls", Flag), *STAMP],
        answer=bool,
        also={409: "the rollout is in progress, or other instances would get the calls"},
    )
    async def delete(self, request: web.Request) -> Reply:
        """Deletes a rollout that has ended, or whose service is gone.

        Its subsets, failovers and weights go with it, unless somebody else has changed the routing.
        """
        await self._context.reads.ready(ReadOptions())
        state = self._context.reads.state
        stored = stored_rollout(state.config, _service(request))
        if stored is None:
            return Reply(TRUE)
        if not is_orphan(state, stored):
            check_ended(stored)
        is_checked = holder(state.config, stored.service) and "force" not in query_of(request)
        declared = declared_bodies(stored.rollout)
        if is_checked and (harm := moved_calls(state, stored.service, declared)):
            raise Conflict(harm)
        command = deletion(state, stored, stamp_of(request, self._context.clock.wall()))
        return Reply(TRUE, head=write_head(await self._context.writes.run(request, command)))

    @route(
        "GET /v1/mesh/rollouts/{service}/history",
        needs=_READ,
        reads=True,
        answer=list[RevisionJson],
        also=_MISSING,
    )
    async def history(self, request: web.Request) -> Reply:
        """Lists the changes of a service's rollouts.

        The newest first, up to 100.
        """
        service = _service(request)
        reading = ReadRequest(self._context, request)

        def ask(state: State) -> Found[list[RevisionJson]]:
            name = state.config.spelling(ROLLOUT, service)
            rows = [with_shown_actor(reading.access, row) for row in rollout_history(state, name)]
            return Found(reads.config_get(state, ROLLOUT, name).index, rows)

        found = await reading.find(reads.topics_config(ROLLOUT), ask)
        if not found.value:
            raise _unknown(service)
        return reading.reply(found.index, found.value)

    # -- changes ---------------------------------------------------------------------------------

    async def _event(
        self, request: web.Request, event: Event, wanted_step: int | None = None
    ) -> Reply:
        """Apply a person's command to the rollout, if it leads to the wanted step."""
        service = _service(request)

        def step(state: State, old: StoredRollout | None) -> tuple[Rollout, None]:
            nonlocal wanted_step
            if old is None:
                raise _unknown(service)
            kind = changed_kind(state.config, old)
            if kind or old.rollout.state is RolloutState.TAKEN_OVER:
                raise Conflict(
                    f"the {kind or 'routing'} of {service!r} was changed since the rollout did: "
                    f"use raftreg mesh rollback {service}, or raftreg rollout undo --to-revision"
                )
            new = after(old.rollout, event, "", self._now_ms())
            if wanted_step not in (None, new.step + 1):
                raise Conflict(f"the rollout is at {old.rollout.share:g} % now")
            if event is Event.PROMOTE:  # if the leader is faster, do not go one step further
                wanted_step = new.step + 1
            return new, None

        return await self._change(request, service, step)

    async def _change(self, request: web.Request, service: str, step: Step) -> Reply:
        """Change the rollout of a service. A change of the leader meanwhile is taken into account.

        A client that got no response sends its request again. If the first one took effect, this
        returns the present rollout.

        Raises:
            RaftregError: The change is not possible, or its outcome is unknown.
        """
        stamp = stamp_of(request, self._context.clock.wall())
        request_id = stored_request_id(request)
        for attempt in range(ATTEMPTS):
            await self._context.reads.ready(ReadOptions())
            state = self._context.reads.state
            old = stored_rollout(state.config, service)
            if old is not None and request_id and old.rollout.request_id == request_id:
                return Reply(dumps(rollout_json(old, None, self._now_ms())))
            new, restored = step(state, old)
            new = msgspec.structs.replace(new, request_id=request_id)
            name = service if old is None else old.service
            command = change(state.config, name, new, old, stamp, restored)
            try:
                outcome = await self._context.writes.run(request, command, attempt)
            except RefusedByRules as error:
                if error.code != Conflict.code or attempt == ATTEMPTS - 1:
                    raise
                continue
            stored = StoredRollout(name, new, outcome.index)
            body = rollout_json(stored, None, self._now_ms())
            return Reply(dumps(body), head=write_head(outcome))
        raise Conflict(f"the rollout of {service!r} changes all the time: try again")

    async def _forecast(self, service: str, new: Rollout) -> ForecastJson:
        """Return the expected durations of the steps, by the traffic of the last seconds."""
        found = msgspec.json.decode(await self._records.traffic())
        sticky = is_sticky(self._context.reads.state.config, service)
        traffic = traffic_to(service, found, sticky=sticky)
        steps = [
            forecast(msgspec.structs.replace(new, step=step), traffic)
            for step in range(len(new.steps) - 1)
        ]
        return ForecastJson(Traffic=traffic, Steps=steps, Sticky=sticky)

    def _json(self, state: State, stored: StoredRollout) -> RolloutJson:
        return rollout_json(stored, stored_record(state, stored.service), self._now_ms())

    def _spelling(self, service: str) -> str:
        """Return the name of a service as its last rollout has it."""
        return self._context.reads.state.config.spelling(ROLLOUT, service)

    def _now_ms(self) -> int:
        return int(self._context.clock.wall() * 1000)


def _service(request: web.Request) -> str:
    return name_of(request.match_info["service"], "service name")


def _unknown(service: str) -> NotFound:
    return NotFound(f'no rollout of "{service}" is known')
