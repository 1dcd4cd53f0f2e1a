"""What applications on a simulated host cause: reports of sidecars, and a blocking query."""

from collections import Counter
from typing import Final

from bench.fleet.agent import Agent
from bench.fleet.network import CLOCK
from bench.fleet.orders import DELAY_STEP_S
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums
from raftreg.mesh.types import Outcome
from raftreg_agent.mesh.reports import ReportForwarder

#: The key that all hosts watch. Its value is the monotonic time at which it was written.
WATCHED_PATH: Final = "/v1/kv/fleet/watched"


class Reports(ReportForwarder):
    """Forwards the reports of a host on which each instance calls one other service.

    Args:
        agent: The agent.
        counts: Counts the reports.
    """

    def __init__(self, agent: Agent, counts: Counter[str]) -> None:
        super().__init__(agent.client, CLOCK, agent.client.rng, agent.count_hosts)
        self._counts = counts
        names = tuple(row.name for row in agent.rows.service_rows().values())
        sums = Sums()
        for duration_s in (0.002, 0.005, 0.02):
            sums.add(Outcome(status=200, duration_s=duration_s), 0)
        pairs = zip(names, names[1:] + names[:1], strict=True)
        self._calls = [(Key(*pair, "", CodeClass.SUCCESSFUL), sums) for pair in pairs]
        self._want(names)

    async def forward(self) -> None:
        """See `ReportForwarder.forward`."""
        self._unsent.add(self._calls, ())
        await super().forward()
        self._counts["reports_failed" if self._failing else "reports"] += 1


async def watch(agent: Agent, counts: Counter[str], delays: Counter[int]) -> None:
    """Hold a blocking query until cancelled; count the first value, and the delay of the others."""
    changes = agent.watch_client.watch(WATCHED_PATH, lambda got: got.body, params={"raw": ""})
    try:
        await anext(changes)
        counts["watching"] += 1
        async for change in changes:
            counts["woken"] += 1
            delays[int((CLOCK.monotonic() - float(change.value)) / DELAY_STEP_S)] += 1
    finally:
        await changes.aclose()
