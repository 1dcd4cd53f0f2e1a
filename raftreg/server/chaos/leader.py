"""Runs chaos experiments: the leader checks, starts, watches and ends them.

Faults are ordered by the responses to the renewals of leases, which come every second. The leader
answers only after it has confirmed that it leads, and gives an order for ten seconds at most. So a
fault ends by itself when this leader is gone, and a deposed leader renews none.

What this leader knows about the present experiments is in memory. An experiment that another leader
has begun is ended.
"""

from collections.abc import Iterable, Mapping
from functools import partial
from random import Random
from typing import Final

import msgspec
import structlog

from raftreg.core.commands import Command, ConfigDelete, ConfigSet
from raftreg.core.config.entries import SERVICE_DEFAULTS
from raftreg.core.config.entries.chaos import EXPERIMENT, Experiment, Fault, FaultKind, State
from raftreg.core.config.entry_history import Stamp
from raftreg.core.results import Outcome, Refused
from raftreg.errors import Conflict, InvalidRequest, NoLeader
from raftreg.mesh.chaos.chaos_json import ExperimentStartJson
from raftreg.mesh.chaos.gates import (
    OF_THE_SIDECAR,
    call_keys,
    chaos_settings,
    closed_gates,
    cluster_agreement,
    experiment,
    experiments,
    is_able,
    is_registered,
    objective,
    spare,
    unfinished,
)
from raftreg.mesh.chaos.machine import Facts, step
from raftreg.mesh.chaos.measure import WINDOW_S, ServiceCalls, Window, attempts, callers
from raftreg.mesh.chaos.orders import ORDER_S_MAX, Order
from raftreg.mesh.chaos.schedule import choose, experiment_id, in_hours, is_due, last_minute
from raftreg.model import ConfigEntry
from raftreg.problems.work import note
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.chaos.observations import HOST_S_MAX, Observations, Place
from raftreg.server.chaos.plan import REFUSALS, START, Planner, Start, Started
from raftreg.server.cluster.leader_channel import LeaderChannel
from raftreg.server.cluster.leadership import Leadership, repeat
from raftreg.server.expiry.leases import Leases
from raftreg.server.expiry.renewals import Batch, RenewalResponse
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.writes import propose_in_term

TICK_S: Final = 1.0
EXPERIMENTS_MAX: Final = 500
MINUTE_S: Final = 60.0

_log = structlog.get_logger(__name__)


class _Run(msgspec.Struct):
    """Progress of an experiment, in the memory of this leader.

    Attributes:
        state, since_s: The present state, and the monotonic time of its begin.
        began_s, ended_s: Begin and end of the fault; None: not by this leader, or not yet.
        kills: Number of ordered kills.
        next_kill_s: Monotonic time of the next one.
        hit: The instance that was killed last.
        target: The instance for which orders are given; None: none is. An order to kill is given
            once: the instance that is started again would be killed too.
        kill_orders: Names of the orders to kill that were given.
        has_killed: A host has reported that it carried out one of them.
        able_s: Monotonic time at which a process on the host could last carry out the fault. From
            the begin of a kill until `has_killed` it stays the same.
        pending: The end of the fault, until it was written. Orders stop before that.
        keys: Keys under which callers report the instance; None: all instances may be hit.
        hits: Calls that the sidecar has hit; None: it has reported no number.
    """

    state: State
    since_s: float
    began_s: float | None = None
    ended_s: float | None = None
    kills: int = 0
    next_kill_s: float = float("-inf")
    hit: Place | None = None
    target: Place | None = None
    kill_orders: set[str] = msgspec.field(default_factory=set)
    has_killed: bool = False
    able_s: float = 0.0
    pending: Experiment | None = None
    keys: set[str] | None = None
    hits: int | None = None


