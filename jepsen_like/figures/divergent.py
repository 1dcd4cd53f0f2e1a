"""Figure `divergent`: time until a leader rejoins that has thousands of entries of its own."""

import asyncio
import contextlib
import sys
from collections.abc import Sequence
from typing import ClassVar, Final

from jepsen_like.client import NoResponse, NotSent
from jepsen_like.environment.api import Host, Need, Rule
from jepsen_like.figures.figure import Done, Figure, Row, none_lost, within
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import (
    Cluster,
    MeasurementFailed,
    Workspace,
    running_cluster,
    settings_file,
    until,
)

ENTRIES: Final = 10_000
QUICK_ENTRIES: Final = 500
AT_ONCE: Final = 400
FILLS_MAX: Final = 6  #: a busy machine does not accept all writes at once
WRITE_TIMEOUT_S: Final = 1.0
REJOIN_S_MAX: Final = 120.0
ELECTED_S_MAX: Final = 30.0
GOAL_S: Final = 10.0
APPLIED_S_MAX: Final = 20.0
#: Time after which every open write has got its timeout response.
ABANDONED_S: Final = WRITE_TIMEOUT_S + 2.0
_POLL_S: Final = 0.01
_ROOT: Final = "divergent"
_CUT: Final = Rule(drop=True)


