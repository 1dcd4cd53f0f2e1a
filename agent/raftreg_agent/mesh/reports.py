"""`ReportForwarder`: adds up the call reports of this host's proxies and sends them to a server."""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from random import Random
from typing import Final

import msgspec
import structlog

from raftreg.client.api import RegistryClient
from raftreg.clock import Clock, new_id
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
from raftreg.mesh.stats.traffic import KEYS_MAX

PATH: Final = "/v1/internal/mesh/report"
FORWARD_S: Final = 2.0
DEADLINE_S: Final = 3.0
#: Number of proxies whose last report number is kept.
REPORTERS_MAX: Final = 4096
#: Retry plans of a service are fetched for this time after a proxy has wanted them.
WANTED_S: Final = 60.0
_JITTER: Final = 0.1

_log = structlog.get_logger(__name__)


class ReportForwarder:
    """Collects reports of proxies, and returns the retry plans that the registry has computed.

    Args:
        client: Client for the servers.
        clock: Source of time.
        rng: Spreads the reports of many agents.
    """

    def __init__(self, client: RegistryClient, clock: Clock, rng: Random) -> None:
        self._client = client
        self._clock = clock
        self._rng = rng
        self._unsent = ReportBuffer(new_id(rng), clock.monotonic(), KEYS_MAX)
        self._last: OrderedDict[str, int] = OrderedDict()
        self._wanted: OrderedDict[str, float] = OrderedDict()
        self._plans: dict[str, Plan | None] = {}
        self._breakers = BreakerTable(AGENT_ROWS_MAX)
        self._failing = False

    def take(self, report: MeshReport) -> MeshPlans:
        """Add a report and return the plans that it asks for. A repeated report is counted once.

        Plans that no server has sent yet are missing; `forward` fetches them.
        """
        # With the service, so that no proxy can replace the reports of another service's proxy.
        sender = f"{report.service}\0{report.reporter}"
        sequence, last = report.traffic.sequence, self._last.get(sender, -1)
        if sequence > last:
            self._unsent.add(report.traffic.sums(), report.learned(), report.legs, report.instances)
            self._breakers.put(
                sender,
                [msgspec.structs.replace(row, caller=report.service) for row in report.breakers],
                self._clock.monotonic(),
            )
        self._last[sender] = max(sequence, last)
        self._last.move_to_end(sender)
        if len(self._last) > REPORTERS_MAX:
            self._last.popitem(last=False)
        self._want(report.wanted)
        known = {name: self._plans[name] for name in report.wanted if name in self._plans}
        return MeshPlans(plans=known)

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
        """Send the sums every two seconds until cancelled."""
        while True:
            await asyncio.sleep(FORWARD_S * (1 + _JITTER * self._rng.random()))
            self._want(())
            if self._unsent or self._wanted or self._breakers:
                await self.forward()

    async def forward(self) -> None:
        """Send the sums since the last time to a server. After a failure they are sent again."""
        now_s = self._clock.monotonic()
        report = self._unsent.report(now_s, self._wanted, breakers=self._breaker_rows(now_s))
        try:
            response = await self._client.request(
                "PUT", PATH, data=report.encode(), deadline_s=DEADLINE_S
            )
            plans = decode_plans(response.body).plans
        except RaftregError as error:
            self._unsent.failed(error, self._clock.monotonic())
            if not self._failing:
                _log.info("reports_not_forwarded", reason=error.message)
            self._failing = True
            return
        self._failing = False
        self._plans |= {name: plan for name, plan in plans.items() if name in self._wanted}

    def _breaker_rows(self, now_s: float) -> tuple[BreakerRow, ...]:
        """Return the latest states of all proxies' breakers, with their present ages."""
        return tuple(
            msgspec.structs.replace(known.row, age_s=max(now_s - known.since_s, 0.0))
            for known in self._breakers.rows(now_s)
        )
