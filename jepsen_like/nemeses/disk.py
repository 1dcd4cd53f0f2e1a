"""Faults of disks: full, failing, slow, power loss, and flipped bits.

A server stops by itself when a write or sync fails, because the content of the file is unknown
after that, and it refuses to start on damaged data. The healing follows
docs/operations/troubleshooting.md: start the server again, or give it an empty disk and let it join
again.
"""

import asyncio
import enum
import signal
from abc import abstractmethod
from collections.abc import Sequence
from pathlib import Path
from random import Random
from typing import Any, ClassVar, Final

import msgspec

from jepsen_like.environment.api import DiskControl, Environment, Host, Need
from jepsen_like.nemeses import operators
from jepsen_like.nemeses.base import VIOLATION, Evidence, Fault

#: Make a server take a snapshot every 20 entries, and keep 5 entries before it.
SMALL_SNAPSHOTS: Final = {
    "RAFTREG_RAFT_SNAPSHOT_THRESHOLD": "20",
    "RAFTREG_RAFT_TRAILING_LOGS": "5",
}
_STARTED_S_MAX: Final = 15.0
_SNAPSHOT_S_MAX: Final = 20.0
_LINE_CHARS_MAX: Final = 400
_SEED_BITS: Final = 48
_FILLER: Final = "/v1/kv/jepsen-disk-fault"
_FILLER_CHARS: Final = 200_000  #: enough to make files grow


def disk_of(host: Host) -> DiskControl:
    """Return the control of a host's disk.

    Raises:
        RuntimeError: The environment was built without disks.
    """
    if host.disk is None:
        raise RuntimeError(f"{host.name} has no simulated disk: the environment was built without")
    return host.disk


async def cut_power(hosts: Sequence[Host], rng: Random, *, torn: bool) -> dict[str, dict[str, int]]:
    """Cut the power of some hosts at the same instant; afterwards their processes have ended.

    Args:
        hosts: The hosts.
        rng: Selects the unsynced data that is kept.
        torn: The last write of a file may be kept up to any byte.

    Returns:
        Lost data by name of the host; see `DiskControl.lose_power`.
    """
    await asyncio.gather(*(disk_of(host).freeze() for host in hosts))
    for host in hosts:
        host.send(signal.SIGKILL)
    lost = {}
    for host in hosts:
        # A process with a blocked call can't end before the call has failed.
        seed = rng.getrandbits(_SEED_BITS)
        lost[host.name] = await disk_of(host).lose_power(seed=seed, torn=torn)
        await host.kill()
    return lost


class _Failing(Fault):
    """Disks of a minority of the servers fail; the proof is the number of injected errors."""

    needs = frozenset({Need.DISK})
    counters: ClassVar[tuple[str, ...]]
    faults: ClassVar[dict[str, bool]] = {}

    def __init__(self) -> None:
        self._before: dict[str, dict[str, int]] = {}
        self._said: dict[str, operators.LogTail] = {}

    async def _set(self, disk: DiskControl, rng: Random) -> dict[str, Any]:
        """Inject the fault into a disk; return its settings."""
        del rng
        await disk.set_faults(**self.faults)
        return dict(self.faults)

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        hosts = operators.running(environment.servers)
        count = min(len(hosts), rng.randint(1, operators.spared(environment)))
        done = {}
        for host in sorted(rng.sample(hosts, count), key=lambda host: host.name):
            disk = disk_of(host)
            self._before[host.name] = await disk.counts()
            self._said[host.name] = operators.LogTail(host)
            done[host.name] = await self._set(disk, rng)
        # A workload may write nothing meanwhile, and the fault would meet no call.
        await environment.ask(rng.choice(environment.servers), _FILLER, "PUT", "x" * _FILLER_CHARS)
        return done

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage; return the proof that it acted."""
        facts = {}
        for name, before in self._before.items():
            host = environment.host(name)
            after = await disk_of(host).counts()
            acted = {key: after.get(key, 0) - before.get(key, 0) for key in self.counters}
            stopped = host.pid is None
            said = self._said[name].about("server had to stop", "replica_stopped")
            facts[name] = {**acted, "stopped": stopped, "said": [_short(line) for line in said[:2]]}
        for host in environment.servers:
            if host.disk is not None:
                await host.disk.set_faults()
        self._before, self._said = {}, {}
        await operators.revive(environment)
        if facts:
            await operators.whole(environment, environment.servers)
        acted_on = [one for one in facts.values() if any(one[key] for key in self.counters)]
        return Evidence(acted=bool(acted_on), facts=facts)


class DiskFull(_Failing):
    """The disk is full: appends and new files fail with ENOSPC."""

    name = "disk-full"
    counters = ("full_errors",)
    faults: ClassVar = {"full": True}


class FsyncError(_Failing):
    """Syncs fail with EIO; the data is not durable unless it is written again."""

    name = "fsync-error"
    counters = ("fsync_errors",)
    faults: ClassVar = {"fsync_error": True}


class SlowDisk(_Failing):
    """Writes and syncs take 20 to 500 ms longer."""

    name = "slow-disk"
    counters = ("delayed_calls",)

    async def _set(self, disk: DiskControl, rng: Random) -> dict[str, Any]:
        delay_s = round(0.02 * 25 ** rng.random(), 3)
        await disk.set_faults(delay_s=delay_s)
        return {"delay_s": delay_s}


class _PowerLoss(Fault):
    """Some servers lose power at the same instant, and start again with what their disks kept."""

    needs = frozenset({Need.DISK})
    hold_s = (0.5, 3.0)
    torn: ClassVar[bool] = False

    def __init__(self) -> None:
        self._lost: dict[str, dict[str, int]] = {}
        self._pids: dict[str, int | None] = {}

    @abstractmethod
    async def _choose(self, environment: Environment, rng: Random) -> list[Host]:
        """Return the servers that lose power."""

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        hosts = operators.running(await self._choose(environment, rng))
        self._pids = {host.name: host.pid for host in hosts}
        self._lost = await cut_power(hosts, rng, torn=self.torn)
        return {"lost": self._lost}

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage; return the proof that it acted."""
        lost, pids = self._lost, self._pids
        self._lost, self._pids = {}, {}
        gone = {name: environment.host(name).pid != pid for name, pid in pids.items()}
        saids = {name: operators.LogTail(environment.host(name)) for name in pids}
        await operators.revive(environment)
        back = bool(pids) and await operators.whole(environment, environment.servers)
        cut = {
            name: [_short(line) for line in said.about("log_tail_cut")]
            for name, said in saids.items()
        }
        facts = {"lost": lost, "gone": gone, "tails_cut": cut, "whole_again": back}
        return Evidence(acted=bool(gone) and all(gone.values()) and self._proved(lost), facts=facts)

    def _proved(self, lost: dict[str, dict[str, int]]) -> bool:
        return bool(lost)