class Divergent(Figure):
    """A leader is cut off, accepts writes that never commit, and rejoins."""

    name: ClassVar[str] = "divergent"
    rounds: ClassVar[int] = 5
    quick_rounds: ClassVar[int] = 1
    needs: ClassVar[frozenset[Need]] = frozenset({Need.NETWORK})
    lasts: ClassVar[str] = "5 min"

    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds; see `Figure.measure`."""
        settings = f"[http]\nwrite_timeout_s = {WRITE_TIMEOUT_S}\n"
        entries = QUICK_ENTRIES if workspace.quick else ENTRIES
        async with running_cluster(
            workspace,
            self.name,
            workers=3,
            command_prefix=(sys.executable, "-m", "jepsen_like.figures.stubborn"),
            server_flags=settings_file(workspace, "impatient", settings),
        ) as cluster:
            for number in numbers:
                done(await _round(cluster, number, entries))
            return await cluster.writers.missing_anywhere()

    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results."""
        fewest = int(min(record.values("entries")))
        rejoin = record.values("rejoin_s")
        surviving = int(sum(record.values("surviving")))
        return [
            Row("times a leader was cut off", str(len(rejoin))),
            Row(
                "divergent entries each time, at least", f"{fewest:,}", "10,000", fewest >= ENTRIES
            ),
            within(
                f"until it has all of the others' entries, longest of {len(rejoin)}",
                max(rejoin),
                GOAL_S,
            ),
            Row("divergent writes seen anywhere afterwards", str(surviving), "0", surviving == 0),
            none_lost(record),
        ]

    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal."""
        return (
            f"{done.values['entries']:,.0f} divergent entries, "
            f"rejoined after {done.values['rejoin_s']:.2f} s"
        )


async def _round(cluster: Cluster, number: int, entries: int) -> Round:
    """Isolate a leader, fill its log with own entries, and measure the time until it rejoins."""
    network = cluster.environment.network
    if network is None:
        raise MeasurementFailed("there is no network that could be cut")
    await cluster.whole()
    name = str(number)
    cluster.writers.begin(name)
    old = await cluster.leader()
    others = [host for host in cluster.environment.servers if host is not old]
    pairs = [(old.name, host.name) for host in others]
    await network.set_rules({p: _CUT for pair in pairs for p in (pair, pair[::-1])})
    await _another_leads(cluster, old)
    taken, divergent = await _diverge(cluster, old, number, entries)
    await asyncio.sleep(
        ABANDONED_S
    )  # no client waits for these writes any more, so none is repeated
    healed_s = cluster.now_s()
    target = await _commit_index(cluster, others)
    await network.set_rules({})
    await _caught_up(cluster, old, target)
    rejoin_s = cluster.now_s() - healed_s
    await cluster.whole()
    losses, surviving = await _check(cluster, name, number)
    if taken:
        losses.append(f"round {name}: {taken} writes were acknowledged by a leader that was alone")
    return Round(
        number,
        values={"entries": divergent, "rejoin_s": rejoin_s, "surviving": surviving},
        facts={"leader": old.name, "acknowledged_alone": taken, "target_index": target},
        losses=tuple(losses),
    )


async def _another_leads(cluster: Cluster, old: Host) -> None:
    async def elected() -> bool:
        return await cluster.environment.leader() not in {None, old}

    await until(elected, "the others elect no leader", ELECTED_S_MAX)


async def _diverge(cluster: Cluster, old: Host, number: int, entries: int) -> tuple[int, float]:
    """Send writes to the isolated leader until it has `entries` uncommitted log entries.

    Returns:
        Number of acknowledged writes, which must be 0, and number of uncommitted entries.
    """
    sent, taken, divergent = 0, 0, 0.0
    for _ in range(FILLS_MAX):
        more = round(entries - divergent)
        taken += await _fill(cluster, old, number, range(sent, sent + more))
        sent += more
        divergent = await _uncommitted(cluster, old)
        if divergent >= entries:
            break
    return taken, divergent


async def _fill(cluster: Cluster, old: Host, number: int, keys: range) -> int:
    """Send one write for each key; return the number of acknowledged ones."""
    numbers = iter(keys)
    acknowledged = 0

    async def send() -> None:
        nonlocal acknowledged
        for one in numbers:
            key = f"/v1/kv/{_ROOT}/{number}/{one}"
            try:
                answer = await cluster.client.request(old.name, "PUT", key, body=b"divergent")
            except NotSent, NoResponse:
                continue
            acknowledged += answer.status == 200

    async with asyncio.TaskGroup() as tasks:
        for _ in range(AT_ONCE):
            tasks.create_task(send())
    return acknowledged


async def _uncommitted(cluster: Cluster, host: Host) -> float:
    metrics = await cluster.metrics(host)
    try:
        return metrics["raftreg_raft_last_log_index"] - metrics["raftreg_raft_commit_index"]
    except KeyError:
        raise MeasurementFailed(f"{host.name} gives no metrics") from None


async def _commit_index(cluster: Cluster, hosts: Sequence[Host]) -> float:
    found = [(await cluster.metrics(host)).get("raftreg_raft_commit_index", 0.0) for host in hosts]
    return max(found)


async def _caught_up(cluster: Cluster, old: Host, target: float) -> None:
    """Wait until a server has applied all entries that were committed when the partition healed.

    Its own entries have the same indexes but can't be applied, because the others have the
    majority.
    """

    async def applied() -> bool:
        return (await cluster.metrics(old)).get("raftreg_raft_applied_index", 0.0) >= target

    await until(applied, f"{old.name} is not back after the healing", REJOIN_S_MAX, _POLL_S)


async def _check(cluster: Cluster, name: str, number: int) -> tuple[list[str], int]:
    """Check that every server, by its own state, has all acknowledged writes and no
    divergent one.
    """
    cluster.writers.begin(f"{name}-after")  # later writes do not belong to the round
    losses: list[str] = []
    surviving = 0
    for host in cluster.environment.servers:
        losses += await _missing_at(cluster, name, host)
        found = await cluster.writers.read(f"{_ROOT}/{number}/", server=host.name)
        if found is None:
            raise MeasurementFailed(f"{host.name} answers no stale read")
        surviving += len(found)
    if surviving:
        losses.append(f"round {name}: {surviving} unacknowledged writes came back")
    return losses, surviving


async def _missing_at(cluster: Cluster, name: str, host: Host) -> list[str]:
    """Return the acknowledged writes that a server still lacks after `APPLIED_S_MAX`."""
    missing: list[str] = []

    async def nothing() -> bool:
        missing[:] = await cluster.writers.missing(name, server=host.name)
        return not missing

    with contextlib.suppress(MeasurementFailed):
        await until(nothing, f"{host.name} lacks acknowledged writes", APPLIED_S_MAX, 0.1)
    return missing
