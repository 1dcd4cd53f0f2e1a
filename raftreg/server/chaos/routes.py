"""/v1/mesh/chaos: experiments with faults of instances. Not in Consul."""

from typing import Any, Final

import msgspec
from aiohttp import web

from raftreg.core import reads
from raftreg.core.access.records import Mode
from raftreg.core.access.rights import Level, Resource
from raftreg.core.changes import fold
from raftreg.core.commands import ConfigSet
from raftreg.core.config.entries.chaos import CLUSTER, EXPERIMENT, ClusterAgreement, Experiment
from raftreg.core.reads import Found
from raftreg.core.state import State
from raftreg.durations import parse_duration
from raftreg.errors import Conflict, Forbidden, NotFound
from raftreg.http.access.permissions import (
    BY_HANDLER,
    UNCHECKED,
    Authorization,
    Need,
    authorization_of,
)
from raftreg.http.operation import AnyOf, Flag, Param, Raw, route
from raftreg.http.params import ReadOptions
from raftreg.http.reply import Reply
from raftreg.http.request_body import json_body
from raftreg.http.request_options import query_of
from raftreg.http.request_origin import STAMP, stamp_of, with_shown_actor
from raftreg.mesh.chaos.chaos_json import (
    ClusterJson,
    EndedJson,
    ExperimentJson,
    ExperimentStartJson,
    PlanJson,
    cluster_json,
    experiment_json,
)
from raftreg.mesh.chaos.gates import cluster_agreement, experiment, experiments
from raftreg.mesh.chaos.hours import parse_hours, time_zone
from raftreg.mesh.chaos.picture import svg
from raftreg.model import ConfigEntry
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.json import dumps
from raftreg.server.chaos.leader import stopped, write_experiment
from raftreg.server.chaos.plan import START, Start
from raftreg.server.handlers import Endpoints, ReadRequest
from raftreg.server.history.actors import actor_of
from raftreg.server.writes import repeatable_id, stored_request_id, write_head

#: A command is tried again if the leader changes the experiment at the same moment.
ATTEMPTS: Final = 10
OPEN_TO_ALL: Final = (
    "access control is off: anybody who reaches this port could start faults; set [chaos] open = "
    "true at the servers to accept this"
)
_MISSING: Final = {404: "there is no such experiment"}


