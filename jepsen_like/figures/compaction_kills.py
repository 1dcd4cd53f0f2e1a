"""Figure `compaction-kills`: kill -9 while a snapshot is written or the log is truncated."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import ClassVar, Final

from jepsen_like.environment.api import Host
from jepsen_like.figures.figure import Done, Figure, Row, none_lost
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import (
    Cluster,
    MeasurementFailed,
    Workspace,
    running_cluster,
    settings_file,
    until,
)

SNAPSHOT_ENTRIES: Final = 250
TRAILING_ENTRIES: Final = 50
BALLAST: Final = 6_000  #: number of keys, so that writing a snapshot takes tenths of a second
QUICK_BALLAST: Final = 2_000
BALLAST_BYTES: Final = 400
AT_ONCE: Final = 32
SNAPSHOT_S_MAX: Final = 60.0
TRIES_MAX: Final = 20  #: for one kill at the right moment
KINDS: Final = ("while a snapshot was written", "just after it had taken its name")
_POLL_S: Final = 0.002
_WRITING_S: Final = 0.12  #: largest delay between the first sight of the file and the kill


class CompactionKills(Figure):
    """Servers are killed during compaction. Low limits make each take a snapshot every few
    seconds.
    """

    name: ClassVar[str] = "compaction-kills"
    rounds: ClassVar[int] = 200
    quick_rounds: ClassVar[int] = 4
    lasts: ClassVar[str] = "25 min"

    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds; see `Figure.measure`."""
        flags = settings_file(
            workspace,
            "snapshots-often",
            f"raft_snapshot_threshold = {SNAPSHOT_ENTRIES}\n"
            f"raft_trailing_logs = {TRAILING_ENTRIES}\n",
        )
        async with running_cluster(
            workspace, self.name, pause_s=0.01, server_flags=flags
        ) as cluster:
            await _fill(cluster, QUICK_BALLAST if workspace.quick else BALLAST)
            for number in numbers:
                done(await _round(cluster, number, KINDS[number % len(KINDS)]))
            return await cluster.writers.missing_anywhere()

    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results."""
        kills = len(record.rounds)
        kinds = [f"{len(record.values('tries', kind))} {kind}" for kind in KINDS]
        return [
            Row("kills during compaction", str(kills), "200", kills >= self.rounds),
            Row("of them", ", ".join(kinds)),
            Row("kills that came too late to count", f"{sum(record.values('tries')) - kills:.0f}"),
            Row("writes acknowledged", f"{sum(record.values('acknowledged')):,.0f}"),
            none_lost(record),
        ]

    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal."""
        return f"{done.facts['server']} killed {done.kind}: {done.facts['left']}"


async def _fill(cluster: Cluster, count: int) -> None:
    """Write many keys, so that snapshots are large."""
    numbers = iter(range(count))
    names = [host.name for host in cluster.environment.servers]

    async def send() -> None:
        for number in numbers:
            body = f"{number}".encode().ljust(BALLAST_BYTES, b"b")
            await cluster.writers.put(names[number % len(names)], f"ballast/{number}", body)

    async with asyncio.TaskGroup() as tasks:
        for _ in range(AT_ONCE):
            tasks.create_task(send())


async def _round(cluster: Cluster, number: int, kind: str) -> Round:
    """Kill a server at the right moment of a compaction, start it again, and check the writes.

    Kills at other moments are repeated, up to `TRIES_MAX`.
    """
    name = str(number)
    cluster.writers.begin(name)
    tries, left = 0, ""
    while not left:
        if tries == TRIES_MAX:
            raise MeasurementFailed(f"round {number}: {TRIES_MAX} kills, none of them {kind}")
        tries += 1
        await cluster.whole()
        host = cluster.rng.choice(cluster.environment.servers)
        left = await _kill_in_time(cluster, host, kind)
        await host.start()
    await cluster.whole()
    losses = await cluster.check_round(name)
    return Round(
        number,
        kind,
        values={"tries": tries, "acknowledged": len(cluster.writers.acknowledged[name])},
        facts={"server": host.name, "left": left},
        losses=losses,
    )


async def _kill_in_time(cluster: Cluster, host: Host, kind: str) -> str:
    """Kill the server during compaction; return the proof from its files, or "" if the kill came
    too late.
    """
    folder = host.data_dir / "raft"
    await _until(lambda: bool(_unfinished(folder)), f"{host.name} begins no snapshot")
    finished = _finished(folder)
    segments = _segments(folder)
    if kind == KINDS[0]:
        await asyncio.sleep(cluster.rng.uniform(0, _WRITING_S))
        await host.kill()
        left = _unfinished(folder)
        return f"left {left[0]}" if left else ""
    await _until(lambda: not _unfinished(folder), f"{host.name} does not finish its snapshot")
    await host.kill()
    new = sorted(_finished(folder) - finished)
    if not new:
        return ""
    uncut = "not yet cut" if _segments(folder) == segments else "cut"
    return f"left {new[-1]}, the log's files {uncut}"


async def _until(condition: Callable[[], bool], otherwise: str) -> None:
    async def holds() -> bool:
        return condition()

    await until(holds, otherwise, SNAPSHOT_S_MAX, _POLL_S)


def _unfinished(folder: Path) -> list[str]:
    return [path.name for path in folder.glob("snapshot-*.tmp")]


def _finished(folder: Path) -> set[str]:
    return {path.name for path in folder.glob("snapshot-*.snap")}


def _segments(folder: Path) -> set[str]:
    return {path.name for path in folder.glob("wal-*.seg")}
