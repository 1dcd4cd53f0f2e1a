"""Output of `raftreg status`: the problems, then one line for each part. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any, Final

import msgspec

from raftreg.config.addresses import is_loopback
from raftreg.core import levels
from raftreg.errors import NoLeader
from raftreg.quota import WARNING_SHARE, StoreUsage
from raftreg_cli.durations import age_text, duration_text
from raftreg_cli.hidden_rows import OLD_S
from raftreg_cli.output import counted
from raftreg_cli.status.host import NO_LEADER, HostProblem

#: Time without contact after which a server counts as silent; heartbeats come every 0.1 s.
SILENT_S: Final = 2.0
#: A sync or a round trip is slow from this time on.
SLOW_S: Final = 0.4
CLOCK_OFF_S: Final = 5.0
DISK_FREE_MIN: Final = 0.1
#: A Kubernetes registrar compares every 10 s, and another replica takes over within 30 s.
COMPARED_S_MAX: Final = 60.0
PROBLEMS_MAX: Final = 15
#: More silent hosts share one line.
HOSTS_NAMED_MAX: Final = 5
#: More failing instances of a service share one line.
INSTANCES_NAMED_MAX: Final = 2
EMPTY_SERVER: Final = "was started again without its data, and can't vote."
EMPTY_SERVER_REMEDY: Final = "Start it on its old data directory."
RECOVERY_REMEDY: Final = (
    "A missing server may only be unreachable, so check the network first. "
    "Only if a majority is lost for good, stop a surviving server and run `sudo raftreg operator "
    "recover` there. Without a survivor, use `sudo raftreg init --restore FILE` or `raftreg server "
    "--restore FILE`. See docs/operations/recovery.md."
)
COPY_REMEDY: Final = (
    "Stop the copy. To make it a server of its own, move its `raft` directory away and give it "
    "another name."
)
HOLD_REMEDY: Final = "Check the network between hosts and servers, and the load of the servers."
OVERLOAD_REMEDY: Final = "Give it more CPU, or find the clients that keep it busy."
LEVEL_REMEDY: Final = (
    "Once you will not go back to the older version, remove feature_level_max there, and reload "
    "(restart, if it is a variable)."
)
_LABEL_CHARS: Final = 10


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


def exit_code(seen: Observation) -> int:
    """Return 0 without problems, 1 with problems, 6 without a leader, or `failure_code`."""
    if seen.failure_code:
        return seen.failure_code
    if seen.leader is None:
        return NoLeader.exit_code
    return int(bool(problems(seen)))


def problems(seen: Observation) -> list[str]:
    """Return a sentence for each problem, the worst first."""
    # The problems of the cluster name each missing server.
    told = {"servers_missing"} if seen.servers and seen.leader is None else set()
    own = [
        f"{each} {RECOVERY_REMEDY}" if each.code == "servers_missing" else str(each)
        for each in seen.own_problems
        if not each.warning and each.code not in told
    ]
    if seen.failure_code:
        return own
    return [
        *_cluster_problems(seen),
        *own,
        *_age_problems(seen),
        *_store_problems(seen),
        *_silent_hosts(seen),
        *_registrar_problems(seen),
        *_host_problems(seen),
        *_address_problems(seen),
        *_check_lines(seen, "critical"),
    ]


def _check_lines(seen: Observation, status: str) -> Iterator[str]:
    """Yield the checks with a status; one line for a service with many such instances."""
    by_service: dict[str, list[FailingCheck]] = {}
    for check in seen.checks:
        if check.status == status:
            by_service.setdefault(check.service, []).append(check)
    for service, checks in by_service.items():
        count = len({(check.host, check.instance) for check in checks})
        if service and count > INSTANCES_NAMED_MAX:
            yield (
                f"{count} instances of {service} are {status} (`raftreg services show {service}`). "
                f"For example, {checks[0]}"
            )
        else:
            yield from map(str, checks)


def _cluster_problems(seen: Observation) -> Iterator[str]:
    """Yield the problems of servers and leader.

    If the cluster is unknown, only the reason for that.
    """
    if seen.is_server and seen.reports("no_leader"):
        return  # it is a copy, or was removed: the others don't talk to it
    if not seen.servers:
        yield from _without_servers(seen)
        return
    if seen.is_server and seen.asked not in {server.name for server in seen.servers}:
        yield (
            f"{seen.asked} is not a member of the cluster: it was removed, or has not joined yet. "
            "Ask another server with --http-addr."
        )
        return
    voters = [server for server in seen.servers if server.voter]
    alive = sum(server.alive for server in voters)
    needed = len(voters) // 2 + 1
    if seen.leader is None and alive >= needed:
        yield (
            f"{seen.asked} knows no leader, although enough servers are alive: an election is in "
            "progress, or this server was removed from the cluster."
        )
    elif seen.leader is None:
        yield (
            f"There is no leader: changes are refused. {alive} of {len(voters)} servers "
            f"{'is' if alive == 1 else 'are'} alive, {needed} are needed. {RECOVERY_REMEDY}"
        )
    for server in seen.servers:
        yield from _server_problems(seen, server, is_critical=server.voter and alive == needed)


def _without_servers(seen: Observation) -> Iterator[str]:
    """Yield why the servers are unknown, unless the host tells it itself."""
    if seen.leader is not None:
        yield "The servers can't be listed: the token lacks operator:read, or they are too slow."
    elif seen.is_server and not seen.reports(*NO_LEADER):
        yield (
            f"{seen.asked} belongs to no cluster yet: it waits for the number of servers that "
            "--bootstrap-expect requires."
        )
    elif not seen.reports("no_server", *NO_LEADER):
        yield (
            f"{seen.asked} can't reach a server: changes are refused. The data below is "
            f"{age_text(seen.age_s)}."
        )


def _server_problems(seen: Observation, server: Member, *, is_critical: bool) -> Iterator[str]:
    """Yield the problems of a server. `is_critical`: the others are just a majority."""
    if not server.alive and server.replacement_at and seen.leader is None:
        yield f"Server {server.name} {EMPTY_SERVER} {EMPTY_SERVER_REMEDY}"
    elif not server.alive:
        last = seen.leader is not None and is_critical
        risk = " If one more server fails, changes are refused." if last else ""
        yield f"Server {server.name} is {state(server)}.{risk}"
    yield from map(" ".join, slow_parts(server))
    if server.hold is not None:
        yield f"{server.hold} {HOLD_REMEDY}"
    if server.overload:
        yield f"Server {server.name} is overloaded: {server.overload}. {OVERLOAD_REMEDY}"
    for address in server.copies_at:
        yield f"A copy of server {server.name} runs at {address}, and is refused. {COPY_REMEDY}"


def slow_parts(server: Member) -> Iterator[tuple[str, str]]:
    """Yield the problem and its remedy for a slow disk, and for a slow or cut path."""
    if server.sync_s >= SLOW_S:
        yield (
            f"The disk of {server.name} is slow: a sync takes {server.sync_s:.1f} s or more.",
            "Look for other users of the disk, and for a limit on its operations.",
        )
    path, remedy = f"The path between the leader and {server.name}", "Check the network."
    if server.reached_through:
        yield f"{path} is cut: messages go through {server.reached_through}.", remedy
    elif server.alive and server.round_trip_s >= SLOW_S:
        yield f"{path} is slow: a round trip takes {server.round_trip_s:.1f} s.", remedy


def _age_problems(seen: Observation) -> Iterator[str]:
    """Yield that the data are old or missing despite a leader, unless the host says why."""
    if seen.leader is not None and seen.lacks_lists and not seen.reports("view_empty"):
        yield f"{seen.asked} did not list all hosts, services and checks: it may be overloaded."
    if seen.leader is not None and seen.age_s > OLD_S and not seen.reports("view_frozen"):
        yield (
            f"The data of {seen.asked} are {age_text(seen.age_s)}: DNS and stale reads "
            "give old answers. Its log tells why."
        )


def fullest_store(servers: Iterable[Member]) -> StoreUsage | None:
    """Return the store that is nearest to its quota; None if no server reports its store."""
    stores = (server.store for server in servers if server.store is not None)
    return max(stores, key=lambda store: store.share, default=None)


def _store_problems(seen: Observation) -> Iterator[str]:
    store = fullest_store(seen.servers)
    if store is not None and store.share >= WARNING_SHARE:
        yield (
            f"The store holds {store} ({store.share:.0%}). Writes that would exceed it are "
            f"refused: {store.remedy}."
        )


def _silent_hosts(seen: Observation) -> Iterator[str]:
    """Yield the hosts whose lease has ended. Dead servers are reported as servers instead."""
    servers = {server.name for server in seen.servers if not server.alive}
    hosts = [host for host in seen.silent_hosts if host not in servers]
    if len(hosts) > HOSTS_NAMED_MAX:
        yield (
            f"{len(hosts)} hosts are silent ({', '.join(hosts[:HOSTS_NAMED_MAX])}, …): their "
            "services are not found. `raftreg health --state critical` lists them."
        )
        return
    for host in hosts:
        yield (
            f"Host {host} is silent: its services are not found. If it will not return, run "
            f"`raftreg forget {host}`."
        )


def _registrar_problems(seen: Observation) -> Iterator[str]:
    """Yield the Kubernetes registrars that have stopped comparing, although they could write."""
    for node, age_s in seen.registrars.items():
        if seen.is_current and age_s is not None and age_s > COMPARED_S_MAX:
            yield (
                f"The registrar of {node} has not compared for {duration_text(age_s)}: its "
                f"instances may be out of date. See its log, or run `raftreg forget {node}` if it "
                "was uninstalled."
            )


def _host_problems(seen: Observation) -> Iterator[str]:
    """Yield the problems of disks and clock."""
    others = ((each.name, each.disk_free) for each in seen.servers if each.name != seen.asked)
    for name, free in ((seen.asked, seen.disk_free), *others):
        if free is not None and free < DISK_FREE_MIN:
            yield f"The disk of {name} is nearly full: {free:.0%} free."
    if seen.clock_ahead_s is not None and abs(seen.clock_ahead_s) > CLOCK_OFF_S:
        ahead = _clock(seen.clock_ahead_s)
        yield f"The clock of {seen.asked} is {ahead} {seen.clock_of}: check NTP."


def _address_problems(seen: Observation) -> Iterator[str]:
    """Yield the hosts with a loopback address, if a server has another one."""
    if all(is_loopback(server.address.rpartition(":")[0].strip("[]")) for server in seen.servers):
        return
    for host in seen.loopback_hosts:
        if host != seen.asked or not seen.reports("loopback_announced"):
            yield (
                f"Host {host} announces a loopback address: other hosts can't reach its services. "
                "Set `advertise` there, and restart it."
            )


def warnings(seen: Observation) -> list[str]:
    """Return a sentence for each fault of raftreg that does not change the exit code."""
    own = (str(problem) for problem in seen.own_problems if problem.warning)
    backups = (
        f"Backups of {server.name} fail: {server.backup.problem}"
        for server in seen.servers
        if server.backup is not None and server.backup.problem
    )
    held = held_level(seen.servers)
    return [*own, *backups, *([f"{held} {LEVEL_REMEDY}"] if held else [])]


def held_level(servers: Iterable[Member]) -> str:
    """Return which servers hold the feature level, and what is off meanwhile; "" if none does."""
    holds = {each.name: each.holds_level for each in servers if each.holds_level is not None}
    if not holds:
        return ""
    held = min(holds.values())
    lacks = ", ".join(text for level, text in levels.FEATURES.items() if level > held)
    return (
        f"The feature level is held at {held} by {', '.join(sorted(holds))}. Until "
        f"it rises to {levels.NEWEST}, the cluster lacks {lacks}."
    )


def newest_backup(servers: Iterable[Member]) -> tuple[float, str] | None:
    """Return the age of the newest backup and the name of its server; None if none is known."""
    ages = ((each.backup.age_s, each.name) for each in servers if each.backup is not None)
    return min(((age_s, name) for age_s, name in ages if age_s is not None), default=None)


def lines(seen: Observation) -> Iterator[str]:
    """Yield the lines of the whole output."""
    found = problems(seen)
    warned = len(warnings(seen))
    well = f"No problem, {counted(warned, 'warning')}." if warned else "All is well."
    yield f"{counted(len(found), 'problem')}:" if found else well
    for problem in found[:PROBLEMS_MAX]:
        yield f"  - {problem}"
    if len(found) > PROBLEMS_MAX:
        more = len(found) - PROBLEMS_MAX
        yield f"  … and {more} more; `raftreg health --state critical` lists checks"
    yield ""
    yield _line("Leader", seen.leader or "none")
    if seen.failure_code:
        yield _line("Unknown", "all else, since the token can't be checked or lacks agent:read")
    else:
        yield from _parts(seen)
    yield _line("Asked", ", ".join(_asked(seen)))


def _parts(seen: Observation) -> Iterator[str]:
    """Yield the lines about servers, hosts and services."""
    if seen.servers:
        alive = sum(server.alive for server in seen.servers)
        yield _line("Servers", f"{alive} of {len(seen.servers)} alive")
    width = max((len(server.name) for server in seen.servers), default=0)
    for server in seen.servers:
        yield _line("", f"{server.name:<{width}}  {state(server)}")
    if seen.is_current:
        held = sum(server.hold.silent for server in seen.servers if server.hold is not None)
        alive = max(seen.hosts - len(seen.silent_hosts) - held, 0)
        yield _line("Hosts", f"{alive} of {seen.hosts} alive")
        yield _line("Services", str(seen.services))
    else:
        for label, count in (("Hosts", seen.hosts), ("Services", seen.services)):
            yield _line(label, f"unknown; {count} in old data" if count else "unknown")
    warned = [*warnings(seen), *_check_lines(seen, "warning")]
    for label, texts in (
        ("Backup", _backup(seen)),
        ("Registrar", [_registrar(*each) for each in seen.registrars.items()]),
        ("Warnings", warned),
        ("Paused", seen.maintenance),
    ):
        for number, text in enumerate(texts[:PROBLEMS_MAX]):
            yield _line("" if number else label, text)


def _backup(seen: Observation) -> list[str]:
    """Return the text about the newest backup; none if no server has scheduled backups."""
    if newest := newest_backup(seen.servers):
        return [f"{duration_text(newest[0])} old, on {newest[1]}"]
    return ["none yet"] if any(server.backup is not None for server in seen.servers) else []


def _registrar(node: str, age_s: float | None) -> str:
    when = "at an unknown time" if age_s is None else f"{duration_text(round(age_s))} ago"
    return f"{node}, compared {when}"


def _asked(seen: Observation) -> Iterator[str]:
    """Yield the facts about the host that answered, as far as they are known."""
    yield f"{seen.asked} ({'server' if seen.is_server else 'agent'})"
    if seen.version:
        yield f"raftreg {seen.version}"
    if seen.disk_free is not None:
        yield f"disk {seen.disk_free:.0%} free"
    if seen.clock_ahead_s is not None:
        right = abs(seen.clock_ahead_s) <= CLOCK_OFF_S
        yield "clock right" if right else f"clock {_clock(seen.clock_ahead_s)} {seen.clock_of}"


def _clock(ahead_s: float) -> str:
    return f"{duration_text(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'}"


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


def _line(label: str, text: str) -> str:
    return f"{label:<{_LABEL_CHARS}}{text}"


def shape(seen: Observation) -> dict[str, Any]:
    """Return the state for JSON output."""
    newest = newest_backup(seen.servers)
    return {
        "ok": exit_code(seen) == 0,
        "problems": problems(seen),
        "warnings": warnings(seen),
        "host_problems": [msgspec.structs.asdict(problem) for problem in seen.own_problems],
        "leader": seen.leader,
        "servers": msgspec.to_builtins(list(seen.servers)),
        "hosts": {"total": seen.hosts, "silent": seen.silent_hosts},
        "services": seen.services,
        "backup_age_s": None if newest is None else newest[0],
        "checks": [msgspec.structs.asdict(check) for check in seen.checks],
        "maintenance": seen.maintenance,
        "registrar_ages_s": seen.registrars,
        "age_s": seen.age_s,
        "current": seen.is_current and not seen.failure_code,
        "asked": {
            "name": seen.asked,
            "server": seen.is_server,
            "version": seen.version,
            "disk_free": seen.disk_free,
            "clock_ahead_s": seen.clock_ahead_s,
        },
    }
