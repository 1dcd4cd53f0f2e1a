"""Interfaces by which nemeses and the runner control hosts, network, disks and clocks."""

import enum
import signal
from collections.abc import Mapping, Sequence
from pathlib import Path
from random import Random
from typing import Any, Final, Protocol

import msgspec

#: Name of the machine that runs the clone of a host, and of its log.
CLONE: Final = "clone"
#: The servers of a second datacenter.
EAST: Final = ("e1", "e2", "e3")
#: The only agent of east. Its host has the instance that west calls.
EAST_AGENT: Final = "a0"


class Need(enum.Enum):
    """Capabilities that a fault may need of the machine."""

    NETWORK = "network"  #: network namespaces with a tun device per host (root)
    DISK = "disk"  #: a FUSE mount under the data directory of every server
    CLOCK = "clock"  #: a library preloaded into every server, built by cc


class Rule(msgspec.Struct, frozen=True):
    """Treatment of the packets from one host to another.

    Attributes:
        drop: Drop all packets.
        flap_s: With `drop`: drop for `flap_s`, pass for `flap_s`, and so on; 0: always drop.
        loss: Share of the packets that is lost, 0 to 1.
        delay_s, jitter_s: Each packet waits `delay_s` plus up to `jitter_s`, so they may reorder.
        duplicate: Share of the packets that arrive twice, 0 to 1.
        rate_bytes_per_s: Bandwidth; 0: unlimited.
    """

    drop: bool = False
    flap_s: float = 0.0
    loss: float = 0.0
    delay_s: float = 0.0
    jitter_s: float = 0.0
    duplicate: float = 0.0
    rate_bytes_per_s: int = 0


class PairCount(msgspec.Struct, frozen=True):
    """Packets from one host to another since the start of the run."""

    passed: int = 0
    dropped: int = 0
    delayed: int = 0
    reordered: int = 0
    duplicated: int = 0
    throttled: int = 0


class Network(Protocol):
    """The simulated network between the hosts."""

    async def set_rules(self, rules: Mapping[tuple[str, str], Rule]) -> None:
        """Replace all rules. Packets of a pair (source, target) without a rule pass unchanged."""
        ...

    async def counts(self) -> dict[tuple[str, str], PairCount]:
        """Return the packet counters by (source, target)."""
        ...


class DiskControl(Protocol):
    """The simulated disk under a server's data directory."""

    async def set_faults(
        self,
        *,
        full: bool = False,
        fsync_error: bool = False,
        write_error: bool = False,
        delay_s: float = 0.0,
        sync_delay_s: float = 0.0,
    ) -> None:
        """Replace the faults: ENOSPC on writes, EIO on fsync or write, slower fsync and write."""
        ...

    async def counts(self) -> dict[str, int]:
        """Return counts of calls and of injected faults since the mount."""
        ...

    async def freeze(self) -> None:
        """Block all calls, as at the instant of a power loss."""
        ...

    async def lose_power(self, *, seed: int, torn: bool) -> dict[str, int]:
        """Discard unsynced data, all of it or a part that the seed decides; then unblock the disk.

        Call it after SIGKILL to the process. With `torn`, the last unsynced write of a file may be
        kept in part.

        Returns:
            Number of lost {"writes": n, "bytes": n, "names": n}.
        """
        ...

    async def sync(self) -> None:
        """Make all written data and names durable, as the program `sync` does."""
        ...

    async def flip(self, name_pattern: str, rng: Random) -> dict[str, Any]:
        """Flip one bit of one durable byte; the server must not run.

        Args:
            name_pattern: Pattern of file names, such as "wal-*.seg" (fnmatch).
            rng: Chooses file, byte and bit.

        Returns:
            {"file": path in the data directory, "offset", "old", "new", "size": durable bytes}.

        Raises:
            OSError: No matching file has durable bytes.
        """
        ...


