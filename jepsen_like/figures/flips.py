"""Figure `flips`: one byte of a stopped server's log or snapshot is changed, then the server
starts.

Every flip must be refused at the start, repaired from the remaining data, or proved to change
nothing: state, log, term and vote are identical to those of an unchanged copy. Only a batch that
was being synced at the kill may go, since it was never acknowledged. The server's own code opens
all changed directories in this process (`opening.py`). One in twenty is also opened by a real
`raftreg server`, with the same result.
"""

import asyncio
import contextlib
import shutil
import signal
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import ClassVar, Final

import msgspec

from jepsen_like.client import NoResponse, NotSent
from jepsen_like.environment import loopback
from jepsen_like.environment.hosts import ProcessHost
from jepsen_like.figures.figure import Done, Figure, Row, none_lost
from jepsen_like.figures.opening import Opened, found_when_read, opened, synced_bytes
from jepsen_like.figures.record import Record, Round
from jepsen_like.figures.workspace import (
    Cluster,
    MeasurementFailed,
    Workspace,
    running_cluster,
    settings_file,
    until,
)
from jepsen_like.http import Endpoint, HttpClient
from raftreg_cli.supervise import die_with_parent

WRITES: Final = 2_500
SNAPSHOT_ENTRIES: Final = 300
TRAILING_ENTRIES: Final = 60
#: Enough for the log to reach back to the older snapshot, so that it can replace the newest one.
LONG_TRAILING_ENTRIES: Final = 450
WRITTEN_S_MAX: Final = 180.0
REAL_EVERY: Final = 20
START_S_MAX: Final = 30.0
EDGE_BYTES: Final = 80
EDGE_SHARE: Final = 0.1
KINDS: Final = ("log", "snapshot")
_PATTERNS: Final = {"log": "wal-*.seg", "snapshot": "snapshot-*.snap"}
_SAID_SHARE: Final = 50


class Original(msgspec.Struct, frozen=True):
    """Data directory that a server left, and the result of its unchanged start.

    Attributes:
        how: Way in which its server ended.
        folder: Its `raft` directory; only copies of it are changed.
        whole: Result of starting an unchanged copy.
    """

    how: str
    folder: Path
    whole: Opened


class Flip(msgspec.Struct, frozen=True):
    """A changed byte."""

    file: str
    offset: int
    old: int
    new: int


