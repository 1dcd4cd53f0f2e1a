"""What applications on a simulated host cause: reports of sidecars, and a blocking query."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random
from typing import Final

import msgspec

from bench.fleet.agent import Agent
from bench.fleet.network import CLOCK
from bench.fleet.orders import DELAY_STEP_S
from raftreg.clock import new_id
from raftreg.errors import RaftregError
from raftreg.mesh.stats.report import MeshReport, ReportBuffer
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums
from raftreg.mesh.types import Outcome
from raftreg_agent.mesh import reports

#: The key that all hosts watch. Its value is the monotonic time at which it was written.
WATCHED_PATH: Final = "/v1/kv/fleet/watched"


def report_of(agent: Agent, rng: Random) -> MeshReport:
    """Return the report of a host on which each instance calls one other service."""
    names = [row.name for row in agent.rows.service_rows().values()]
    sums = Sums()
    for duration_s in (0.002, 0.005, 0.02):
        sums.add(Outcome(status=200, duration_s=duration_s), 0)
    pairs = zip(names, names[1:] + names[:1], strict=True)
    buffer = ReportBuffer(new_id(rng), 0.0)
    buffer.add([(Key(*pair, "", CodeClass.SUCCESSFUL), sums) for pair in pairs], ())
    return buffer.report(reports.FORWARD_S, names)


async def send_reports(
    agent: Agent, report: MeshReport, until_s: float, counts: Counter[str]
) -> None:
    """Send a report at the pace of `ReportForwarder` until a time, and count the results."""
    await asyncio.sleep(reports.FORWARD_S * agent.client.rng.random())
    while CLOCK.monotonic() < until_s:
        traffic = msgspec.structs.replace(report.traffic, sequence=report.traffic.sequence + 1)
        report = msgspec.structs.replace(report, traffic=traffic)
        try:
            await agent.client.request(
                "PUT", reports.PATH, data=report.encode(), deadline_s=reports.DEADLINE_S
            )
            counts["reports"] += 1
        except RaftregError:
            counts["reports_failed"] += 1
        await asyncio.sleep(reports.FORWARD_S)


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
