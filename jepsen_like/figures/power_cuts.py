"""Figure `power-cuts`: servers lose power under load, one, two or all at once."""

import asyncio
from collections.abc import Sequence
from typing import ClassVar, Final

from jepsen_like.environment.api import Host, Need
from jepsen_like.figures.figure import Done, Figure, Row, none_lost
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import Cluster, Workspace, running_cluster
from jepsen_like.nemeses.disk import cut_power, disk_of

LOAD_S: Final = (0.4, 2.0)
DARK_S: Final = (0.0, 1.0)
DELAY_S: Final = 0.01
KINDS: Final = ("all servers", "one server", "the leader", "two of three")


class PowerCuts(Figure):
    """Servers lose power under load. Their disks lose some or all of the unsynced data."""

    name: ClassVar[str] = "power-cuts"
    rounds: ClassVar[int] = 200
    quick_rounds: ClassVar[int] = 4
    needs: ClassVar[frozenset[Need]] = frozenset({Need.NETWORK, Need.DISK})
    lasts: ClassVar[str] = "25 min"

    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds; see `Figure.measure`."""
        async with running_cluster(
            workspace, self.name, disk=True, workers=12, pause_s=0.02, body_bytes=600
        ) as cluster:
            for number in numbers:
                done(await _round(cluster, number, KINDS[number % len(KINDS)]))
            return await cluster.writers.missing_anywhere()

    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results."""
        cuts = len(record.rounds)
        kinds = [f"{len(record.values('servers', kind))} of {kind}" for kind in KINDS]
        lost = {
            what: sum(one.facts.get("lost", {}).get(what, 0) for one in record.rounds)
            for what in ("writes", "bytes", "names")
        }
        return [
            Row("power cuts", str(cuts), "200", cuts >= self.rounds),
            Row("of them", ", ".join(kinds)),
            Row("servers that lost their power", f"{sum(record.values('servers')):,.0f}"),
            Row(
                "what the disks forgot, not having been synced",
                f"{lost['writes']:,} writes ({lost['bytes']:,} bytes), {lost['names']:,} names",
            ),
            Row("writes acknowledged", f"{sum(record.values('acknowledged')):,.0f}"),
            none_lost(record),
        ]

    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal."""
        lost = done.facts["lost"]
        return (
            f"{done.kind}: the disks forgot {lost['writes']} writes, "
            f"{done.values['acknowledged']:.0f} acknowledged ones are there"
        )


async def _round(cluster: Cluster, number: int, kind: str) -> Round:
    """Cut the power of some servers under load, start them again, and check the writes."""
    await cluster.whole()
    name = str(number)
    cluster.writers.begin(name)
    # With slow disks there is unsynced data at any moment.
    await _set_delay(cluster, DELAY_S)
    await asyncio.sleep(cluster.rng.uniform(*LOAD_S))
    hosts = await _chosen(cluster, kind)
    torn = bool(cluster.rng.getrandbits(1))
    losses_of = await cut_power(hosts, cluster.rng, torn=torn)
    lost = {
        what: sum(one.get(what, 0) for one in losses_of.values())
        for what in ("writes", "bytes", "names")
    }
    await asyncio.sleep(cluster.rng.uniform(*DARK_S))
    await _set_delay(cluster, 0.0)
    for host in hosts:
        await host.start()
    await cluster.whole()
    losses = await cluster.check_round(name)
    return Round(
        number,
        kind,
        values={"servers": len(hosts), "acknowledged": len(cluster.writers.acknowledged[name])},
        facts={"servers": [host.name for host in hosts], "torn": torn, "lost": lost},
        losses=losses,
    )


async def _chosen(cluster: Cluster, kind: str) -> list[Host]:
    """Return the servers that lose power in this kind of round: a random one by default."""
    servers = cluster.environment.servers
    match kind:
        case "all servers":
            return list(servers)
        case "the leader":
            return [await cluster.leader()]
        case "two of three":
            return cluster.rng.sample(servers, 2)
        case _:
            return [cluster.rng.choice(servers)]


async def _set_delay(cluster: Cluster, delay_s: float) -> None:
    disks = [disk_of(host) for host in cluster.environment.servers]
    await asyncio.gather(*(disk.set_faults(delay_s=delay_s) for disk in disks))
