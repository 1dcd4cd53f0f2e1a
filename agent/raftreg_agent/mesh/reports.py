"""`ReportForwarder`: adds up the call reports of this host's proxies and sends them to a server.

In a large fleet the leader names a pause after each report (`raftreg.mesh.stats.report_pace`). The
start of a rollout or a breaker that opens shortens it.
"""

import asyncio
import math
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from random import Random
from typing import Final

import msgspec
import structlog

from raftreg.caches import KIB, Cache
from raftreg.client.api import RegistryClient
from raftreg.errors import RaftregError
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.stats.breaker_rows import AGENT_ROWS_MAX, BreakerRow
from raftreg.mesh.stats.breaker_table import BreakerTable
from raftreg.mesh.stats.report import (
    SERVICES_MAX,
    MeshPlans,
    MeshReport,
    ReportBuffer,
    decode_plans,
)
from raftreg.mesh.stats.report_pace import LEGS_S_MAX, PAUSE_MAX_S, REPORT_EVERY_S, ROUTINE_PER_S
from raftreg.mesh.stats.traffic import KEYS_MAX
from raftreg.runtime.clock import Clock, new_id
from raftreg_agent.cluster.uplink import Uplink
from raftreg_agent.mesh.problems import ProxyProblems
from raftreg_agent.parts import Context, Parts

PATH: Final = "/v1/internal/mesh/report"
FORWARD_S: Final = REPORT_EVERY_S
DEADLINE_S: Final = 3.0
#: For the number of the last report of each proxy.
REPORTERS_BYTES_MAX: Final = 512 * KIB
#: Retry plans of a service are fetched for this time after a proxy has wanted them.
WANTED_S: Final = 60.0
#: Urgent news is sent within this share of the pause. All agents may have it at the same moment.
EARLY_SHARE: Final = 0.2
_JITTER: Final = 0.1

_log = structlog.get_logger(__name__)


def setup(context: Context, parts: Parts, uplink: Uplink) -> ReportForwarder:
    """Forward the reports of this host's proxies."""
    reports = ReportForwarder(uplink.client, context.clock, context.rng, uplink.hosts)
    parts.loop("reports of proxies", reports.run)
    return reports


