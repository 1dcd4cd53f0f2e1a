"""Sends call statistics to the local agent, and receives retry plans learned from all proxies."""

import asyncio
import contextlib
from collections.abc import Callable, Mapping
from random import Random
from typing import Final, Protocol

from msgspec.structs import replace

from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.telemetry.telemetry import Window
from raftreg.errors import Forbidden, InvalidRequest, RaftregError, Unreachable
from raftreg.mesh.resilience.retry_planner import Plan
from raftreg.mesh.stats.breaker_rows import BreakerRow
from raftreg.mesh.stats.report import REPORT_PATH, ReportBuffer, Troubles, decode_plans
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX
from raftreg.problems.installation import own_change
from raftreg.runtime.clock import Clock, new_id

REPORT_EVERY_S: Final = 2.0
LAST_S: Final = 2.0
_JITTER: Final = 0.1

_log = get_logger(__name__)


class Statistics(Protocol):
    """Source of call statistics: `Telemetry` for raftreg's proxies, `EnvoyCalls` for Envoy."""

    def take(self) -> Window:
        """Return what was counted since the last call of this method."""
        ...

    def services(self) -> list[str]:
        """Return the services whose retry plans are needed."""
        ...

    def adopt(self, plans: Mapping[str, Plan | None]) -> None:
        """Use the registry's retry plans, by service; None: the proxy makes its own."""
        ...


class Reporter:
    """Sends a report every `REPORT_EVERY_S`.

    Args:
        agent: The local agent.
        statistics: Source of the reports.
        clock: Source of time.
        rng: Source of jitter.
        service: Service of this process.
        admin: Address of the admin port, "host:port"; "" without one.
        instance: Returns the id of the calling instance; "" while it is unknown.
        troubles: Returns the present failures of a sidecar.
    """

    def __init__(
        self,
        agent: AgentClient,
        statistics: Statistics,
        clock: Clock,
        rng: Random,
        *,
        service: str,
        admin: str = "",
        instance: Callable[[], str] = str,
        troubles: Callable[[], Troubles] = Troubles,
    ) -> None:
        self._agent = agent
        self._statistics = statistics
        self._clock = clock
        self._rng = rng
        self._service = service
        self._admin = admin
        self._instance = instance
        self._troubles = troubles
        self._unsent = ReportBuffer(new_id(rng), clock.monotonic())
        self._failing = False

    async def run(self) -> None:
        """Send reports until cancelled. One that certainly did not arrive is added to the next."""
        while True:
            jitter = 1 + _JITTER * (2 * self._rng.random() - 1)
            await asyncio.sleep(REPORT_EVERY_S * jitter)
            await self.send()

    async def finish(self) -> None:
        """Send the last report, within `LAST_S`."""
        self._gather()
        if not self._unsent:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LAST_S):
                await self.send()

    async def send(self) -> bool:
        """Send what was counted since the last report; return whether the agent accepted it."""
        breakers = self._gather()
        report = self._unsent.report(
            self._clock.monotonic(),
            self._statistics.services(),
            service=self._service,
            admin=self._admin,
            breakers=breakers,
        )
        report = replace(report, troubles=replace(self._troubles(), installation=own_change()))
        try:
            response = await self._agent.ask("POST", REPORT_PATH, json=report)
        except RaftregError as error:
            self._unsent.failed(error, self._clock.monotonic())
            if not self._failing and not isinstance(error, Unreachable | Forbidden):
                _log.info("report_not_taken", reason=error.message)
            self._failing = True
            return False
        self._failing = False
        try:
            self._statistics.adopt(decode_plans(response.body).plans)
        except InvalidRequest as error:
            _log.warning("plans_not_read", reason=error.message)
        return True

    def _gather(self) -> tuple[BreakerRow, ...]:
        """Add the calls since the last time to the next report. Return the breakers' states."""
        window = self._statistics.take()
        self._unsent.add(window.traffic, window.recoveries.items(), window.legs, window.instances)
        self._unsent.causes.merge(window.causes)
        self._unsent.paths.merge(window.paths)
        instance = self._instance()[:NAME_CHARS_MAX]
        return tuple(replace(row, instance=instance) for row in window.breakers)
