"""Runs rollouts: the leader compares both versions, and moves on or goes back.

A change is proposed for the term of this leader, and only takes effect if the rollout is still as
the leader has read it. So a person's command always wins. The sums of the present step are stored
under a key, from which a new leader continues, and any server shows the comparison.
"""

import asyncio
from collections import deque
from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

import msgspec
import structlog

from raftreg.core import reads
from raftreg.core.changes import fold
from raftreg.core.commands import Command, KVOp, KVVerb
from raftreg.core.config.entries.chaos import ObjectiveSettings
from raftreg.core.config.entry_history import Stamp
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.kv.reserved_keys import ROLLOUTS
from raftreg.core.results import Outcome, Refused
from raftreg.core.state import State
from raftreg.errors import InvalidRequest, RaftregError
from raftreg.mesh.chaos.gates import objective
from raftreg.mesh.rollout.entries import StoredRollout, change, changed_kind, stored_rollouts
from raftreg.mesh.rollout.forecast import unjudged_share
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.rollout.machine import Event, after, can_settle
from raftreg.mesh.rollout.problems import stuck
from raftreg.mesh.rollout.progress import Decision, Progress
from raftreg.mesh.rollout.record import StepRecord, decode_record
from raftreg.mesh.rollout.watch import Settling
from raftreg.mesh.stats.traffic_json import TrafficJson
from raftreg.problems import Found
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leadership import Leadership, repeat
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.rollout.instances import Instances, InstanceTable
from raftreg.server.rollout.json import is_sticky
from raftreg.server.writes import propose_in_term

TICK_S: Final = 2.0
SAVE_EVERY_S: Final = 10.0
#: The record of a rollout that has ended is kept so long after the beginning of its last step.
KEPT_MS: Final = 24 * 3600 * 1000
#: Reports that wait for the next tick. The oldest ones are dropped.
REPORTS_MAX: Final = 10_000

_log = structlog.get_logger(__name__)


class _Seen(msgspec.Struct, frozen=True):
    """A running rollout, its stored record and its instances."""

    stored: StoredRollout
    record: bytes | None
    instances: Instances
    objective: ObjectiveSettings | None
    sticky: bool


class _Judged(msgspec.Struct, frozen=True):
    """Decisions by service, and records to store."""

    decisions: Mapping[str, Decision]
    records: Mapping[str, bytes]


