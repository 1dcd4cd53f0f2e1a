"""Finds the problems and warnings in an observation, each with its remedy. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from raftreg.config.addresses import is_loopback
from raftreg.core import levels
from raftreg.errors import NoLeader
from raftreg.quota import WARNING_SHARE
from raftreg.wording import duration_text
from raftreg_cli.datacenters.text import outage
from raftreg_cli.durations import age_text
from raftreg_cli.hidden_rows import OLD_S
from raftreg_cli.status.host import NO_LEADER
from raftreg_cli.status.observation import FailingCheck, Member, Observation, fullest_store, state

#: A sync or a round trip is slow from this time on.
SLOW_S: Final = 0.4
CLOCK_OFF_S: Final = 5.0
DISK_FREE_MIN: Final = 0.1
#: A Kubernetes registrar compares every 10 s, and another replica takes over within 30 s.
COMPARED_S_MAX: Final = 60.0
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
        *check_lines(seen, "critical"),
    ]


def check_lines(seen: Observation, status: str) -> Iterator[str]:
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
        ahead = clock_offset_text(seen.clock_ahead_s)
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
    histories = (
        f"History of {server.name}: {server.history_problem}."
        for server in seen.servers
        if server.history_problem
    )
    held = held_level(seen.servers)
    down = (f"The {outage(other)}." for other in seen.datacenters if other.state == "down")
    return [*own, *backups, *histories, *down, *([f"{held} {LEVEL_REMEDY}"] if held else [])]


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


def clock_offset_text(ahead_s: float) -> str:
    """Describe the offset of a clock; the name of the other clock must follow."""
    return f"{duration_text(abs(ahead_s))} {'ahead of' if ahead_s > 0 else 'behind'}"