class ClockControl(Protocol):
    """The wall clock of a server's process."""

    async def set(self, *, offset_s: float = 0.0, rate: float = 1.0) -> None:
        """Move the clock by `offset_s` from the real time, then let it run `rate` times as fast."""
        ...

    async def strobe(self, *, offset_s: float, period_s: float) -> None:
        """Switch between the real time and an offset of `offset_s`, every `period_s`, until the
        next `set`.
        """
        ...


class Host(Protocol):
    """A host with one raftreg process (server or agent), or a program on the host of an agent.

    Attributes:
        name: "n1", …; agents "a1", …; programs "api@a1", ….
        address: Its IP address, at present.
        port: Its HTTP port.
        data_dir: Data directory, as the process sees it.
        log: File with the output of the process, over all its starts.
        disk, clock: None if the run has no such control.
    """

    name: str
    address: str
    port: int
    data_dir: Path
    log: Path
    disk: DiskControl | None
    clock: ClockControl | None

    @property
    def pid(self) -> int | None:
        """Id of its process; None while none runs."""
        ...

    def state(self) -> str:
        """Return the state letter of the process as in /proc/PID/stat ("R", "S", "T", …); "-" for
        none.
        """
        ...

    async def start(
        self, flags: Sequence[str] = (), variables: Mapping[str, str] | None = None
    ) -> None:
        """Start the process, unless it runs. Do not wait until it responds.

        Args:
            flags: Additional flags, for this start only.
            variables: Additional environment variables, for this start only.
        """
        ...

    def send(self, number: signal.Signals) -> None:
        """Send a signal; SIGSTOP and SIGCONT pause and resume the process."""
        ...

    async def kill(self) -> None:
        """Send SIGKILL and wait until the process has ended."""
        ...

    async def stop(self) -> int:
        """Send SIGTERM, and SIGKILL after 20 s, which is an anomaly; return the exit code."""
        ...

    async def wipe(self) -> None:
        """Empty the data directory; the process must not run. Settings, tokens and CAs stay."""
        ...


class Environment(Protocol):
    """Hosts and network of a run.

    Attributes:
        servers: The servers of the cluster, running or not.
        spares: Servers outside the cluster, not started, for membership changes.
        agents: Hosts with an agent.
        programs: Programs of the mesh on the agents' hosts (`jepsen_like.mesh.layout`).
        network: None if the hosts share the loopback interface.
        east: A second cluster on the same network, if the workload needs one.
    """

    servers: list[Host]
    spares: list[Host]
    agents: list[Host]
    programs: list[Host]
    network: Network | None
    east: Environment | None

    def host(self, name: str) -> Host:
        """Return a host by name.

        Raises:
            KeyError: No host has this name.
        """
        ...

    async def move(self, addresses: Mapping[str, str]) -> None:
        """Give stopped servers other addresses, by name. DNS stays as it is. Needs a `network`."""
        ...

    async def set_up_anew(self, host: Host) -> None:
        """Let a stopped server without data join by an invitation, as a new machine does.

        The server is not started. In a cluster that was set up by hand, this does nothing.
        """
        ...

    async def recover(self, host: Host) -> None:
        """Make a stopped server a cluster of one, by `raftreg operator recover`."""
        ...

    def publish(self, listed: Sequence[Host], *, own_names: bool = True) -> None:
        """Let the name of all servers resolve to the present addresses of those in `listed`, and
        with `own_names` the name of every server to its own. Needs a `network`.
        """
        ...

    async def clone(self, host: Host, name: str) -> Host:
        """Copy a server or agent to the machine `CLONE`; return the copy, which is not started.

        Args:
            host: The original. It is paused while its data directory is copied.
            name: Node name of the copy: the original's, with its tokens; or `CLONE`, which joins.
        """
        ...

    async def leader(self, timeout_s: float = 5.0) -> Host | None:
        """Return the server that says it leads, in the highest term; None if none does within
        `timeout_s`.
        """
        ...

    async def ask(self, host: Host, path: str, method: str = "GET", body: Any = None) -> Any:
        """Send one HTTP request of the nemesis to a host.

        Returns:
            The decoded JSON, whatever the status; {"status": …, "text": …} if it is not JSON; None
            without a response within two seconds.
        """
        ...
