"""Runs the rules on the leader, collects the reports of hosts, and logs and counts the result."""

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from typing import Final

import msgspec
import structlog
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from raftreg.errors import RaftregError
from raftreg.problems import LOOK_EVERY_S, Problem, Problems
from raftreg.problems.json import Receipt, Report, report_of
from raftreg.runtime.slices import finish
from raftreg.runtime.steps import Steps
from raftreg.server.cluster.leader_channel import LeaderRequest
from raftreg.server.context import Context
from raftreg.server.handlers import frozen_state
from raftreg.server.problems.evidence import Evidence
from raftreg.server.problems.ledger import Entry, Ledger, Listing, first_of
from raftreg.server.problems.rule import Moment, Rule

#: Rate of repeated reports if all hosts have a problem.
REPORTS_PER_S: Final = 50
#: A report, or a follower's copy of the list, ends when this many repetitions are missing.
MISSED_MAX: Final = 3
#: After a pass, the next one waits for this multiple of its time, up to `REST_S_MAX`.
_REST_FACTOR: Final = 10
REST_S_MAX: Final = 0.5
#: Share of the time that regular passes may take.
_SHARE_MAX: Final = 0.015
#: Reports and copies of the list must outlast it.
_PERIOD_S_MAX: Final = 4 * LOOK_EVERY_S

_log = structlog.get_logger(__name__)


class _HostReport(msgspec.Struct, frozen=True):
    host: str
    problems: Report


class _Query(msgspec.Struct, frozen=True):
    """Request of a server for the list. `fresh` asks for a pass that begins after the request."""

    own: _HostReport
    subject: str
    fresh: bool


_REPORT: Final = LeaderRequest(b"problem-report\n", _HostReport, Receipt)
_LIST: Final = LeaderRequest(b"problem-list\n", _Query, Listing)