class ReportForwarder:
    """Collects reports of proxies, and returns the retry plans that the registry has computed.

    Args:
        client: Client for the servers.
        clock: Source of time.
        rng: Spreads the reports of many agents.
        hosts: Returns the size of the fleet, which spreads the first reports; None: it is small.

    Attributes:
        problems: Troubles of the proxies.
    """

    def __init__(
        self,
        client: RegistryClient,
        clock: Clock,
        rng: Random,
        hosts: Callable[[], Awaitable[int]] | None = None,
    ) -> None:
        self.problems = ProxyProblems()
        self._hosts = hosts
        self._client = client
        self._clock = clock
        self._rng = rng
        self._unsent = ReportBuffer(new_id(rng), clock.monotonic(), KEYS_MAX)
        self._last = Cache[str, int]("reporters", REPORTERS_BYTES_MAX)
        self._wanted: OrderedDict[str, float] = OrderedDict()
        self._plans: dict[str, Plan | None] = {}
        self._breakers = BreakerTable(AGENT_ROWS_MAX)
        self._failing = False
        self._pause_s = 0.0
        self._due_s = -math.inf
        self._was_urgent = False
        self._legs_since_s = math.inf

    def take(self, report: MeshReport) -> MeshPlans:
        """Add a report and return the plans that it asks for. A repeated report is counted once.

        Plans that no server has sent yet are missing; `forward` fetches them.
        """
        self.problems.reported(report, self._clock.monotonic())
        sender = _sender(report)
        sequence, last = report.traffic.sequence, self._last.get(sender, -1)
        if sequence > last:
            self._unsent.add(report.traffic.sums(), report.learned(), report.legs, report.instances)
            self._unsent.causes.merge(
                msgspec.structs.replace(row, caller=report.service) for row in report.causes
            )
            self._unsent.paths.merge(report.paths)
            self._breakers.put(
                sender,
                [msgspec.structs.replace(row, caller=report.service) for row in report.breakers],
                self._clock.monotonic(),
            )
        self._last.put(sender, max(sequence, last))
        self._want(report.wanted)
        known = {name: self._plans[name] for name in report.wanted if name in self._plans}
        return MeshPlans(plans=known)

    def knows(self, report: MeshReport) -> bool:
        """Return whether an earlier report of the same process was accepted."""
        return _sender(report) in self._last

    def _want(self, services: tuple[str, ...]) -> None:
        """Fetch the plans of these services from now on; drop those not wanted for `WANTED_S`."""
        now_s = self._clock.monotonic()
        for service in services:
            self._wanted[service] = now_s
            self._wanted.move_to_end(service)
        while self._wanted:
            service = next(iter(self._wanted))
            if len(self._wanted) <= SERVICES_MAX and now_s - self._wanted[service] <= WANTED_S:
                break
            del self._wanted[service]
            self._plans.pop(service, None)

    async def run(self) -> None:
        """Send the sums every two seconds, or after the leader's pause, until cancelled."""
        if self._hosts is not None:
            self._pause_s = await self._hosts() / ROUTINE_PER_S
            self._send_after(self._pause_s * self._rng.random())
        while True:
            await asyncio.sleep(FORWARD_S * (1 + _JITTER * self._rng.random()))
            if self.is_due():
                await self.forward()

    def is_due(self) -> bool:
        """Return whether to send a report now. Call this every `FORWARD_S`."""
        now_s = self._clock.monotonic()
        self._want(())
        has_legs = self._unsent.has_legs
        is_tripped = any(known.row.is_tripped for known in self._breakers.rows(now_s))
        if (has_legs or is_tripped) and not self._was_urgent:
            early_s = self._pause_s * EARLY_SHARE * self._rng.random()
            self._due_s = min(self._due_s, now_s + early_s - REPORT_EVERY_S)
        self._was_urgent = has_legs or is_tripped
        if now_s >= self._due_s:
            return bool(self._unsent or self._wanted or self._breakers)
        self._legs_since_s = min(self._legs_since_s, now_s) if has_legs else math.inf
        if now_s - self._legs_since_s >= LEGS_S_MAX:
            self._unsent.drop_legs()
            self._legs_since_s = now_s
        return False

    def _send_after(self, pause_s: float) -> None:
        """Make the next report due at the last look before the end of a pause."""
        self._due_s = self._clock.monotonic() + pause_s - REPORT_EVERY_S
        self._legs_since_s = math.inf

    async def forward(self) -> None:
        """Send the sums since the last time to a server. After a failure they are sent again."""
        now_s = self._clock.monotonic()
        report = self._unsent.report(now_s, self._wanted, breakers=self._breaker_rows(now_s))
        try:
            response = await self._client.request(
                "PUT", PATH, data=report.encode(), deadline_s=DEADLINE_S
            )
            answer = decode_plans(response.body)
        except RaftregError as error:
            self._send_after(self._pause_s * self._rng.random())
            self._unsent.failed(error, self._clock.monotonic())
            if not self._failing:
                _log.info("reports_not_forwarded", reason=error.message)
            self._failing = True
            return
        self._failing = False
        self._plans |= {name: plan for name, plan in answer.plans.items() if name in self._wanted}
        self._pause_s = min(answer.pause_s or 0.0, PAUSE_MAX_S)
        self._send_after(self._pause_s)

    def _breaker_rows(self, now_s: float) -> tuple[BreakerRow, ...]:
        """Return the latest states of all proxies' breakers, with their present ages."""
        return tuple(
            msgspec.structs.replace(known.row, age_s=max(now_s - known.since_s, 0.0))
            for known in self._breakers.rows(now_s)
        )


def _sender(report: MeshReport) -> str:
    # With the service, so that no proxy can replace the reports of another service's proxy.
    return f"{report.service}\0{report.reporter}"