class RolloutLeader:
    """Judges the running rollouts, as the leader.

    Args:
        replica: Takes proposals.
        leadership: Reports the begin and the end of a term.
        machine: Holds the rollouts.
        records: Receives the reports of proxies. Its thread compares the versions.
        clock: Source of time.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        leadership: Leadership,
        machine: RegistryMachine,
        records: CallRecords,
        clock: Clock,
    ) -> None:
        self._replica = replica
        self._machine = machine
        self._records = records
        self._clock = clock
        self._saved_s = 0.0
        self._instances = InstanceTable()
        self._settling = Settling()
        #: Rollouts as of a number of writes to the table of entries.
        self._read: tuple[ConfigTable, int, list[StoredRollout]] | None = None
        #: Only the thread of `records` changes these two.
        self._progress: dict[str, Progress] = {}
        self._reports: deque[tuple[str, Sequence[LegRow]]] = deque(maxlen=REPORTS_MAX)
        leadership.on_change(self._forget)
        records.on_legs(lambda reporter, rows: self._reports.append((reporter, rows)))

    async def run(self, term: int) -> None:
        """Judge every `TICK_S`, until cancelled."""
        self._progress = {}  # a run that has failed may have left it inconsistent
        await repeat(TICK_S, partial(self.tick, term), "rollouts_judged_later")

    def _forget(self) -> None:
        self._progress, self._settling = {}, Settling()
        self._reports.clear()  # they are older than what a later term of this leader compares

    async def tick(self, term: int) -> None:
        """Judge all running rollouts, change those that are due, and store the others' records.

        Raises:
            RaftregError: A change was perhaps not written; the next tick decides again.
        """
        state, now_s = self._machine.state, self._clock.monotonic()
        running = {}
        for stored in self._rollouts(state.config):
            service = stored.service
            if stored.rollout.runs:
                instances = self._instances.get(state, stored)
                running[service] = _Seen(
                    stored,
                    _record_bytes(state, service),
                    instances,
                    _objective(state.config, service),
                    is_sticky(state.config, service),
                )
            else:
                await self._finish(stored, now_s, term)
        if not running:
            self._reports.clear()
            self._progress = {}
            return
        progress, saves = self._progress, now_s - self._saved_s >= SAVE_EVERY_S
        traffic = await self._traffic() if saves else None
        judged = await self._records.in_thread(
            lambda: self._judge(progress, running, now_s, traffic)
        )
        for service, seen in running.items():
            await self._change(seen.stored, judged.decisions.get(service), term)
        saving = (
            KVOp(verb=KVVerb.SET, key=ROLLOUTS + service, value=record)
            for service, record in judged.records.items()
        )
        await asyncio.gather(*(self._propose(command, term) for command in saving))
        if saves:
            self._saved_s = now_s

    async def _traffic(self) -> TrafficJson:
        """Return the recent traffic; empty if it can't be had at the moment."""
        try:
            return msgspec.json.decode(await self._records.traffic(), type=TrafficJson)
        except RaftregError:
            return TrafficJson(Edges=[], Rows=[])

    def problems(self) -> Found:
        """Yield the rollouts that are stuck."""
        for stored in self._rollouts(self._machine.state.config):
            progress = self._progress.get(stored.service)
            waiting = progress is not None and progress.record.waiting
            yield stuck(stored.service, stored.rollout, waiting=waiting)

    def _rollouts(self, table: ConfigTable) -> list[StoredRollout]:
        """Return the last rollout of each service. They are read again after each change."""
        if self._read is None or self._read[0] is not table or self._read[1] != table.writes:
            self._read = table, table.writes, list(stored_rollouts(table))
            self._instances.keep({each.service for each in self._read[2]})
            self._settling.keep({each.service for each in self._read[2] if not each.rollout.runs})
        return self._read[2]

    async def _finish(self, stored: StoredRollout, now_s: float, term: int) -> None:
        """Delete the old record of a rollout that has ended, and its split if it needs none."""
        state, service = self._machine.state, stored.service
        is_old = self._now_ms() - stored.rollout.step_began_ms > KEPT_MS
        if is_old and _record_bytes(state, service) is not None:
            await self._propose(KVOp(verb=KVVerb.DELETE, key=ROLLOUTS + service), term)
        if can_settle(stored.rollout) and changed_kind(state.config, stored) is None:
            only_new = self._instances.get(state, stored).is_only_new
            if self._settling.is_due(stored, only_new, now_s):
                reason = f"all instances are {stored.rollout.new}: the split was removed"
                await self._change(stored, Decision(Event.SETTLED, reason), term)

    # -- in the thread ---------------------------------------------------------------------------

    def _judge(
        self,
        known: dict[str, Progress],
        running: Mapping[str, _Seen],
        now_s: float,
        traffic: TrafficJson | None,
    ) -> _Judged:
        """Add the reports since the last time, and decide about each rollout.

        The result has the records of the rollouts that change; with `traffic`, of which they also
        tell, those of all.
        """
        for service in known.keys() - running.keys():
            del known[service]
        for service, seen in running.items():
            progress = known.get(service)
            if progress is None:
                record = _record(seen.record)
                progress = known[service] = Progress(seen.stored.rollout, record, now_s)
            progress.objective = seen.objective
            progress.report_age_s = self._records.legs_age_s(now_s)
            progress.follow(seen.stored.rollout, now_s)
            instances = seen.instances
            progress.see_instances(instances.new, instances.healthy, now_s, instances.others)
        self._add_reports(known, now_s)
        decided = {service: progress.decide(now_s) for service, progress in known.items()}
        decisions = {service: each for service, each in decided.items() if each is not None}
        now_ms, records = self._now_ms(), {}
        for service, progress in known.items():
            if traffic is not None:
                sticky = running[service].sticky
                progress.record.unjudged_share = unjudged_share(service, traffic, sticky=sticky)
            if traffic is not None or service in decisions:
                records[service] = progress.stored(now_ms)
        return _Judged(decisions, records)

    def _add_reports(self, known: Mapping[str, Progress], now_s: float) -> None:
        """Add the reports since the last time to the rollouts."""
        by_name = {fold(service): progress for service, progress in known.items()}
        while self._reports:
            reporter, rows = self._reports.popleft()
            for name in {fold(row.service) for row in rows} & by_name.keys():
                mine = [row for row in rows if fold(row.service) == name]
                by_name[name].add(reporter, mine, now_s)

    # -- proposals -------------------------------------------------------------------------------

    async def _change(self, stored: StoredRollout, decision: Decision | None, term: int) -> None:
        """Propose the state that follows from a decision, or from a change by others.

        If that fails, the next tick decides again. Other rollouts go on.
        """
        service = stored.service
        if kind := changed_kind(self._machine.state.config, stored):
            # Every reader of the service sees the reason, so it names no author.
            decision = Decision(Event.CHANGED, f"{kind} was changed by somebody else")
        if decision is None:
            return
        try:
            outcome = await self._propose(self._command(stored, decision), term)
        except RaftregError as error:
            _log.info("rollout_not_changed", service=service, reason=error.message)
            return
        if isinstance(outcome.result, Refused):
            _log.info("rollout_not_changed", service=service, reason=outcome.result.message)
            return
        _log.info("rollout_changed", service=service, reason=decision.reason)

    def _command(self, stored: StoredRollout, decision: Decision) -> Command:
        """Return the command that writes the state after a decision."""
        now_ms = self._now_ms()
        new = after(stored.rollout, decision.event, decision.reason, now_ms)
        stamp = Stamp(author=f"rollout {new.number}", message=decision.reason, written_ms=now_ms)
        return change(self._machine.state.config, stored.service, new, stored, stamp)

    def _now_ms(self) -> int:
        return int(self._clock.wall() * 1000)

    async def _propose(self, command: Command, term: int) -> Outcome:
        return await propose_in_term(
            self._replica, command, term, by_servers(self._clock, "rollout")
        )


def stored_record(state: State, service: str) -> StepRecord | None:
    """Return the stored record of the present step; None if there is none."""
    return _record(_record_bytes(state, service))


def _record_bytes(state: State, service: str) -> bytes | None:
    entry = reads.kv_get(state, ROLLOUTS + service).value
    return None if entry is None else entry.value


def _objective(table: ConfigTable, service: str) -> ObjectiveSettings | None:
    """Return the objective of a service; None if it has none."""
    if "Objective" not in (table.defaults(service).get("Raftreg") or {}):
        return None
    return objective(table, service)


def _record(data: bytes | None) -> StepRecord | None:
    if data is None:
        return None
    try:
        return decode_record(data)
    except InvalidRequest as error:
        _log.warning("rollout_record_ignored", reason=error.message)
        return None
