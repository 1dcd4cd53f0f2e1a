"""Checks of the cluster: its servers, where they run, their clocks and versions. Pure."""

from collections import Counter
from collections.abc import Iterator
from functools import partial
from statistics import median_low
from typing import Final

from raftreg.config import is_loopback, split_host_port
from raftreg.core import levels
from raftreg.problems import Problem, clock_problems
from raftreg.server.cluster.members import Member, fullest_store, newest_backup
from raftreg.version import build
from raftreg.wording import duration_text, with_and
from raftreg_cli.doctor.diagnosis import Check, finding
from raftreg_cli.doctor.facts import Facts, Process, Skip, Unknown, known
from raftreg_cli.doctor.listed import listed, others

#: Uptime after which servers should have been asked for a backup.
BACKUP_AFTER_S: Final = 2 * 86_400.0
_WHY_BACKUPS: Final = "After the loss of most disks, or a mistaken deletion, only a backup helps."
_ALONE: Final = "there is no other server to compare with"

_of_servers = partial(listed, needs_list=False)
_absent = _of_servers("no_leader", "servers_missing", "server_silent", "server_cloned")
_slow = _of_servers("expiries_held", "disk_slow", "path_cut", "path_slow", "server_overloaded")
_no_spare = _of_servers("no_spare_server")
_held = _of_servers("feature_level_held")
_failing_backups = _of_servers("backups_failing")
_full = _of_servers("store_nearly_full", warning=True)


def _voters(facts: Facts) -> list[Member]:
    """Return the servers that vote. Raises `Skip` if there are none."""
    voters = [server for server in known(facts.servers) if server.voter]
    if not voters:
        raise Skip("the servers have not formed a cluster")
    return voters


def _number(facts: Facts) -> Iterator[Problem]:
    """Look for a number of servers that tolerates no failure, or not more than one less would."""
    count = len(_voters(facts))
    if count == 1:
        yield finding(
            fact="The cluster has one server.",
            why="If it fails, changes are refused, and if its disk is lost, so are all data.",
            remedy="Add two servers by `raftreg invite --server --uses 2`. In a cluster that was "
            "set up by hand, start them with --join and without --bootstrap-expect.",
            warning=True,
        )
    elif two := list(_no_spare(facts)):
        yield from two
    elif count % 2 == 0:
        tolerated = (count - 1) // 2
        yield finding(
            fact=f"The cluster has {count} servers, an even number.",
            why=f"It tolerates the loss of {tolerated}, as {count - 1} servers do, and every "
            "change needs one more acknowledgement.",
            remedy="Add a server, or remove one with `raftreg operator raft remove`.",
            warning=True,
        )


def _missing(facts: Facts) -> Iterator[Problem]:
    """Look for servers that do not answer the leader, their copies, and a missing leader."""
    known(facts.servers)
    return _absent(facts)


def _load(facts: Facts) -> Iterator[Problem]:
    """Look for overloaded or slow servers, and for a hold on the expiry of hosts."""
    yield from _slow(facts)
    _require_alive(facts)


def _same_host(facts: Facts) -> Iterator[Problem]:
    """Look for a host with several servers."""
    by_host: dict[str, list[str]] = {}
    for server in _voters(facts):
        host = split_host_port(server.address, 1)[0] if server.address else ""
        by_host.setdefault("loopback" if is_loopback(host) else host, []).append(server.name)
    for host, names in by_host.items():
        if host and len(names) > 1:
            where = "this host" if host == "loopback" else f"the host {host}"
            yield finding(
                fact=f"The servers {with_and(names)} run on {where}.",
                why="They fail together when this host fails.",
                remedy="Run each server on a host of its own.",
            )
    if len(_voters(facts)) == 1:
        raise Skip(_ALONE)
    if "" in by_host:
        raise Skip("the address of a server is unknown")


def _same_zone(facts: Facts) -> Iterator[Problem]:
    """Look for a zone whose failure stops the cluster."""
    voters = {server.name for server in _voters(facts)}
    if len(voters) < 3:
        raise Skip
    processes = _processes(facts)
    zones = Counter(each.zone for each in processes if each.node in voters and each.zone)
    for zone, count in zones.items():
        if count > len(voters) // 2:
            yield finding(
                fact=f"{count} of {len(voters)} servers run in zone {zone}.",
                why="If this zone fails, the others have no majority, and changes are refused.",
                remedy="Spread the servers over three zones.",
                warning=True,
            )
            return
    _require_all(facts)
    if zones.total() < len(voters):
        raise Skip(f"{'not every' if zones else 'no'} server has a `zone` in its node_meta")


def _clocks(facts: Facts) -> Iterator[Problem]:
    """Look for a clock that differs from most of the others."""
    clocks = known(facts.clocks)
    if len(clocks) < 2:
        _require_all(facts)
        raise Skip(_ALONE)
    usual_s = median_low([clock.ahead_s for clock in clocks])
    for clock in clocks:
        for each in clock_problems(clock.host, clock.ahead_s - usual_s, "the other hosts'"):
            why = "Certificates count as expired or not yet valid, and tokens expire out of time."
            yield finding(each.fact, why, each.remedy)