class PowerLossOne(_PowerLoss):
    """Any server loses power."""

    name = "power-loss-one"

    async def _choose(self, environment: Environment, rng: Random) -> list[Host]:
        return [rng.choice(operators.running(environment.servers) or environment.servers)]


class PowerLossLeader(_PowerLoss):
    """The leader loses power; any server if there is no leader."""

    name = "power-loss-leader"

    async def _choose(self, environment: Environment, rng: Random) -> list[Host]:
        leader = await environment.leader()
        return [leader or rng.choice(environment.servers)]


class PowerLossAll(_PowerLoss):
    """All servers lose power at the same instant."""

    name = "power-loss-all"

    async def _choose(self, environment: Environment, rng: Random) -> list[Host]:
        del rng
        return environment.servers


class TornWrite(_PowerLoss):
    """Servers lose power in the middle of a write, of which only the first bytes are on disk."""

    name = "torn-write"
    torn = True

    async def _choose(self, environment: Environment, rng: Random) -> list[Host]:
        return environment.servers if rng.random() < 0.5 else [rng.choice(environment.servers)]

    def _proved(self, lost: dict[str, dict[str, int]]) -> bool:
        return any(one["bytes"] for one in lost.values())


class Outcome(enum.Enum):
    """Reaction of a server to a flipped bit."""

    REFUSED = "refused"  #: it did not start, and reported the file and the position
    CUT = "cut"  #: it took the byte for part of a torn write, and truncated the log there
    PASSED_OVER = "passed over"  #: it used an older snapshot and the log since then
    UNUSED = "unused"  #: it runs, and has removed the file or the byte
    UNDETECTED = "undetected"  #: it runs on damaged data
    NO_ANSWER = "no answer"  #: it ended for another reason, or did not respond in time


class Flip(msgspec.Struct, frozen=True):
    """A flipped bit, and the server's reaction."""

    host: str
    file: str
    offset: int
    old: int
    new: int
    outcome: Outcome
    said: tuple[str, ...] = ()


