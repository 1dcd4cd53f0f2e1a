"""Statistics of the mesh, from the reports of all proxies: recent traffic, and plans for retries.

Only the leader has them, in memory. A new leader builds them anew from the next reports, within
seconds; meanwhile proxies keep the plans that they have.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import Final

import msgspec

from raftreg.core.config.entries.mesh_settings import LearnSettings
from raftreg.mesh.resilience.retry_planner import Plan, RetryPlanner
from raftreg.mesh.rollout.leg_view import LegView
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.stats.breaker_table import BreakerTable
from raftreg.mesh.stats.breaker_view import BreakersJson, breakers_json
from raftreg.mesh.stats.callers import RecentCallers
from raftreg.mesh.stats.failing_calls import FailingCalls, RejectedCalls
from raftreg.mesh.stats.history import CallHistory
from raftreg.mesh.stats.instance_view import InstanceCallsView
from raftreg.mesh.stats.report import SERVICES_MAX, MeshPlans, MeshReport
from raftreg.mesh.stats.report_pace import (
    LEGS_S_MAX,
    REPORT_EVERY_S,
    ROUTINE_PER_S,
    URGENT_PER_S,
    ReportSchedule,
)
from raftreg.mesh.stats.slow_calls import SlowCalls
from raftreg.mesh.stats.traffic_json import LearnedJson, TrafficJson
from raftreg.mesh.stats.traffic_view import TrafficSettings, TrafficView

#: Short enough for `raftreg mesh top` to show a change soon.
TRAFFIC: Final = TrafficSettings(slot_s=5.0, slots=4)
#: Greatest number of rows of each kind in a response.
ROWS_MAX: Final = 500
#: Limit for the breakers of all proxies together.
BREAKERS_MAX: Final = 20_000
#: Requests of a kind within this time get the same response.
SHARED_S: Final = 0.5

LegsListener = Callable[[str, Sequence[LegRow]], None]
TrafficListener = Callable[[MeshReport], bool]


class _Shared[T]:
    """Responses that equal requests within `SHARED_S` share."""

    __slots__ = ("_made",)

    def __init__(self) -> None:
        self._made: dict[str, tuple[float, T]] = {}

    def get(self, request: str, now_s: float, make: Callable[[], T]) -> T:
        """Return the last response to a request; make a new one if it is too old."""
        self._made = {key: made for key, made in self._made.items() if now_s - made[0] <= SHARED_S}
        if request not in self._made:
            self._made[request] = now_s, make()
        return self._made[request][1]


class _ServiceRetries(msgspec.Struct):
    """Planner of one service, and the time of its next plan."""

    planner: RetryPlanner
    due_s: float


class CallStatistics:
    """Sums of the reports of proxies.

    `learn` takes up to 50 ms, and `traffic` a few; `take` takes about 1 ms for most reports.

    Args:
        now_s: Monotonic time in seconds, as in all methods.
        on_legs: Called for each new report with its reporter and the calls to both versions of
            services in a rollout, if there are any. It must be quick.
        on_traffic: Called with each new report, likewise. It returns True if it
            needs the next report of this agent soon.

    Attributes:
        callers: The pairs of services with recent calls.
        history: Calls of the last minutes by service.
        failing: Services whose calls keep failing.
        rejected: Services whose calls have begun to get 4xx.
        slow: Slow paths and instances.
    """

    def __init__(
        self,
        now_s: float,
        on_legs: LegsListener | None = None,
        on_traffic: TrafficListener | None = None,
    ) -> None:
        self._began_s = now_s
        self._on_legs = on_legs
        self._on_traffic = on_traffic
        self._traffic = TrafficView(TRAFFIC)
        self.callers = RecentCallers()
        self._legs = LegView(TRAFFIC.slot_s, TRAFFIC.slots)
        self._instances = InstanceCallsView(TRAFFIC.slot_s, TRAFFIC.slots)
        self.history = CallHistory(now_s)
        self.failing = FailingCalls()
        self.rejected = RejectedCalls()
        self.slow = SlowCalls()
        self._breakers = BreakerTable(BREAKERS_MAX)
        self._routine = ReportSchedule(ROUTINE_PER_S)
        self._urgent = ReportSchedule(URGENT_PER_S)
        self._retries: dict[str, _ServiceRetries] = {}
        self._shown_traffic = _Shared[TrafficJson]()
        self._shown_denied = _Shared[TrafficJson]()
        self._shown_breakers = _Shared[BreakersJson]()

    def take(self, report: MeshReport, now_s: float, node: str = "") -> MeshPlans:
        """Add a report, unless it was added before. Return its plans and the next pause.

        Args:
            report: The report of an agent.
            now_s: Monotonic time in seconds.
            node: Node of the agent; "": unknown.
        """
        is_urgent = bool(report.legs) or any(row.is_tripped for row in report.breakers)
        # With the node, so that no agent can use up the numbers of another one's reports.
        if self._traffic.add(f"{node}\0{report.reporter}", report.traffic, now_s):
            for service, seen in report.learned():
                self._of(service, now_s).planner.merge(seen)
            self.history.add(report.traffic.rows, now_s)
            self.failing.add(report, node, now_s, self._routine.pause_s(now_s))
            self.rejected.add(report.traffic.rows, now_s, self._routine.pause_s(now_s))
            self.slow.add(report.paths, now_s, self._routine.pause_s(now_s))
            self._instances.add(report.instances, now_s)
            self._breakers.put(node or report.reporter, report.breakers, now_s, node)
            self.callers.add(report.traffic.rows, now_s)
            if report.legs:
                self._legs.add(report.legs, now_s)
                if self._on_legs is not None:
                    self._on_legs(report.reporter, report.legs)
            if self._on_traffic is not None and self._on_traffic(report):
                is_urgent = True
        pause_s = self._book(now_s, is_urgent=is_urgent)
        return MeshPlans(
            plans=self._plans(report.wanted, now_s),
            pause_s=round(pause_s, 1) if pause_s > REPORT_EVERY_S + 1 else msgspec.UNSET,
        )

    def _book(self, now_s: float, *, is_urgent: bool) -> float:
        """Return the seconds until an agent's next report, and keep reports for as long."""
        schedules = (self._urgent, self._routine) if is_urgent else (self._routine,)
        pause_s = min(schedules, key=lambda each: each.pause_s(now_s)).book(now_s)
        longest_s = self._routine.pause_s(now_s)
        self._traffic.cover(longest_s)
        self._breakers.pause_s = self.callers.pause_s = longest_s - REPORT_EVERY_S
        return pause_s

    def legs_age_s(self, now_s: float) -> float:
        """Return the age of the oldest calls by version in a report that arrives now."""
        pause_s = min(each.pause_s(now_s) for each in (self._urgent, self._routine))
        at_agent_s = min(pause_s, LEGS_S_MAX + REPORT_EVERY_S)
        return at_agent_s + 1.5 * REPORT_EVERY_S  # the interval of a proxy, and jitter

    def traffic(self, now_s: float, service: str = "") -> TrafficJson:
        """Return the traffic between services in the last seconds.

        Args:
            now_s: Monotonic time in seconds.
            service: Only calls from and to this service; "": all.
        """
        return self._shown_traffic.get(
            service,
            now_s,
            lambda: TrafficJson(
                Edges=self._traffic.edges(now_s, ROWS_MAX, service),
                Rows=self._traffic.recent(now_s, ROWS_MAX, service),
                Legs=self._legs.recent(now_s, ROWS_MAX, service),
                Instances=self._instances.recent(
                    now_s, ROWS_MAX, service, self._traffic.passed_shares(now_s, service)
                ),
            ),
        )

    def denied(self, now_s: float) -> TrafficJson:
        """Return only the pairs of services with denied calls in the last seconds."""

        def make() -> TrafficJson:
            edges = [edge for edge in self._traffic.edges(now_s) if edge.get("Denied")]
            return TrafficJson(Edges=edges[:ROWS_MAX], Rows=[])

        return self._shown_denied.get("", now_s, make)

    def breakers(self, now_s: float, unix_s: float) -> BreakersJson:
        """Return the present states of breakers and bulkheads.

        Args:
            now_s: Monotonic time in seconds.
            unix_s: The same time in seconds since the Unix epoch.
        """
        return self._shown_breakers.get(
            "", now_s, lambda: breakers_json(self._breakers.rows(now_s), unix_s - now_s, ROWS_MAX)
        )

    # -- plans for retries -----------------------------------------------------------------------

    def due(self, now_s: float) -> str | None:
        """Return a service that needs a new plan, for `learn`; None if no service does."""
        service = min(self._retries, key=lambda each: self._retries[each].due_s, default=None)
        return None if service is None or self._retries[service].due_s > now_s else service

    def learn(self, service: str, settings: LearnSettings | None, now_s: float) -> None:
        """Make a new plan for a service. Forget a service without failures.

        Args:
            service: Name of the service. An unknown one is ignored.
            settings: Its present settings; None: learning is off, and the service is forgotten.
            now_s: Monotonic time in seconds.
        """
        retries = self._retries.get(service)
        if retries is None:
            return
        if settings is not None:
            retries.planner.settings = settings
            retries.planner.turn(now_s)
            retries.due_s = now_s + settings.window_s
        if settings is None or not retries.planner.failures:
            del self._retries[service]

    def retries(self, service: str, settings: ServiceSettings) -> LearnedJson:
        """Return the failures and the plan of a service. Takes as long as `learn`."""
        known = self._retries.get(service)
        planner = known.planner if known else RetryPlanner(settings.learn or LearnSettings())
        return planner.statistics(service, settings.retry.backoff)

    def _of(self, service: str, now_s: float) -> _ServiceRetries:
        """Return the planner of a service. Create it if it is missing."""
        retries = self._retries.get(service)
        if retries is None:
            if len(self._retries) >= SERVICES_MAX:
                self._forget_small()
            planner = RetryPlanner(LearnSettings())
            planner.turn(now_s)
            retries = _ServiceRetries(planner, now_s + planner.settings.window_s)
            self._retries[service] = retries
        return retries

    def _forget_small(self) -> None:
        """Keep the half of the services with the most failures.

        So a flood of made-up names only displaces itself.
        """
        ranked = sorted(self._retries.items(), key=lambda item: -item[1].planner.failures)
        self._retries = dict(ranked[: SERVICES_MAX // 2])

    def _plans(self, wanted: Iterable[str], now_s: float) -> dict[str, Plan | None]:
        """Return the plans of services.

        A new leader leaves out services without a plan until there was time for failures: a proxy
        then keeps the plan that it has from an earlier leader.
        """
        settled = now_s - self._began_s > LearnSettings().half_life_s
        plans: dict[str, Plan | None] = {}
        for service in wanted:
            retries = self._retries.get(service)
            plan = retries.planner.plan if retries is not None else None
            if plan is not None or settled:
                plans[service] = plan
        return plans