class ChaosLeader:
    """Runs the experiments while this server leads; on other servers it does nothing.

    Args:
        replica: Takes proposals.
        leadership: Reports the term of this server.
        leader: Brings requests of other servers.
        machine: Holds the experiments.
        leases: Renews leases, with whose responses the orders travel.
        records: Receives the reports of callers.
        clock: Source of time.
        rng: Chooses instances.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        leadership: Leadership,
        leader: LeaderChannel,
        machine: RegistryMachine,
        leases: Leases,
        records: CallRecords,
        clock: Clock,
        rng: Random,
    ) -> None:
        self._replica = replica
        self._leadership = leadership
        self._machine = machine
        self._leases = leases
        self._clock = clock
        self._seen = Observations(machine, records, clock)
        self._planner = Planner(machine, self._seen, clock, rng)
        self._runs: dict[str, _Run] = {}
        #: The last minute for which schedules were asked.
        self._minute = 0
        leadership.on_change(self._forget)
        leader.handle(START, self._start)

    def _forget(self) -> None:
        self._runs = {}
        self._seen.clear()

    # -- orders ----------------------------------------------------------------------------------

    async def renew(self, batch: Batch) -> RenewalResponse:
        """Renew leases as `Leases.renew`, and add the orders for these hosts.

        Raises:
            NoLeader: This server does not lead, or could not confirm that it does.
        """
        response = await self._leases.renew(batch)
        now_s = self._clock.monotonic()
        orders = {}
        for node in batch.nodes:
            if response.nodes.get(node.name, "unknown") == "unknown":
                continue
            self._seen.hear(node.name, node.chaos)
            if node.chaos is not None and node.chaos.killed:
                self._note_kills(node.chaos.killed)
            if found := self._orders(node.name, now_s):
                orders[node.name] = found
        return msgspec.structs.replace(response, orders=orders) if orders else response

    def _note_kills(self, orders: Iterable[str]) -> None:
        """Note which experiments have killed a program, by the orders that a host reports."""
        for run in self._runs.values():
            run.has_killed = run.has_killed or not run.kill_orders.isdisjoint(orders)

    def _orders(self, node: str, now_s: float) -> tuple[Order, ...]:
        """Return the faults that a host must carry out now. A kill is returned only once."""
        found = []
        for number, run in self._runs.items():
            if run.target is None or run.target[0] != node or run.began_s is None:
                continue
            each = self._acting(number, run)
            if each is None or (left_s := run.began_s + each.for_s - now_s) <= 0:
                continue
            if not is_registered(self._machine.state, _at(each, run.target)):
                continue
            kills = each.fault.kind is FaultKind.KILL
            order = Order(
                # Numbers return when the experiments before were deleted, and hosts remember kills.
                experiment=f"{number}.{each.began_ms}.{run.kills}" if kills else number,
                instance=run.target[1],
                fault=each.fault,
                for_ms=int(min(left_s, ORDER_S_MAX) * 1000),
            )
            found.append(order)
            if kills:
                run.target = None
                run.kill_orders.add(order.experiment)
        return tuple(found)

    def _acting(self, number: str, run: _Run) -> Experiment | None:
        """Return an experiment whose fault this leader may order now; None if it may not."""
        if run.began_s is None or run.ended_s is not None:
            return None
        found = experiment(self._machine.state.config, number)
        if found is None or found.state is not State.RUNNING or self._seen.withdrawn(found):
            return None
        return found

    def _aim(self, number: str, run: _Run) -> None:
        """Choose the next instance to kill, if it is time for it."""
        now_s, wanted = self._clock.monotonic(), self._acting(number, run)
        if wanted is None or wanted.fault.kind is not FaultKind.KILL or now_s < run.next_kill_s:
            return
        place = (wanted.node, wanted.instance) if run.hit is None else self._next(wanted, run.hit)
        repeat_s = wanted.fault.repeat_s
        run.next_kill_s = now_s + repeat_s if repeat_s else float("inf")
        if place is not None:
            run.hit = run.target = place
            run.kills += 1

    def _next(self, wanted: Experiment, last: Place) -> Place | None:
        """Return the healthy instance that follows on one; None if none may be killed now."""
        places = self._seen.places(wanted)
        return next((each for each in places if each > last), places[0] if places else None)

    # -- states ----------------------------------------------------------------------------------

    async def run(self, term: int) -> None:
        """Look at all experiments every `TICK_S`, until cancelled."""
        self._runs = {}  # after a run that has failed, no order is renewed until a tick succeeds
        await repeat(TICK_S, partial(self.tick, term), "experiments_checked_later")

    async def tick(self, term: int) -> None:
        """Add the new reports, and move each experiment to the state that follows.

        Raises:
            RaftregError: A change was perhaps not written; the next tick decides again.
        """
        self._seen.count_calls()
        await self._draw(term)
        known = unfinished(self._machine.state.config)
        for number in self._runs.keys() - known.keys():
            del self._runs[number]
        for number in known:
            # A person may have stopped it while a change of the one before was being written.
            each = experiment(self._machine.state.config, number)
            if each is None:
                continue
            run = self._run_of(number, each)
            new = run.pending or step(each, self._facts(number, each, run))
            if new is not None:
                await self._change(number, new, run, term)
            self._aim(number, run)
        await self._forget_oldest(term)

    async def _forget_oldest(self, term: int) -> None:
        """Delete the oldest experiments beyond `EXPERIMENTS_MAX`."""
        config = self._machine.state.config
        surplus = len(config.names(EXPERIMENT)) - EXPERIMENTS_MAX
        if surplus > 0:
            going = unfinished(config)
            ended = [number for number in experiments(config) if number not in going]
            for number in ended[:surplus]:
                await self._propose(ConfigDelete(kind=EXPERIMENT, name=number), term)

    async def _draw(self, term: int) -> None:
        """Create the experiments that schedules have in the present minute."""
        minute, config = self._seen.now_ms() // 60_000, self._machine.state.config
        cluster = cluster_agreement(config)
        if minute == self._minute or not cluster.enabled or not cluster.seed:
            return
        self._minute = minute
        try:
            includes = in_hours(cluster)
        except InvalidRequest as error:  # another server knows this time zone
            _log.warning("schedules_not_followed", reason=error.message)
            note("Following the schedules of chaos experiments", error.message)
            return
        for service in sorted(self._seen.followed):
            schedule = chaos_settings(config, service).schedule
            last = last_minute(service, config.names(EXPERIMENT), minute)
            if schedule is None or not is_due(
                schedule, cluster.seed, service, minute, last, includes
            ):
                continue
            kill = Fault(kind=FaultKind.KILL)
            wanted = Experiment(
                service=config.spelling(SERVICE_DEFAULTS, service),
                node="",
                instance="",
                fault=kill,
                for_s=MINUTE_S,
                author="schedule",
            )
            if places := self._seen.places(wanted):
                wanted = _at(wanted, choose(cluster.seed, service, minute, places))
                number = experiment_id(service, minute)
                await self._propose(write_experiment(number, wanted, 0), term)

    def _run_of(self, number: str, experiment: Experiment) -> _Run:
        """Return what is known about an experiment, after a change of its state by others."""
        now_s, run = self._clock.monotonic(), self._runs.get(number)
        if run is None:
            run = self._runs[number] = _Run(experiment.state, now_s)
        elif run.state is not experiment.state:
            run.state, run.since_s = experiment.state, now_s
            if experiment.state is State.AFTER:
                run.ended_s = run.ended_s or now_s
        return run

    def _facts(self, number: str, wanted: Experiment, run: _Run) -> Facts:
        """Return the facts about an experiment. Also keeps `run.able_s` and `run.hits`."""
        now_s, state = self._clock.monotonic(), self._machine.state
        calls, goal = self._seen.calls_to(wanted.service), objective(state.config, wanted.service)
        began_s, in_state_s = run.began_s, now_s - run.since_s
        checks, runs = wanted.state is State.CHECKING, wanted.state is State.RUNNING
        host = self._seen.host(wanted.node)
        if host is not None and (hits := host.hits.get(wanted.instance)) and hits[0] == number:
            run.hits = max(run.hits or 0, hits[1])  # a new sidecar begins at 0
        # A new leader has not heard the host yet.
        waits = checks and in_state_s <= HOST_S_MAX and host is None
        # A program that was killed may be deregistered until it has started again.
        kills = wanted.fault.kind is FaultKind.KILL
        if checks or (run.has_killed if kills else is_able(wanted, host)):
            run.able_s = now_s
        victim = wanted if run.hit is None else _at(wanted, run.hit)
        return Facts(
            in_state_s=None if runs and began_s is None else in_state_s,
            refusal=self._refusal(number, wanted) if checks and not waits else "",
            withdrawn=self._seen.withdrawn(wanted),
            seen_s=0.0 if waits else calls.seen_s(now_s),
            silent_s=now_s - calls.heard_s,
            gone=not kills and not is_registered(state, wanted),
            unable_s=now_s - run.able_s,
            misses_objective=began_s is not None and calls.misses(goal, began_s, now_s),
            spare=spare(state, victim),
        )

    def _refusal(self, number: str, wanted: Experiment) -> str:
        """Return the reason why the fault of an experiment must not begin now; "" without one."""
        calls, host = self._seen.calls_to(wanted.service), self._seen.host(wanted.node)
        now_s, now_ms = self._clock.monotonic(), self._seen.now_ms()
        gates = closed_gates(self._machine.state, number, wanted, host, calls, now_s, now_ms)
        return self._seen.withdrawn(wanted) or next(gates, "")

    async def _change(self, number: str, new: Experiment, run: _Run, term: int) -> None:
        """Write a new state. Orders begin only after it was written for certain."""
        now_s, calls = self._clock.monotonic(), self._seen.calls_to(new.service)
        if new.state is State.RUNNING:
            keys = call_keys(self._machine.state, new.service).get((new.node, new.instance))
            run.keys = None if new.fault.repeat_s else keys
            new = _begun(new, self._seen.now_ms(), calls.between(now_s - MINUTE_S, now_s), run)
        elif run.began_s is not None:
            new = _with_points(new, run, run.began_s, now_s, calls)
        if new.state is State.AFTER:
            run.pending, run.target, run.ended_s = new, None, run.ended_s or now_s
        entry = self._machine.state.config.get((EXPERIMENT, number))
        if entry is None:
            return
        outcome = await self._propose(write_experiment(number, new, entry.modify_index), term)
        run.pending = None
        if isinstance(outcome.result, Refused) or outcome.result is False:
            return  # a person has changed it meanwhile
        run.state, run.since_s = new.state, now_s
        if new.state is State.RUNNING:
            run.began_s = now_s
            if new.fault.kind is not FaultKind.KILL:
                run.target = (new.node, new.instance)
        _log.info("experiment_changed", id=number, state=new.state.value, reason=new.reason)

    # -- start -----------------------------------------------------------------------------------

    async def _start(self, asked: Start) -> Started:
        """Plan an experiment, and write it unless this is a dry run or a repetition."""
        term = self._leadership.term
        if term is None:
            raise NoLeader
        try:
            body = msgspec.json.decode(asked.body, type=ExperimentStartJson)
            rates = await self._seen.rates(body["Service"])
            if number := self._started_by(asked.request_id, body["Service"]):
                return Started(number=number)
            wanted = self._planner.wanted(body, asked.stamp.author, rates)
            if asked.dry_run:
                return Started(plan=msgspec.json.encode(self._planner.plan(wanted, rates)))
            wanted = msgspec.structs.replace(wanted, request_id=asked.request_id)
            return Started(number=await self._create(wanted, asked.stamp, term))
        except REFUSALS as error:
            return Started(status=error.http_status, error=error.message)

    def _started_by(self, request_id: str, service: str) -> str:
        """Return the number of the experiment that a request has started already; "" if none."""
        if request_id:
            for number, each in experiments(self._machine.state.config).items():
                if (each.request_id, each.service) == (request_id, service):
                    return number
        return ""

    async def _create(self, wanted: Experiment, stamp: Stamp, term: int) -> str:
        """Write a new experiment, and return its number.

        Raises:
            Conflict: Another one was created at the same moment.
        """
        numbers = [int(name) for name in experiments(self._machine.state.config) if name.isdigit()]
        number = str(max(numbers, default=0) + 1)
        command = msgspec.structs.replace(write_experiment(number, wanted, 0), stamp=stamp)
        outcome = await self._propose(command, term)
        if outcome.result is not True:
            number = self._started_by(wanted.request_id, wanted.service)
        if not number:
            raise Conflict("another experiment was started at the same moment: try again")
        return number

    # -- proposals -------------------------------------------------------------------------------

    async def _propose(self, command: Command, term: int) -> Outcome:
        return await propose_in_term(
            self._replica, command, term, by_servers(self._clock, "chaos experiment")
        )


def _at(experiment: Experiment, place: Place) -> Experiment:
    """Return an experiment with another instance."""
    node, instance = place
    return msgspec.structs.replace(experiment, node=node, instance=instance)


def stopped(experiment: Experiment, author: str) -> Experiment:
    """Return an experiment that a person has stopped; without a fault it is done."""
    state = State.AFTER if experiment.state is State.RUNNING else State.DONE
    reason = f"stopped by {author}" if author else "stopped"
    return msgspec.structs.replace(experiment, state=state, reason=reason)


def write_experiment(number: str, new: Experiment, index: int) -> ConfigSet:
    """Return the command that writes an experiment, if its entry is still at this index."""
    body = msgspec.to_builtins(new)
    return ConfigSet(entry=ConfigEntry(kind=EXPERIMENT, name=number, body=body), cas=index)


def _begun(new: Experiment, now_ms: int, before: list[Window], run: _Run) -> Experiment:
    """Return an experiment with what callers saw before its begin."""
    own = attempts(before, run.keys)
    return msgspec.structs.replace(
        new,
        began_ms=now_ms,
        before=tuple(each.point() for each in before),
        calls_before=None if own is None else own.calls,
    )


def _with_points(
    new: Experiment, run: _Run, began_s: float, now_s: float, calls: ServiceCalls
) -> Experiment:
    """Return an experiment with what callers saw since its begin."""
    ended_s, hit = run.ended_s or now_s, run.hits
    if new.fault.kind not in OF_THE_SIDECAR:
        # Also the windows in which the fault begins and ends: a kill breaks calls at once.
        own = attempts(calls.between(began_s - WINDOW_S, ended_s + 2 * WINDOW_S), run.keys)
        hit = None if own is None else own.errors
    during = calls.between(began_s, ended_s)
    seen: Mapping[str, tuple[object, ...]] = {
        "during": tuple(each.point() for each in during),
        "after": tuple(each.point() for each in calls.between(ended_s, now_s)),
    }
    return msgspec.structs.replace(new, callers=callers(during), hit=hit, **seen)
