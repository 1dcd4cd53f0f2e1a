"""The facts that `raftreg status` collects about servers, hosts and checks. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

import msgspec

from raftreg.client.history.records import HistoryStatus
from raftreg.quota import StoreUsage
from raftreg.wording import duration_text
from raftreg_cli.hidden_rows import OLD_S
from raftreg_cli.status.host import HostProblem

if TYPE_CHECKING:
    from raftreg.schema.datacenters import DatacenterJson

#: Time without contact after which a server counts as silent; heartbeats come every 0.1 s.
SILENT_S: Final = 2.0


class ExpiryHold(msgspec.Struct, frozen=True, kw_only=True):
    """A hold of the leader on the expiry of silent hosts.

    Attributes:
        left_s: Seconds until the next silent host leaves discovery, if nothing changes.
    """

    reason: str
    hosts: int
    silent: int
    left_s: float

    def __str__(self) -> str:
        when = f"in {duration_text(self.left_s)}" if self.left_s else "now, a few at a time"
        return (
            f"{self.silent} of {self.hosts} hosts are silent, and stay in discovery because "
            f"{self.reason}. If nothing changes, they begin to leave it {when}."
        )


class Backup(msgspec.Struct, frozen=True, kw_only=True):
    """Scheduled backups of a server.

    Attributes:
        age_s: Age of its newest backup; None before the first one.
        problem: Cause and remedy while they fail or are overdue; "" otherwise.
    """

    age_s: float | None = None
    problem: str = ""


class Member(msgspec.Struct, frozen=True, kw_only=True):
    """A server of the cluster.

    Attributes:
        contact_s: Seconds since the leader last heard from it; None: unknown.
        disk_free: Free share of its disk, 0 to 1; None: unknown.
        store: Size and quota of its store; None: unknown.
        backup: Its scheduled backups; None: they are off, or unknown.
        history_problem: Lasting failure of its history; "" for none.
        copies_at: Addresses of further live processes with its id.
        replacement_at: Address of a server with its name and without its data; "" for none.
        overload: Its last sign of lasting overload; "" for none.
        sync_s, round_trip_s: Time of its log syncs, and from the leader and back; 0: unknown.
        reached_through: Server that connects it with the leader; "" if the direct path works.
        holds_level: Feature level at which it holds the cluster; None: it does not.
        hold: Its hold on expiries; only the leader has one.
    """

    id: str
    name: str
    address: str
    leader: bool = False
    voter: bool = True
    alive: bool = True
    contact_s: float | None = None
    disk_free: float | None = None
    store: StoreUsage | None = None
    backup: Backup | None = None
    history_problem: str = ""
    copies_at: tuple[str, ...] = ()
    replacement_at: str = ""
    overload: str = ""
    sync_s: float = 0.0
    round_trip_s: float = 0.0
    reached_through: str = ""
    holds_level: int | None = None
    hold: ExpiryHold | None = None


class FailingCheck(msgspec.Struct, frozen=True, kw_only=True):
    """A check that is not passing; `instance` and `service` are "" for a check of a host."""

    status: str
    host: str
    instance: str
    name: str
    output: str
    service: str = ""

    def __str__(self) -> str:
        where = f"{self.instance} on {self.host}" if self.instance else f"host {self.host}"
        reason = f": {self.output}" if self.output else ""
        return f"{where} is {self.status} ({self.name}){reason}"


class Observation(msgspec.Struct, frozen=True, kw_only=True):
    """State of the registry, as one of its servers or agents reports it.

    Attributes:
        asked: Name of the host that answered.
        is_server: That host is a server, not an agent.
        version: Version of raftreg on that host; "" if unknown.
        servers: Servers of the cluster; empty when no server could be reached.
        leader_address: Raft address of the leader, which needs no permission; "" for none.
        own_problems: Problems that `asked` reports about its host.
        failure_code: Exit code of the error by which all that needs a permission is unknown; 0 for
            none.
        lacks_lists: A request for the hosts, services or checks has failed.
        hosts: Number of hosts in the catalog.
        silent_hosts: Hosts whose agents do not renew their leases.
        loopback_hosts: Hosts that announce a loopback address.
        services: Number of services.
        checks: Checks that are critical or warning, the worst first.
        maintenance: Instances and hosts in maintenance mode.
        registrars: Age of the last comparison for the node of each Kubernetes registrar, in
            seconds; None: unknown.
        age_s: Age of the data on hosts and services, in seconds; see `Response.age_s`.
        disk_free: Free share of the disk of `asked`, 0 to 1; None: unknown.
        clock_ahead_s: Seconds by which the clock of `asked` is ahead of another clock; None:
            unknown.
        clock_of: The other clock: "the servers'" or "this host's".
        history: History of a server; None: unknown.
        history_text: Its description, with local times.
        datacenters: The other datacenters; empty if they are unknown.
    """

    asked: str
    is_server: bool
    version: str = ""
    servers: tuple[Member, ...] = ()
    leader_address: str = ""
    own_problems: tuple[HostProblem, ...] = ()
    failure_code: int = 0
    lacks_lists: bool = False
    hosts: int = 0
    silent_hosts: tuple[str, ...] = ()
    loopback_hosts: tuple[str, ...] = ()
    services: int = 0
    checks: tuple[FailingCheck, ...] = ()
    maintenance: tuple[str, ...] = ()
    registrars: dict[str, float | None] = {}
    age_s: float = 0.0
    disk_free: float | None = None
    clock_ahead_s: float | None = None
    clock_of: str = "the servers'"
    history: HistoryStatus | None = None
    history_text: str = ""
    datacenters: tuple[DatacenterJson, ...] = ()

    @property
    def leader(self) -> str | None:
        """Name of the leader, or its address if the servers are unknown; None without one."""
        if not self.servers:
            return self.leader_address or None
        return next((server.name for server in self.servers if server.leader), None)

    @property
    def is_current(self) -> bool:
        """True if the data on hosts and services follow the leader."""
        is_frozen = self.age_s > OLD_S or self.reports("view_frozen", "view_empty")
        return self.leader is not None and not is_frozen and not self.lacks_lists

    def reports(self, *codes: str) -> bool:
        """Return whether the host reports a problem with one of these codes."""
        return any(problem.code in codes for problem in self.own_problems)


def fullest_store(servers: Iterable[Member]) -> StoreUsage | None:
    """Return the store that is nearest to its quota; None if no server reports its store."""
    stores = (server.store for server in servers if server.store is not None)
    return max(stores, key=lambda store: store.share, default=None)


def newest_backup(servers: Iterable[Member]) -> tuple[float, str] | None:
    """Return the age of the newest backup and the name of its server; None if none is known."""
    ages = ((each.backup.age_s, each.name) for each in servers if each.backup is not None)
    return min(((age_s, name) for age_s, name in ages if age_s is not None), default=None)


def state(server: Member) -> str:
    """Describe the state and role of a server."""
    if not server.alive and server.replacement_at:
        return "started without its data"
    if not server.alive:
        known = server.contact_s is not None
        return f"silent for {duration_text(server.contact_s or 0)}" if known else "silent"
    if server.leader:
        return "alive, leader"
    return "alive" if server.voter else "alive, catching up (no vote yet)"
