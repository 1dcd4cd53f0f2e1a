"""Combines the servers' list of problems with what only this command can see. Pure."""

from collections.abc import Iterator
from typing import Final

import msgspec

from raftreg.errors import NoLeader
from raftreg.problems import Found, Problem, clock_problems, disk_problems
from raftreg.problems.json import ListedProblemJson, problem_json
from raftreg.server.catalog import problems as catalog
from raftreg.server.cluster.problems import RECOVERY_HINT, server_problems
from raftreg.server.datacenters.outages import outages
from raftreg_cli.durations import age_text
from raftreg_cli.hidden_rows import OLD_S
from raftreg_cli.status.host import NO_LEADER
from raftreg_cli.status.observation import Observation

_SEPARATING: Final = ("certificate_expiry", "peer_refused")


def exit_code(seen: Observation) -> int:
    """Return 0 without problems, 1 with problems, 6 without a leader, or `failure_code`."""
    if seen.failure_code:
        return seen.failure_code
    if seen.leader is None:
        return NoLeader.exit_code
    return int(bool(problems(seen)))


def problems(seen: Observation) -> list[str]:
    """Return a sentence for each problem, the worst first."""
    return [str(each) for each in rows(seen) if not each.warning]


def warnings(seen: Observation) -> list[str]:
    """Return a sentence for each warning, except those of checks, which are no fault of raftreg."""
    return [str(each) for each in rows(seen) if each.warning and each.code != "check_warning"]


def rows(seen: Observation) -> list[ListedProblemJson]:
    """Return all problems and warnings. A fault that several sources know is told by the first.

    If the host knows why the servers can't connect, that comes first, and no recovery is advised.
    """
    found = _merged(seen)
    causes = [each for each in found if each.code in _SEPARATING and not each.warning]
    if seen.leader is not None or not causes:
        return found
    return causes + [
        msgspec.structs.replace(each, remedy="") if each.code == "servers_missing" else each
        for each in found
        if each not in causes
    ]


def _merged(seen: Observation) -> list[ListedProblemJson]:
    """Merge all sources. Without a complete list, the servers' rules run here."""
    listing = seen.listing
    known = listing.problems if listing else ()
    reported = [each for each in known if each.host == seen.asked]
    own = [_dated(each, reported) for each in _own(seen)]
    if seen.failure_code:
        return own
    listed = [
        each
        for each in known
        if each.host != seen.asked or (seen.hides_host and not seen.reports(each.code))
    ]
    is_complete = listing is not None and listing.complete and seen.leader is not None
    servers, rest = ((), ()) if is_complete else (_of_servers(seen), _of_catalog(seen))
    found = list(map(problem_json, servers))
    for source in (
        own,
        listed,
        map(problem_json, _of_asked_host(seen)),
        map(problem_json, filter(None, rest)),
    ):
        told = {(each.code, each.subject) for each in found}
        found += [each for each in source if each.host or (each.code, each.subject) not in told]
    return found


def _dated(problem: Problem, reported: list[ListedProblemJson]) -> ListedProblemJson:
    """Add the leader's knowledge to a problem of the host. Its text may have changed since."""
    rows = [each for each in reported if each.code == problem.code]
    same = [each for each in rows if each.fact == problem.fact or len(rows) == 1]
    since = (same or rows)[0].since if rows else ""
    return problem_json(problem, since=since, changes=same[0].changes if same else ())


def _own(seen: Observation) -> Iterator[Problem]:
    """Yield the problems that the host reports now; the leader may have older ones."""
    for each in seen.own_problems:
        remedy = each.remedy
        if each.code == "servers_missing":
            if seen.servers and seen.leader is None:
                continue  # `_of_servers` names each of them
            remedy += f" {RECOVERY_HINT}"
        yield msgspec.structs.replace(each, remedy=remedy, subject=f"host {seen.asked}")


def _of_servers(seen: Observation) -> Iterator[Problem]:
    """Yield the problems of servers and leader; if these are unknown, only the reason for that."""
    if seen.is_server and seen.reports("no_leader"):
        return  # it is a copy, or was removed: the others don't talk to it
    if not seen.servers:
        yield from _without_servers(seen)
    elif seen.is_server and seen.asked not in {server.name for server in seen.servers}:
        yield Problem(
            "not_a_member",
            f"{seen.asked} is not a member of the cluster: it was removed, or has not joined yet.",
            "Ask another server with --http-addr.",
        )
    else:
        yield from server_problems(seen.servers, seen.asked)


def _without_servers(seen: Observation) -> Iterator[Problem]:
    """Yield why the servers are unknown, unless the host tells it itself."""
    if seen.hides_servers:
        return
    if seen.leader is not None:
        fact = "The servers can't be listed: the token lacks operator:read, or they are too slow."
        yield Problem("state_unknown", fact, "")
    elif seen.is_server and not seen.reports(*NO_LEADER):
        fact = (
            f"{seen.asked} belongs to no cluster yet: it waits for the number of servers that "
            "--bootstrap-expect requires."
        )
        yield Problem("not_a_member", fact, "")
    elif not seen.reports("no_server", *NO_LEADER):
        fact = (
            f"{seen.asked} can't reach a server: changes are refused. The data below is "
            f"{age_text(seen.age_s)}."
        )
        yield Problem("no_server", fact, "")


def _of_catalog(seen: Observation) -> Found:
    drained = {host.node for host in seen.away.drained}
    silent = (host for host in seen.silent_hosts if host not in drained)
    yield from catalog.silent_hosts(silent, seen.servers)
    if seen.is_current:  # else a registrar could not write
        yield from catalog.stopped_registrars(seen.registrars)
    yield from catalog.loopback_hosts(seen.loopback_hosts, seen.servers)
    yield from catalog.failing_checks(seen.checks)
    yield from outages(seen.datacenters)


def _of_asked_host(seen: Observation) -> Iterator[Problem]:
    """Yield what the responses show: old or missing data, the disk and the clock."""
    name, subject = seen.asked, f"host {seen.asked}"
    if seen.leader is not None and seen.lacks_lists and not seen.reports("view_empty"):
        fact = f"{name} did not list all hosts, services and checks: it may be overloaded."
        yield Problem("state_unknown", fact, "", subject=subject)
    if seen.leader is not None and seen.age_s > OLD_S:
        age = age_text(seen.age_s)
        fact = f"The data of {name} are {age}: DNS and stale reads give old answers."
        yield Problem("view_frozen", fact, "Its log tells why.", subject=subject)
    yield from disk_problems(name, seen.disk_free, f"server {name}" if seen.is_server else subject)
    yield from clock_problems(name, seen.clock_ahead_s, seen.clock_of)