def _level(facts: Facts) -> Iterator[Problem]:
    """Look for a cluster that can't use the features of its newest version."""
    if held := list(_held(facts)):
        yield from held
        return
    process = known(facts.process)
    if process.feature_level is None:
        raise Skip
    if process.version != build():
        raise Skip(f"the server runs version {process.version}, this command {build()}")
    if process.feature_level < levels.NEWEST:
        yield finding(
            fact=f"The cluster has feature level {process.feature_level}, and this version knows "
            f"level {levels.NEWEST}.",
            why="New features are off until every server runs a version that knows them.",
            remedy="Upgrade the other servers, and start those that are missing.",
            warning=True,
        )


def _versions(facts: Facts) -> Iterator[Problem]:
    """Look for servers of different versions."""
    found: dict[str, list[str]] = {}
    for process in _processes(facts):
        found.setdefault(process.version, []).append(process.node)
    if len(found) > 1:
        texts = (f"{with_and(names)}: {version}" for version, names in sorted(found.items()))
        yield finding(
            fact=f"Several versions of raftreg are in use ({'; '.join(texts)}).",
            why="New features are off until every server knows them, and fixes are missing on the "
            "older ones.",
            remedy="Finish the upgrade: one server at a time, then the agents.",
            warning=True,
        )
    else:
        _require_all(facts)


def _backups(facts: Facts) -> Iterator[Problem]:
    """Look for scheduled backups that fail. Without a schedule, look for saved snapshots."""
    servers = () if isinstance(facts.servers, Unknown) else facts.servers
    yield from _failing_backups(facts)
    if all(each.backup is None for each in servers):
        yield from _saved_snapshots(facts)
    elif newest_backup(servers) is None:
        raise Skip("the first backup is not written yet")


def _saved_snapshots(facts: Facts) -> Iterator[Problem]:
    """Look for a cluster from which nobody has saved a snapshot."""
    processes = _processes(facts)
    if any(process.backups for process in processes):
        return
    _require_all(facts)
    servers = [each for each in processes if each.is_server and each.started_s is not None]
    if not servers:
        raise Skip("no server says how long it has been running")
    # A server counts the snapshots since its start, so the one that started last decides.
    up_s = facts.now_s - max(each.started_s or facts.now_s for each in servers)
    if up_s < BACKUP_AFTER_S:
        raise Skip(f"a server started only {duration_text(max(up_s, 0.0))} ago")
    yield finding(
        fact=f"No snapshot was saved in the last {duration_text(up_s)}.",
        why=_WHY_BACKUPS,
        remedy="Set backup.dir on the servers, or run `raftreg snapshot save FILE` every day. Keep "
        "copies on another host; they hold private keys.",
        warning=True,
    )


def _quota(facts: Facts) -> Iterator[Problem]:
    """Look for a store that is near its quota."""
    if fullest_store(known(facts.servers)) is None:
        raise Skip
    return _full(facts)


def _processes(facts: Facts) -> list[Process]:
    """Return the process in question and the other servers that answered."""
    return [known(facts.process), *(each for each in facts.others if isinstance(each, Process))]


def _require_all(facts: Facts) -> None:
    """Raise `Skip` if another server did not answer: a check of the others tells nothing then."""
    for each in facts.others:
        known(each)
    _require_alive(facts)


def _passed_as_tcp(facts: Facts) -> Iterator[Problem]:
    """Report gRPC behind raftreg's own sidecar. Never passes: not all sidecars are registered."""
    for each in facts.passed_as_tcp:
        yield finding(each["What"], each["Why"], each["Fix"], warning=True)
    raise Skip


def _require_alive(facts: Facts) -> None:
    """Raise `Skip` if a server is missing, or the servers are unknown."""
    if missing := [server.name for server in known(facts.servers) if not server.alive]:
        raise Skip(f"no answer from {with_and(missing)}")


CHECKS: Final = (
    Check("servers-alive", "All servers are alive.", _missing),
    Check("problems", "The servers list no other problem.", others),
    Check("servers-load", "The servers keep up with the hosts.", _load),
    Check("servers-number", "The number of servers is odd, and more than one.", _number),
    Check("servers-hosts", "Each server has a host of its own.", _same_host),
    Check("servers-zones", "No zone holds most of the servers.", _same_zone),
    Check("clocks", "The clocks of the servers that answer agree.", _clocks),
    Check("feature-level", "All features of this version are on.", _level),
    Check("versions", "All servers have the same version.", _versions),
    Check("passed-as-tcp", "Only Envoy carries HTTP/2 and gRPC.", _passed_as_tcp),
    Check("quota", "The store is well below its quota.", _quota),
    Check(
        "backups", "Backups are scheduled, or one was saved since the servers started.", _backups
    ),
)
