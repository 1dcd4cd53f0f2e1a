"""Figure `heal`: time until every server accepts writes again after a partition has healed."""

import asyncio
from collections.abc import Mapping, Sequence
from itertools import permutations
from typing import ClassVar, Final

from jepsen_like.environment.api import Host, Need, Rule
from jepsen_like.figures.figure import Done, Figure, Row, median, none_lost, within
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import Cluster, MeasurementFailed, Workspace, running_cluster

HOLD_S: Final = (3.0, 12.0)
BACK_S_MAX: Final = 60.0
GOAL_S: Final = 3.0
PROBE_S_MAX: Final = 0.5  #: time limit of a probe, before the next one
_PAUSE_S: Final = 0.005
_CUT: Final = Rule(drop=True)


class Heal(Figure):
    """The network is partitioned for 3 to 12 s, then healed."""

    name: ClassVar[str] = "heal"
    rounds: ClassVar[int] = 30
    quick_rounds: ClassVar[int] = 3
    needs: ClassVar[frozenset[Need]] = frozenset({Need.NETWORK})
    lasts: ClassVar[str] = "7 min"

    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds; see `Figure.measure`."""
        async with running_cluster(workspace, self.name, workers=6) as cluster:
            for number in numbers:
                done(await _round(cluster, number, KINDS[number % len(KINDS)]))
            return await cluster.writers.missing_anywhere()

    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results."""
        every = record.values("back_s")
        rows = [Row("partitions healed", str(len(every)), "30", len(every) >= self.rounds)]
        for kind in KINDS:
            if some := record.values("back_s", kind):
                rows.append(
                    within(
                        f"writes back through every server, {kind}, median", median(some), GOAL_S
                    )
                )
                rows.append(within(f"the same, longest of {len(some)}", max(some), GOAL_S))
        dropped = sum(one.facts.get("dropped", 0) for one in record.rounds)
        return [*rows, Row("packets dropped", f"{dropped:,}"), none_lost(record)]

    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal."""
        return (
            f"{done.kind} for {done.values['held_s']:.1f} s: "
            f"back after {done.values['back_s']:.2f} s"
        )


KINDS: Final = ("every server alone", "leader alone", "a follower alone")


async def _round(cluster: Cluster, number: int, kind: str) -> Round:
    """Partition the servers, heal them, and measure the time until all accept writes."""
    network = cluster.environment.network
    if network is None:
        raise MeasurementFailed("there is no network that could be cut")
    await cluster.whole()
    name = str(number)
    cluster.writers.begin(name)
    rules = _rules(cluster, kind, await cluster.leader())
    before = await _dropped(cluster, rules)
    await network.set_rules(rules)
    held_s = cluster.rng.uniform(*HOLD_S)
    await asyncio.sleep(held_s)
    dropped = await _dropped(cluster, rules) - before
    healed_s = cluster.now_s()
    await network.set_rules({})
    back = await asyncio.gather(
        *(_back(cluster, host, healed_s) for host in cluster.environment.servers)
    )
    if not dropped:
        raise MeasurementFailed(f"round {number}: the partition dropped no packet: it did not act")
    losses = await cluster.check_round(name)
    return Round(
        number,
        kind,
        values={"back_s": max(back), "held_s": held_s, "first_back_s": min(back)},
        facts={
            "dropped": dropped,
            "back_s": {
                h.name: round(s, 3) for h, s in zip(cluster.environment.servers, back, strict=True)
            },
        },
        losses=losses,
    )


def _rules(cluster: Cluster, kind: str, leader: Host) -> Mapping[tuple[str, str], Rule]:
    """Return the rules that isolate the servers of this kind of round from all others."""
    names = [host.name for host in cluster.environment.servers]
    follower = cluster.rng.choice([name for name in names if name != leader.name])
    alone = {
        "every server alone": set(names),
        "leader alone": {leader.name},
        "a follower alone": {follower},
    }[kind]
    return {pair: _CUT for pair in permutations(names, 2) if alone & set(pair)}


async def _dropped(cluster: Cluster, rules: Mapping[tuple[str, str], Rule]) -> int:
    network = cluster.environment.network
    assert network is not None
    counts = await network.counts()
    return sum(counts[pair].dropped for pair in rules if pair in counts)


async def _back(cluster: Cluster, host: Host, healed_s: float) -> float:
    """Return the seconds from the healing to the first acknowledgement of a later write by this
    server.
    """
    attempt = 0
    try:
        async with asyncio.timeout(BACK_S_MAX):
            while True:
                attempt += 1
                key = f"probe/{host.name}/{attempt}"
                if await cluster.writers.put(host.name, key, b"probe", PROBE_S_MAX):
                    return cluster.now_s() - healed_s
                await asyncio.sleep(_PAUSE_S)
    except TimeoutError:
        raise MeasurementFailed(
            f"no write through {host.name} {BACK_S_MAX:g} s after the healing"
        ) from None