class _FlipByte(Fault):
    """A bit of a stopped server's durable data flips; the server must refuse the file or do without
    it.

    Only one server at a time is damaged, and only while all others are healthy, so that a majority
    has all data. Afterwards the server always gets an empty disk.
    """

    needs = frozenset({Need.DISK})
    hold_s = (0.5, 2.0)
    pattern: ClassVar[str]
    flags: ClassVar[tuple[str, ...]] = ()

    def __init__(self) -> None:
        self._flip: Flip | None = None
        self._damaged: str | None = None

    async def inject(self, environment: Environment, rng: Random) -> dict[str, Any]:
        """Begin the fault; return what it affects, for the history."""
        if not await operators.whole(environment, environment.servers, _STARTED_S_MAX):
            return {"skipped": "not all servers are healthy"}
        host = rng.choice(environment.servers)
        disk = disk_of(host)  # before the server is stopped: without a disk, nothing happens
        if not await self._prepare(environment, host):
            return {"skipped": f"{host.name} has no file {self.pattern}"}
        await host.stop()
        self._damaged = host.name
        flipped = await disk.flip(self.pattern, rng)
        said = operators.LogTail(host)
        await host.start()
        self._flip = await _judge(environment, host, flipped, said)
        return {"flip": msgspec.to_builtins(self._flip)}

    async def _prepare(self, environment: Environment, host: Host) -> bool:
        """Make sure that a file to damage exists; return False if there is none."""
        del environment, host
        return True

    async def heal(self, environment: Environment) -> Evidence:
        """End the fault and repair its damage; return the proof that it acted."""
        flip, name = self._flip, self._damaged
        if name is not None:
            host = environment.host(name)
            await operators.empty(host)
            await operators.remove(environment, host)
            rejoined = await operators.rejoin(environment, host)
            self._damaged = None
        self._flip = None
        await operators.revive(environment)
        if flip is None:
            return Evidence(acted=False)
        facts = {"flip": msgspec.to_builtins(flip), "rejoined": rejoined}
        if flip.outcome is Outcome.UNDETECTED:
            facts[VIOLATION] = f"{flip.host} runs on {flip.file} with a flipped bit"
        return Evidence(acted=flip.outcome is not Outcome.NO_ANSWER, facts=facts)


class FlipLog(_FlipByte):
    """A bit in a segment of the write-ahead log flips."""

    name = "flip-log"
    pattern = "wal-*.seg"


class FlipSnapshot(_FlipByte):
    """A bit in a snapshot flips; before that the server is made to write one."""

    name = "flip-snapshot"
    pattern = "snapshot-*.snap"

    async def _prepare(self, environment: Environment, host: Host) -> bool:
        """Make the server write a snapshot, if it has none. Return False if it does not in time."""
        if _files(host, self.pattern):
            return True
        await host.stop()
        await host.start(variables=SMALL_SNAPSHOTS)

        async def written() -> bool:
            return bool(_files(host, self.pattern))

        found = await operators.until(written, _SNAPSHOT_S_MAX)
        return found and await operators.whole(environment, environment.servers, _STARTED_S_MAX)


def _files(host: Host, pattern: str) -> list[Path]:
    return sorted((host.data_dir / "raft").glob(pattern))


async def _judge(
    environment: Environment, host: Host, flipped: dict[str, Any], said: operators.LogTail
) -> Flip:
    """Wait until the server has refused the file or serves requests; return its reaction."""

    async def decided() -> bool:
        return host.pid is None or await operators.answers(environment, host)

    in_time = await operators.until(decided, _STARTED_S_MAX)
    name = Path(flipped["file"]).name
    about = [line for line in said.lines() if name in line]
    outcome = _outcome(host, flipped, about) if in_time else Outcome.NO_ANSWER
    return Flip(
        host=host.name,
        file=flipped["file"],
        offset=flipped["offset"],
        old=flipped["old"],
        new=flipped["new"],
        outcome=outcome,
        said=tuple(_short(line) for line in about[:3]),
    )


def _outcome(host: Host, flipped: dict[str, Any], about: list[str]) -> Outcome:
    """Return the server's reaction to the flipped bit, by its state and new log lines."""
    if host.pid is None:
        refused = any("corrupt at byte" in line for line in about)
        return Outcome.REFUSED if refused else Outcome.NO_ANSWER
    for word, outcome in (
        ("log_tail_cut", Outcome.CUT),
        ("snapshot_passed_over", Outcome.PASSED_OVER),
    ):
        if any(word in line for line in about):
            return outcome
    return Outcome.UNDETECTED if _still_there(host, flipped) else Outcome.UNUSED


def _still_there(host: Host, flipped: dict[str, Any]) -> bool:
    """Return whether the damaged byte is in a file that the server would still read."""
    path = host.data_dir / str(flipped["file"])
    newest = _files(host, "snapshot-*.snap")
    if path in newest[:-1]:
        return False  # not read: the newest snapshot is intact, else the server had reported it
    try:
        with path.open("rb") as file:
            file.seek(flipped["offset"])
            return file.read(1) == bytes([int(flipped["new"])])
    except FileNotFoundError:
        return False


def _short(line: str) -> str:
    return line[:_LINE_CHARS_MAX]


FAULTS: tuple[type[Fault], ...] = (
    DiskFull,
    FsyncError,
    SlowDisk,
    PowerLossOne,
    PowerLossLeader,
    PowerLossAll,
    TornWrite,
    FlipLog,
    FlipSnapshot,
)