class Flips(Figure):
    """Single bytes are changed in directories of servers that were killed under load or stopped."""

    name: ClassVar[str] = "flips"
    rounds: ClassVar[int] = 1_000
    quick_rounds: ClassVar[int] = 60
    lasts: ClassVar[str] = "4 min"

    async def measure(self, workspace: Workspace, numbers: Sequence[int], done: Done) -> list[str]:
        """Execute rounds; see `Figure.measure`."""
        originals = await _originals(workspace)
        rng = Random(workspace.seed)
        with loopback.claimed() as net:
            for number in numbers:
                original = originals[number // 2 % len(originals)]
                one = await _round(workspace, number, original, rng, net)
                done(one)
        return []

    def rows(self, record: Record) -> list[Row]:
        """Return the table of the results."""
        count = len(record.rounds)
        rows = [Row("bytes flipped", f"{count:,}", "1,000", count >= self.rounds)]
        for kind in KINDS:
            outcomes = Counter(
                str(one.facts["outcome"]) for one in record.rounds if one.kind == kind
            )
            told = ", ".join(f"{n:,} {outcome}" for outcome, n in outcomes.most_common())
            rows.append(Row(f"in a {kind}", told or "none"))
        real = sum(one.values.get("real", 0) for one in record.rounds)
        return [
            *rows,
            Row("of them started as a real process too, with the same outcome", f"{real:,.0f}"),
            none_lost(record, "flips neither detected nor proved harmless"),
        ]

    def line(self, done: Round) -> str:
        """Return a short description of a round for the terminal."""
        if done.number % _SAID_SHARE:
            return ""
        facts = done.facts
        return f"{facts['file']} at byte {facts['offset']}: {facts['outcome']}"


async def _originals(workspace: Workspace) -> list[Original]:
    """Run a cluster, write, and end its servers in several ways under load; return their
    directories.
    """
    often = f"raft_snapshot_threshold = {SNAPSHOT_ENTRIES}\nraft_trailing_logs = "
    flags = settings_file(workspace, "short", f"{often}{TRAILING_ENTRIES}\n")
    longer = settings_file(workspace, "long", f"{often}{LONG_TRAILING_ENTRIES}\n")
    folders: dict[str, Path] = {}
    async with running_cluster(
        workspace, "flips", workers=4, pause_s=0.002, server_flags=flags
    ) as cluster:
        n1, n2, n3 = cluster.environment.servers
        await n2.stop()
        await n2.start(longer)
        await cluster.whole()
        await _written(cluster, WRITES)
        for how, host in (("killed under load", n1), ("stopped in order", n2)):
            await (host.kill() if host is n1 else host.stop())
            folders[how] = _copy(host.data_dir / "raft", workspace.scratch / host.name)
        await n3.kill()
        folders["killed, alone"] = _copy(n3.data_dir / "raft", workspace.scratch / n3.name)
    return [await _original(how, folder, workspace) for how, folder in folders.items()]


async def _written(cluster: Cluster, count: int) -> None:
    async def written() -> bool:
        return cluster.writers.total >= count

    await until(written, f"{count} writes are not acknowledged", WRITTEN_S_MAX)


async def _original(how: str, folder: Path, workspace: Workspace) -> Original:
    """Open an unchanged data directory twice, and return the result for comparisons."""
    whole = await opened(_copy(folder, workspace.scratch / "copy"))
    again = await opened(workspace.scratch / "copy", whole.applied)
    if whole.fault or not whole.same_as(again):
        raise MeasurementFailed(
            f"an unchanged directory ({how}) does not open twice alike: {whole.fault}"
        )
    sizes = {kind: len(_files(folder, kind)) for kind in KINDS}
    if not all(sizes.values()):
        raise MeasurementFailed(f"the directory of a server {how} holds {sizes}")
    workspace.say(f"a server {how} left entries up to {whole.last}, {sizes['snapshot']} snapshots")
    return Original(how, folder, whole)


def _files(folder: Path, kind: str) -> list[Path]:
    return sorted(folder.glob(_PATTERNS[kind]))


def _copy(source: Path, target: Path) -> Path:
    shutil.rmtree(target, ignore_errors=True)
    return Path(shutil.copytree(source, target))


async def _round(
    workspace: Workspace, number: int, original: Original, rng: Random, net: str
) -> Round:
    """Change a byte in a copy of a data directory, and open it.

    In some rounds a real server is started with it, too.
    """
    kind = KINDS[number % len(KINDS)]
    folder = _copy(original.folder, workspace.scratch / "copy")
    flip = _flip(folder, kind, rng)
    start = await opened(folder, original.whole.applied)
    outcome, losses = _judge(folder, kind, flip, start, original)
    real = number % (2 * REAL_EVERY) in {0, 1} and not losses  # as many logs as snapshots
    if real:
        losses = await _real(workspace, original, flip, start, net)
    return Round(
        number,
        kind,
        values={"real": float(real)},
        facts={**msgspec.structs.asdict(flip), "server": original.how, "outcome": outcome},
        losses=tuple(f"{flip.file} of a server {original.how}, {flip}: {x}" for x in losses),
    )


def _flip(folder: Path, kind: str, rng: Random) -> Flip:
    """Change a byte anywhere in a file; more often near its start or end, where header and footer
    are.
    """
    path = rng.choice(_files(folder, kind))
    data = bytearray(path.read_bytes())
    # The zeros after the records of a log would get most of the flips, and prove the same.
    size = min(len(data), len(data.rstrip(b"\0")) + EDGE_BYTES // 2)
    edge = min(EDGE_BYTES, size)
    where = rng.random()
    if where < EDGE_SHARE:
        offset = rng.randrange(edge)
    elif where < 2 * EDGE_SHARE:
        offset = size - 1 - rng.randrange(edge)
    else:
        offset = rng.randrange(size)
    old = data[offset]
    data[offset] = old ^ rng.randrange(1, 256)
    path.write_bytes(data)
    return Flip(path.name, offset, old, data[offset])


def _judge(
    folder: Path, kind: str, flip: Flip, start: Opened, original: Original
) -> tuple[str, list[str]]:
    """Return the outcome of a flip, and the violations found."""
    if start.fault:
        named = start.file == flip.file
        return "refused at the start", [] if named else [f"the refusal blames {start.fault}"]
    said = [event for event, file in start.said if file in {flip.file, ""}]
    if not start.same_as(original.whole):
        is_cut = "log_tail_cut" in said and start.state == original.whole.state
        if is_cut and flip.offset >= synced_bytes(original.folder, flip.file):
            return "cut off with a batch whose sync had not ended", []
        return "served", [f"it started, and differs: {start}"]
    if "snapshot_passed_over" in said:
        return "repaired from the older snapshot and the log", []
    if "log_tail_cut" in said:
        return "cut off with a tail that held nothing, nothing differs", []
    if kind == "snapshot" and found_when_read(folder, flip.file):
        return "not read at the start, found when read, nothing differs", []
    return "not noticed", ["nothing noticed it"]


async def _real(
    workspace: Workspace, original: Original, flip: Flip, start: Opened, net: str
) -> list[str]:
    """Start a real process with the same flip; return the differences from `start`."""
    data = workspace.scratch / "real"
    shutil.rmtree(data, ignore_errors=True)
    path = _copy(original.folder, data / "raft") / flip.file
    changed = bytearray(path.read_bytes())
    changed[flip.offset] = flip.new
    path.write_bytes(changed)
    log = workspace.scratch / "real.log"
    log.write_bytes(b"")
    host = _server(f"{net}.1", data, log)
    await host.start()
    try:
        answered = await _answers(host)
        refused = host.pid is None
        code = await host.stop() if refused else 0
    finally:
        await host.kill()
    text = log.read_text("utf-8", "replace")
    if start.fault:
        right = refused and code == 1 and flip.file in text
        return [] if right else [f"a real process does not refuse it (exit {code}): {text[-300:]}"]
    return [] if answered else [f"a real process does not serve it: {text[-300:]}"]


def _server(address: str, data: Path, log: Path) -> ProcessHost:
    """Return a server that is not started yet, and ends with this process."""
    command = [
        *(sys.executable, "-m", "raftreg_cli.main", "server", "--node", "figures"),
        *("--data-dir", str(data), "--bind", address, "--client", address),
    ]
    guarded = die_with_parent.command(command, signal.SIGKILL)
    return ProcessHost("figures", address, lambda _: guarded, data_dir=data, log=log)


async def _answers(host: ProcessHost) -> bool:
    """Wait until a host answers a stale read (True) or has ended (False)."""
    async with HttpClient({host.name: Endpoint(host.address)}) as client:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_S_MAX):
                while host.pid is not None:
                    with contextlib.suppress(NotSent, NoResponse):
                        answer = await client.request(
                            host.name, "GET", "/v1/kv/figures?keys&stale", timeout_s=2.0
                        )
                        if answer.status == 200:
                            return True
                    await asyncio.sleep(0.02)
    return False
