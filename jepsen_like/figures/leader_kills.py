"""Figure `leader-kills`: time without an acknowledged write after kill -9 of the leader."""

import asyncio
from collections.abc import Sequence
from typing import ClassVar, Final

from jepsen_like.figures.figure import (
    Done,
    Figure,
    Row,
    median,
    none_lost,
    quantile,
    seconds,
    within,
)
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import Cluster, MeasurementFailed, Workspace, running_cluster

BACK_S_MAX: Final = 60.0
SETTLE_S: Final = 0.5  #: time after the first new write in which the longest gap is measured
CALM_S: Final = (0.3, 1.3)


class LeaderKills(Figure):
    """The leader is killed and restarted, while clients write through all servers."""

    name: ClassVar[str] = "leader-kills"
    rounds: ClassVar[int] = 100
    quick_rounds: ClassVar[int] = 2
    lasts: ClassVar[str] = "8 min"

    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds; see `Figure.measure`."""
        async with running_cluster(workspace, self.name) as cluster:
            for number in numbers:
                done(await _round(cluster, number))
            return await cluster.writers.missing_anywhere()

    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results."""
        outages = record.values("outage_s")
        return [
            Row("leaders killed", str(len(outages)), "100", len(outages) >= self.rounds),
            within("write outage, median", median(outages), 0.8),
            within("write outage, 99th percentile", quantile(outages, 0.99), 2.0),
            Row("write outage, longest", seconds(max(outages))),
            Row("writes acknowledged", f"{sum(record.values('acknowledged')):,.0f}"),
            none_lost(record),
        ]

    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal."""
        return f"outage {done.values['outage_s']:.2f} s after {done.facts['killed']} was killed"


async def _round(cluster: Cluster, number: int) -> Round:
    """Kill the leader, and measure the time without an acknowledged write."""
    await cluster.whole()
    name = str(number)
    cluster.writers.begin(name)
    await asyncio.sleep(cluster.rng.uniform(*CALM_S))
    leader = await cluster.leader()
    pid = leader.pid
    killed_s = cluster.now_s()
    await leader.kill()
    first = await cluster.writers.acknowledged_after(killed_s, BACK_S_MAX)
    if first is None:
        raise MeasurementFailed(
            f"round {number}: no write is acknowledged {BACK_S_MAX:g} s after the kill"
        )
    await asyncio.sleep(SETTLE_S)
    outage_s = cluster.writers.outage_s(killed_s, first.ended_s + SETTLE_S)
    await leader.start()
    await cluster.whole()
    losses = await cluster.check_round(name)
    return Round(
        number,
        values={"outage_s": outage_s, "acknowledged": len(cluster.writers.acknowledged[name])},
        facts={"killed": leader.name, "pid": pid, "pid_after": leader.pid},
        losses=losses,
    )
