"""Hosts that are away: missing ones, and drained ones, whose absence is expected. Pure."""

import shlex
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from msgspec.structs import replace

from raftreg.core.access.host_tokens import host_of
from raftreg.core.drains import all_drains, host_drain
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Status
from raftreg.problems import Found, Problem
from raftreg.problems.hosts import DrainedJson, HostsJson
from raftreg.runtime.steps import Steps
from raftreg.server.catalog.problems import HOSTS_NAMED_MAX, short_output

#: A drained server that is silent raises no alarm for this time.
REBOOT_S: Final = 900.0
#: A drained host that is away for this time becomes a warning.
OVERDUE_S: Final = 3600.0


def hosts_json(state: State, shows: Callable[[str], bool]) -> Steps[HostsJson]:
    """Return the missing and the drained hosts, of those whose names a caller may read."""
    missing = yield from missing_hosts(state, shows)
    return HostsJson(len(missing), (yield from _drained_hosts(state, shows)))


def missing_hosts(state: State, shows: Callable[[str], bool]) -> Steps[dict[str, bool]]:
    """Return the joined hosts that should be in the catalog, with whether each is dormant."""
    found = {}
    for accessor in list(state.absent_since):
        yield
        token = state.acl.tokens.get(accessor)
        if token is None or token.origin.forget_after_s:
            continue
        name = token.origin.holder or host_of(token)
        is_gone = name and state.catalog.node_named(name) is None
        if is_gone and host_drain(state.config, name) is None and shows(name):
            found[name] = token.dormant
    return found


def _drained_hosts(state: State, shows: Callable[[str], bool]) -> Steps[tuple[DrainedJson, ...]]:
    """Return the hosts that are drained as a whole."""
    found = []
    for drain in list(all_drains(state.config)):
        yield
        if not drain.service_id and drain.is_wanted and shows(drain.node):
            node = state.catalog.node_named(drain.node)
            lease = node and state.catalog.check(node.name, SERF_HEALTH)
            word = "silent" if lease and lease.status is Status.CRITICAL else "alive"
            reason = short_output(drain.reason)
            found.append(DrainedJson(drain.node, word if node else "stopped", reason))
    return tuple(found)


def away_problems(state: State) -> Found:
    """Yield the missing hosts, and the drained ones that do not return."""
    missing = yield from missing_hosts(state, bool)
    for is_dormant in (False, True):
        yield from _missing([name for name in missing if missing[name] is is_dormant], is_dormant)
    for host in (yield from _drained_hosts(state, bool)):
        if host.state != "alive":
            name, drain = shlex.quote(host.node), host_drain(state.config, host.node)
            end = (
                f"forget {name}"
                if drain and drain.is_joined
                else f"maint --disable --yes --node {name}"
            )
            yield Problem(
                "maintenance_overdue",
                f"Host {host.node} is in maintenance, and has been {host.state} for over an hour.",
                f"Start it. If it will not return, run `sudo raftreg {end}` on a server.",
                warning=True,
                subject=f"host {host.node}",
                reads=(("node", host.node),),
                after_s=OVERDUE_S,
            )


def _missing(hosts: list[str], is_dormant: bool) -> Iterator[Problem]:
    """Yield a problem for each host, or one for many. After a week it is only a warning."""
    since = " for over a week" if is_dormant else ""
    if len(hosts) > HOSTS_NAMED_MAX:
        yield Problem(
            "host_missing",
            f"{len(hosts):,} hosts are missing{since} ({', '.join(hosts[:HOSTS_NAMED_MAX])}, …): "
            "they have joined and not left, but are not registered.",
            f"On a server, `sudo raftreg forget --absent-for {'7d' if is_dormant else '1m'} "
            "--dry-run` lists them. Start their agents, or forget those that will not return.",
            warning=is_dormant,
            part="dormant" if is_dormant else "",
            reads=(("node", ""),),
            settles=True,
        )
        return
    for host in hosts:
        yield Problem(
            "host_missing",
            f"Host {host} is missing{since}: it has joined and not left, but is not registered.",
            "Run `sudo raftreg doctor` there, and start its agent. If it will not return, run "
            f"`sudo raftreg forget {shlex.quote(host)}` on a server.",
            warning=is_dormant,
            subject=f"host {host}",
            reads=(("node", host),),
            settles=True,
        )


def with_reboots(state: State, of_servers: Iterable[Problem]) -> Iterator[Problem]:
    """Let the silence of drained servers settle longer. Scripts must still wait for its end."""
    for each in of_servers:
        if each.code == "server_silent" and host_drain(state.config, each.subject.split(" ", 1)[1]):
            fact, remedy = (
                f"{each.fact} It is in maintenance.",
                "Stop no other one until it is back.",
            )
            yield replace(each, fact=fact, remedy=remedy, settle_s=REBOOT_S)
        else:
            yield each