class ChaosExperiments(Endpoints):
    """Endpoints of chaos experiments."""

    @route("GET /v1/mesh/chaos", needs=BY_HANDLER, reads=True, answer=list[ExperimentJson])
    async def all(self, request: web.Request) -> Reply:
        """Lists the last 500 chaos experiments, the newest first."""
        reading = ReadRequest(self._context, request)

        def ask(state: State) -> Found[Any]:
            found = experiments(state.config).items()
            rows = [experiment_json(number, each) for number, each in found]
            return Found(reads.config_index(state, EXPERIMENT), rows[::-1])

        found = await reading.find(reads.topics_config(EXPERIMENT), ask)
        rows = reading.access.only(Resource.SERVICE, found.value, lambda row: str(row["Service"]))
        return reading.reply(found.index, [_visible(reading.access, row) for row in rows])

    @route(
        "GET /v1/mesh/chaos/{id}",
        needs=BY_HANDLER,
        reads=True,
        answer=ExperimentJson,
        also=_MISSING,
    )
    async def read(self, request: web.Request) -> Reply:
        """Reads an experiment, with what the callers of the service saw."""
        number, reading = request.match_info["id"], ReadRequest(self._context, request)

        def ask(state: State) -> Found[Experiment | None]:
            index = reads.config_get(state, EXPERIMENT, number).index
            return Found(index, experiment(state.config, number))

        found = await reading.find(reads.topics_config(EXPERIMENT), ask)
        body = experiment_json(number, _readable(reading.access, number, found.value))
        return reading.reply(found.index, _visible(reading.access, body))

    @route(
        "GET /v1/mesh/chaos/{id}/report.svg",
        needs=BY_HANDLER,
        answer=Raw("image/svg+xml"),
        also=_MISSING,
    )
    async def picture(self, request: web.Request) -> web.Response:
        """Returns the chart of an experiment's report."""
        await self._context.reads.ready(ReadOptions())
        number = request.match_info["id"]
        found = experiment(self._context.reads.state.config, number)
        body = experiment_json(number, _readable(authorization_of(request), number, found))
        return web.Response(text=svg(body), content_type="image/svg+xml")

    @route(
        "PUT /v1/mesh/chaos",
        needs=BY_HANDLER,
        query=[Param("dry-run", "only return the plan", Flag), *STAMP],
        body=ExperimentStartJson,
        answer=AnyOf((ExperimentJson, PlanJson)),
        also={
            403: "the cluster, the host or the service does not allow the experiment",
            404: "no such instance",
            409: "not possible now",
        },
    )
    async def start(self, request: web.Request) -> Reply:
        """Starts a chaos experiment, which injects a fault into an instance.

        Experiments must be allowed for the cluster, on the host, and for the service. The fault
        begins after 30 seconds in which a baseline is measured, and expires by itself.
        """
        params = query_of(request)
        body = convert(ExperimentStartJson, await json_body(request), Rules.WEAK)
        authorization_of(request).require(Resource.SERVICE, body["Service"], Level.WRITE)
        await self._require_accepted_risk()
        dry_run = "dry-run" in params
        stamp = stamp_of(request, self._context.clock.wall())
        request_id = "" if dry_run else stored_request_id(request) or self._context.new_id()
        asked = Start(msgspec.json.encode(body), dry_run, stamp, request_id)
        started = (await self._context.leader.send(START, asked)).checked()
        if dry_run:
            plan = msgspec.json.decode(started.plan, type=PlanJson)
            return Reply(dumps(_visible(authorization_of(request), plan)))
        await self._context.reads.ready(ReadOptions())
        found = experiments(self._context.reads.state.config)[started.number]
        started_json = experiment_json(started.number, found)
        return Reply(dumps(_visible(authorization_of(request), started_json)))

    @route(
        "PUT /v1/mesh/chaos/{id}/stop",
        needs=BY_HANDLER,
        query=STAMP,
        answer=AnyOf((ExperimentJson, EndedJson)),
        also=_MISSING,
    )
    async def stop(self, request: web.Request) -> Reply:
        """Stops an experiment.

        The fault ends within two seconds. Any valid token may do this. Without the permission to
        read the service, the response has only the id and the state.
        """
        number = request.match_info["id"]
        self._require_token(request)
        found = await self._stop(request, number)
        if found is None:
            raise _unknown(number)
        return Reply(dumps(_ended(authorization_of(request), number, found)))

    @route(
        "PUT /v1/mesh/chaos/stop",
        needs=BY_HANDLER,
        query=[Param("service", "only experiments of this service"), *STAMP],
        answer=AnyOf((list[ExperimentJson], list[EndedJson])),
    )
    async def stop_all(self, request: web.Request) -> Reply:
        """Stops all experiments, or those of a service.

        The response has an entry for each experiment, as if it were stopped alone.
        """
        service = query_of(request).get("service", "")
        self._require_token(request)
        await self._context.reads.ready(ReadOptions())
        rows, access = [], authorization_of(request)
        for number, each in experiments(self._context.reads.state.config).items():
            if each.is_open and (not service or fold(service) == fold(each.service)):
                found = await self._stop(request, number)
                rows += [] if found is None else [_ended(access, number, found)]
        return Reply(dumps(rows))

    @route(
        "GET /v1/mesh/chaos/cluster",
        needs=Need(Resource.OPERATOR, Level.READ),
        reads=True,
        answer=ClusterJson,
    )
    async def agreement(self, request: web.Request) -> Reply:
        """Shows whether and when the cluster allows chaos experiments."""
        reading = ReadRequest(self._context, request)
        found = await reading.find(
            reads.topics_config(EXPERIMENT),
            lambda state: Found(
                reads.config_get(state, EXPERIMENT, CLUSTER).index,
                cluster_json(cluster_agreement(state.config)),
            ),
        )
        return reading.reply(found.index, found.value)

    @route(
        "PUT /v1/mesh/chaos/cluster",
        needs=Need(Resource.OPERATOR, Level.WRITE),
        query=STAMP,
        body=ClusterJson,
        answer=ClusterJson,
    )
    async def agree(self, request: web.Request) -> Reply:
        """Turns experiments in this cluster on or off.

        Turning them off ends all faults within two seconds.
        """
        body = convert(ClusterJson, await json_body(request), Rules.WEAK)
        now_ms = int(self._context.clock.wall() * 1000)
        for_s = parse_duration(body.get("For", "0s"))
        await self._context.reads.ready(ReadOptions())
        old = cluster_agreement(self._context.reads.state.config)
        new = ClusterAgreement(
            enabled=body.get("Enabled", False),
            until_ms=now_ms + int(for_s * 1000) if for_s > 0 else 0,
            hours=body.get("Hours", ""),
            time_zone=body.get("TimeZone", "") or "UTC",
            seed=body.get("Seed") or old.seed or repeatable_id(request) or self._context.new_id(),
        )
        time_zone(new.time_zone)
        if new.hours:
            parse_hours(new.hours)
        if new.enabled:
            await self._require_accepted_risk()
        entry = ConfigEntry(kind=EXPERIMENT, name=CLUSTER, body=msgspec.to_builtins(new))
        stamp = stamp_of(request, self._context.clock.wall())
        outcome = await self._context.writes.run(request, ConfigSet(entry=entry, stamp=stamp))
        return Reply(dumps(cluster_json(new)), head=write_head(outcome))

    # --------------------------------------------------------------------------------------------

    async def _require_accepted_risk(self) -> None:
        """Check that not everybody can start faults, or that the settings accept this.

        Raises:
            Forbidden: Access control is not enforced.
        """
        if self._context.settings.chaos.open:
            return
        await self._context.reads.ready(ReadOptions())
        if self._context.reads.state.acl.settings.mode is not Mode.ENFORCE:
            raise Forbidden(OPEN_TO_ALL)

    def _require_token(self, request: web.Request) -> None:
        """Check that a request has a token, if access control is on.

        Raises:
            PermissionDenied: It has none.
        """
        access = authorization_of(request)
        if (
            access is not UNCHECKED
            and access.principal is not None
            and access.principal.is_anonymous
        ):
            access.require(Resource.OPERATOR, "", Level.WRITE)

    async def _stop(self, request: web.Request, number: str) -> Experiment | None:
        """End an experiment, and return it; None if it is unknown.

        Raises:
            RaftregError: It was perhaps not ended.
        """
        stamp = stamp_of(request, self._context.clock.wall())
        for _ in range(ATTEMPTS):
            await self._context.reads.ready(ReadOptions())
            config = self._context.reads.state.config
            found, entry = experiment(config, number), config.get((EXPERIMENT, number))
            if found is None or entry is None or not found.is_open:
                return found
            new = stopped(found, stamp.author)
            command = write_experiment(number, new, entry.modify_index)
            # Not under the id of the request: one request may end several experiments.
            outcome = await self._context.writes.propose(
                msgspec.structs.replace(command, stamp=stamp), actor_of(request)
            )
            if outcome.result is True:
                return new
        raise Conflict(f"experiment {number} changes all the time: try again")


def _readable(access: Authorization, number: str, found: Experiment | None) -> Experiment:
    """Return an experiment that the caller may read.

    Raises:
        NotFound: It is missing, or hidden: its number can be guessed.
    """
    if found is None or not access.allows(Resource.SERVICE, found.service, Level.READ):
        raise _unknown(number)
    return found


def _visible[Body: (ExperimentJson, PlanJson)](access: Authorization, body: Body) -> Body:
    """Return a plan or a report with the callers and actors that the reader may see."""
    if access is UNCHECKED:
        return body
    callers: dict[str, Any] = body["Callers"]
    shown = {name: each for name, each in callers.items() if access.shows(Resource.SERVICE, name)}
    body = {**body, "Callers": shown}
    return with_shown_actor(access, body)


def _ended(access: Authorization, number: str, found: Experiment) -> ExperimentJson | EndedJson:
    """Return the part of an experiment that the caller, who has ended it, may see."""
    if access.shows(Resource.SERVICE, found.service):
        return _visible(access, experiment_json(number, found))
    return EndedJson(ID=number, State=found.state.value)


def _unknown(number: str) -> NotFound:
    return NotFound(f'there is no experiment "{number[:64]}"')
