"""Plans of chaos experiments: which instance a request would hit, and whether it may."""

from collections.abc import Mapping
from random import Random
from typing import Final

import msgspec

from raftreg.core.config.entries.chaos import Experiment
from raftreg.core.config.entry_history import Stamp
from raftreg.core.reads import ServiceEntry
from raftreg.errors import Conflict, Forbidden, InvalidRequest, NotFound
from raftreg.mesh.chaos.chaos_json import (
    ExperimentStartJson,
    ObjectiveJson,
    PlanJson,
    callers_per_second,
    fault_value,
    read_fault,
    share,
)
from raftreg.mesh.chaos.gates import (
    closed_gates,
    instances,
    missing_agreements,
    objective,
    service_of,
)
from raftreg.model import Status
from raftreg.runtime.clock import Clock
from raftreg.server.chaos.observations import Observations, Place
from raftreg.server.cluster.leader_channel import LeaderRequest
from raftreg.server.machine import RegistryMachine


class Start(msgspec.Struct, frozen=True):
    """A request to start an experiment.

    Attributes:
        body: An `ExperimentStartJson`.
        request_id: The same in each repetition; "" for a dry run.
    """

    body: bytes
    dry_run: bool
    stamp: Stamp
    request_id: str = ""


class Started(msgspec.Struct, frozen=True):
    """Response to `Start`.

    Attributes:
        plan: A `PlanJson`, after a dry run.
        number: Number of the new experiment; "" after a dry run.
        status: HTTP status of the refusal; 0 without one.
        error: Its text.
    """

    plan: bytes = b""
    number: str = ""
    status: int = 0
    error: str = ""

    def checked(self) -> Started:
        """Return this response.

        Raises:
            RaftregError: The leader has refused the request.
        """
        for kind in REFUSALS:
            if self.status == kind.http_status:
                raise kind(self.error)
        return self


#: Calls a second by instance; see `Observations.rates`.
Rates = Mapping[Place, float]
REFUSALS: Final = (InvalidRequest, Forbidden, NotFound, Conflict)
START: Final = LeaderRequest(b"chaos\n", Start, Started)


class Planner:
    """Plans experiments on the leader.

    Args:
        machine: Holds services and agreements.
        observations: Reports of hosts and callers.
        clock: Source of time.
        rng: Chooses instances.
    """

    def __init__(
        self, machine: RegistryMachine, observations: Observations, clock: Clock, rng: Random
    ) -> None:
        self._machine = machine
        self._seen = observations
        self._clock = clock
        self._rng = rng

    def wanted(self, body: ExperimentStartJson, author: str, rates: Rates) -> Experiment:
        """Return the experiment that a request asks for.

        Raises:
            NotFound: There is no such service or instance.
            Forbidden: An agreement is missing.
            Conflict: A gate is closed.
        """
        fault, for_s = read_fault(body)
        service, state = body["Service"], self._machine.state
        wanted = Experiment(
            service=service, node="", instance="", fault=fault, for_s=for_s, author=author
        )
        chosen = self._choose(wanted, body.get("Instance", ""), rates).service
        wanted = msgspec.structs.replace(wanted, node=chosen.node, instance=chosen.id)
        host, now_ms = self._seen.host(wanted.node), self._seen.now_ms()
        if missing := list(missing_agreements(state, wanted, host, now_ms)):
            raise Forbidden("; ".join(missing))
        calls, now_s = self._seen.calls_to(service), self._clock.monotonic()
        if closed := list(closed_gates(state, "", wanted, host, calls, now_s, now_ms)):
            raise Conflict("; ".join(closed))
        return wanted

    def _choose(self, wanted: Experiment, instance: str, rates: Rates) -> ServiceEntry:
        """Return the named instance; without a name, a busy one that the fault may hit.

        If there is none, return a healthy one on a host that agrees, or else any one.

        Raises:
            NotFound: It is unknown.
            InvalidRequest: Several hosts have an instance with this id.
        """
        service = wanted.service
        # Exactly this name, as the caller's permission is for no other spelling.
        found = instances(self._machine.state, service)
        entries = [each for each in found if service_of(each.service) == service]
        if not entries:
            raise NotFound(f'no instance of "{service}" is registered')
        if not instance:
            healthy = [each for each in entries if each.status is not Status.CRITICAL] or entries
            agreed = [each for each in healthy if self._seen.host(each.service.node) is not None]
            able = self._seen.places(wanted)
            best = [each for each in agreed if (each.service.node, each.service.id) in able]
            return self._rng.choice(_busy(best or agreed or healthy, rates))
        # First NODE/ID: an id may contain a slash, too.
        named = [each for each in entries if instance == _place(each)] or [
            each for each in entries if instance == each.service.id
        ]
        if not named:
            known = ", ".join(each.service.id for each in entries[:20])
            raise NotFound(f'"{service}" has no instance "{instance}", only: {known}')
        if len(named) > 1:
            places = " or ".join(map(_place, named[:20]))
            raise InvalidRequest(f'several hosts have an instance "{instance}": write {places}')
        return named[0]

    def plan(self, wanted: Experiment, rates: Rates) -> PlanJson:
        """Return what an experiment would do."""
        state, now_s = self._machine.state, self._clock.monotonic()
        calls, goal = self._seen.calls_to(wanted.service), objective(state.config, wanted.service)
        entries = instances(state, wanted.service)
        return PlanJson(
            Service=wanted.service,
            Node=wanted.node,
            Instance=wanted.instance,
            Instances=len(entries),
            Healthy=sum(each.status is not Status.CRITICAL for each in entries),
            Fault=wanted.fault.kind.value,
            Value=fault_value(wanted.fault),
            For=f"{wanted.for_s:g}s",
            Callers=callers_per_second(calls.per_second(now_s)),
            PerSecond=rates.get((wanted.node, wanted.instance)),
            Objective=ObjectiveJson(ErrorShare=goal.error_rate, P99Ms=goal.p99_s * 1000),
            Now=share(calls.last_minute(now_s)),
        )


def _busy(entries: list[ServiceEntry], rates: Rates) -> list[ServiceEntry]:
    """Return the instances with at least half the calls of the busiest one."""
    each_rate = [rates.get((each.service.node, each.service.id), 0.0) for each in entries]
    least = max(each_rate) / 2
    return [each for each, rate in zip(entries, each_rate, strict=True) if rate >= least]


def _place(entry: ServiceEntry) -> str:
    return f"{entry.service.node}/{entry.service.id}"