class ProblemKeeper(Collector):
    """The list of problems, as each server takes part in it.

    Args:
        context: The parts of the server.
        own: The problems of this process.
        rules: Returns the rules for the cluster, in the order of the list.
        evidence: Finds the changes before each problem.
    """

    def __init__(
        self,
        context: Context,
        own: Problems,
        rules: Callable[[], Sequence[Rule]],
        evidence: Evidence,
    ) -> None:
        self._context, self._own, self._rules, self._evidence = context, own, rules, evidence
        self._now = context.clock.monotonic
        self._ledger = Ledger((), 0.0, 0.0)
        #: Result of the last pass; None unless this server leads, and has made one.
        self._entries: list[Entry] | None = None
        #: The last list of any leader, and the time at which it is outdated.
        self._copy, self._copy_end_s = Listing(), -math.inf
        self._lock = asyncio.Lock()
        self._begun = self._finished = 0
        self._pass_s = self._finished_s = 0.0
        context.leader.handle(_REPORT, self._take)
        context.leader.handle(_LIST, self._answer)
        context.leadership.on_change(self._term_changed)

    @property
    def _leads(self) -> bool:
        return self._context.leadership.term is not None

    @property
    def _repeat_s(self) -> float:
        """Time after which a host must repeat its report."""
        return max(2 * LOOK_EVERY_S, len(self._context.machine.state.catalog.nodes) / REPORTS_PER_S)

    async def run(self) -> None:
        """Make passes as the leader, or else report and copy the list, until cancelled."""
        while True:
            await asyncio.sleep(period_s(self._pass_s if self._leads else 0.0))
            with suppress(RaftregError):  # no leader
                await self._compare_clock()
                self._keep(await self.listing(fresh=self._leads))

    async def listing(self, subject: str = "", *, fresh: bool) -> Listing:
        """Return the leader's list; see `LeaderChannel.send` for the errors."""
        return await self._context.leader.send(_LIST, _Query(self._own_report(), subject, fresh))

    async def report(self, host: str, problems: Report) -> Receipt:
        """Pass the report of a host on to the leader."""
        return await self._context.leader.send(_REPORT, _HostReport(host, problems))

    def collect(self) -> Iterator[Metric]:
        """Yield the numbers of lasting problems."""
        about = "Lasting problems of the cluster, as `raftreg status` lists them"
        gauge = GaugeMetricFamily("raftreg_problems", about, labels=("code", "severity"))
        found = (each.problem for each in self._known() if each.is_lasting)
        counts = Counter((each.code, "warning" if each.warning else "problem") for each in found)
        if self._now() < self._copy_end_s:  # so that a sum tells a healthy cluster from no data
            counts.update({("", "problem"): 0, ("", "warning"): 0})
        for labels, count in sorted(counts.items()):
            gauge.add_metric(labels, count)
        yield gauge

    async def _compare_clock(self) -> None:
        own, sent_s = self._own_report(), self._now()
        receipt = await self.report(own.host, own.problems)
        wall_s = self._context.clock.wall()
        self._own.replace("clock", receipt.clock_problems(own.host, wall_s, self._now() - sent_s))

    def _own_report(self) -> _HostReport:
        return _HostReport(self._context.settings.node, report_of(self._own.all()))

    def _known(self) -> tuple[Entry, ...]:
        return self._copy.entries if self._now() < self._copy_end_s else ()

    def _keep(self, listing: Listing) -> None:
        if self._leads:
            _log_changes(self._copy.entries, listing.entries)
        self._copy, self._copy_end_s = listing, self._now() + MISSED_MAX * 2 * LOOK_EVERY_S

    def _term_changed(self) -> None:
        self._entries = None
        self._evidence.inherit(self._known())
        self._ledger = Ledger(self._known(), self._now(), MISSED_MAX * self._repeat_s)

    async def _take(self, report: _HostReport) -> Receipt:
        self._ledger.take(report.host, report.problems, self._now() + MISSED_MAX * self._repeat_s)
        return Receipt(self._repeat_s, self._context.settings.node, self._context.clock.wall())

    async def _answer(self, query: _Query) -> Listing:
        """Return the list on the leader. Requests that wait together share one pass."""
        await self._take(query.own)
        wanted = self._begun + 1 if query.fresh else 0
        async with self._lock:
            if self._entries is None or self._finished < wanted:
                rest_s = min(_REST_FACTOR * self._pass_s, REST_S_MAX)
                await asyncio.sleep(rest_s - (self._now() - self._finished_s))
                self._begun, began_s = self._begun + 1, self._now()
                await self._take(self._own_report())
                self._entries = entries = await finish(self._pass())
                self._finished, self._finished_s = self._begun, self._now()
                self._pass_s = self._finished_s - began_s
                await self._evidence.look_up(entries)
            else:
                entries = self._entries
        found = await finish(first_of(entries, query.subject))
        explained = map(self._evidence.added_to, found.entries)
        kept = (it for it in explained if it.changes or not it.problem.needs_change)
        return Listing(tuple(kept), found.omitted)

    def _pass(self) -> Steps[list[Entry]]:
        """Run all rules. A rule that raises becomes a problem itself, and stops no other one."""
        context = self._context
        state = frozen_state(context.machine.state)
        moment = Moment(state, context.clock.wall())
        found = []
        for rule in self._rules():
            yield
            try:
                for problem in rule.find(moment):
                    if problem is not None:
                        found.append(Entry(problem, from_memory=rule.from_memory))
                    yield
            except Exception:  # noqa: BLE001 - see the docstring
                found.append(Entry(_failed(rule)))
                if all(each.key != found[-1].key for each in self._entries or ()):
                    _log.exception("problem_rule_failed", rule=rule.name)
        return (yield from self._ledger.update(found, self._now(), moment.wall_s))


def period_s(pass_s: float) -> float:
    """Return the time between regular passes. Long passes, as in a large outage, are rarer."""
    return min(max(pass_s / _SHARE_MAX, LOOK_EVERY_S), _PERIOD_S_MAX)


def _failed(rule: Rule) -> Problem:
    return Problem(
        "rule_failed",
        f"The leader can't check {rule.name}, so this list may lack problems.",
        "Report this as a bug, with the line `problem_rule_failed` of the leader's log.",
        part=rule.name,
    )


def _log_changes(before: Sequence[Entry], after: Sequence[Entry]) -> None:
    """Log the start and the end of lasting problems, without texts: these quote users' data."""
    old, new = (
        {(each.key, each.problem.warning): each for each in entries if each.is_lasting}
        for entries in (before, after)
    )
    for key, entry in (old | new).items():
        problem = entry.problem
        names = {"subject": problem.subject or "cluster", "part": problem.part, "host": entry.host}
        fields = {"code": problem.code} | {name: text for name, text in names.items() if text}
        if key not in new:
            _log.info("problem_ended", **fields, lasted_s=round(entry.age_s))
        elif key not in old:
            _log.warning("problem_began", **fields, warning=problem.warning)
