"""Decides whether a host or an instance can be spared, and finds services that lack some. Pure.

An instance is *out* while it has a drain, also before its agent has started the maintenance.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import chain, islice
from shlex import quote
from typing import Final, NamedTuple

import msgspec

from raftreg.core.catalog.rows import mesh_service
from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_DEFAULTS
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.drains import Drain, Phase, all_drains, drains_of, host_drain
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.mesh.reach.endpoints import Endpoints, Instances, callable_instances, checks_of
from raftreg.mesh.reach.paths import Place
from raftreg.mesh.settings_reader import healthy_min
from raftreg.model import NODE_MAINTENANCE, SERVER_SERVICE, ServiceInstance, Status
from raftreg.problems import OPERATOR, SETTLE_S, Found, Problem, Read
from raftreg.runtime.steps import Steps
from raftreg.server.catalog.away import missing_hosts
from raftreg.server.cluster.members import Member
from raftreg.wording import counted, listed

#: A service that has not returned to its host for this time is a warning.
RETURN_S: Final = 300.0
_LOOKED_AT_MAX: Final = 1000

#: By a service in lower case: the targets, with failovers, of each route that has callers.
type Called = Mapping[str, set[tuple[Place, ...]]]
type _Drains = Mapping[str, Mapping[str, Drain]]


class Sentence(msgspec.Struct, frozen=True):
    """A fact for a reader with all `reads`. Other readers get `plain`."""

    text: str
    plain: str = ""
    reads: tuple[Read, ...] = ()


class _Supply(NamedTuple):
    """Healthy instances of a target: those that a drain would take out, and the others."""

    taken: int
    left: int


class _Away(NamedTuple):
    """The other drains of a service, and a missing host if there is one."""

    drains: list[Drain]
    hosts: list[str]


def services_of(state: State, drain: Drain) -> tuple[str, ...]:
    """Return the services of which a drain takes out an instance that is not critical."""
    catalog = state.catalog
    return tuple(
        sorted(
            {
                mesh_service(row) or row.name
                for row in catalog.services_of(drain.node)
                if drain.service_id in ("", row.id)
                and all(each.status is not Status.CRITICAL for each in catalog.health_checks(row))
            }
            - {SERVER_SERVICE}
        )
    )


def awaited(state: State, drain: Drain) -> tuple[str, ...]:
    """Return the services that have not returned to a drained host, and look like single ones.

    The guard would let their last instance go.
    """

    def is_awaited(service: str) -> bool:
        rows = chain(state.catalog.iter_instances(service), state.catalog.connected(service))
        hosts = {row.node for row in islice(rows, _LOOKED_AT_MAX)}
        return len(hosts) < 2 and drain.node not in hosts

    return () if drain.service_id else tuple(filter(is_awaited, drain.services))


def shortages(state: State, wanted: Drain, called: Called) -> Steps[list[Sentence]]:
    """Describe each service that a drain leaves below its minimum.

    Without a written minimum, that is 1 for a service with callers in the mesh. It is 1 for a
    service with further instances, too: nobody knows its callers by DNS. Any service may have one
    on a host that is missing, whose instances the catalog has forgotten.
    """
    found, away = [], (yield from missing_hosts(state, bool))
    missing = sorted(name for name, is_dormant in away.items() if not is_dormant)[:1]
    others: dict[str, list[Drain]] = {}
    for drain in list(all_drains(state.config)):
        for service in drain.services if drain.name != wanted.name else ():
            others.setdefault(fold(service), []).append(drain)
        yield
    for service in wanted.services:
        routes, own = called.get(fold(service), set()), others.get(fold(service), [])
        if text := (yield from _shortage(state, service, wanted, routes, _Away(own, missing))):
            hosts = (*missing, *(each.node for each in own))
            reads = ("service", service), *(("node", each) for each in hosts)
            found.append(Sentence(text, "A service would have too few healthy instances.", reads))
    return found


def emptied(state: State, drain: Drain) -> Steps[list[Sentence]]:
    """Describe each service that has no healthy instance while a drain lasts."""
    found, drains = [], drains_of(state.config)
    for service in drain.services:
        if not (yield from _supply(state, Instances(service), drains)).left:
            text = "{} has no other healthy instance: lookups of it find none.".format
            found.append(Sentence(text(service), text("A service"), (("service", service),)))
    return found


def _shortage(
    state: State, service: str, wanted: Drain, routes: set[tuple[Place, ...]], away: _Away
) -> Steps[str]:
    """Describe the shortage of a service; "" for none."""
    drains, rows = drains_of(state.config), (yield from state.catalog.scan_instances(service))
    rest = sum(row.node != wanted.node or wanted.service_id not in ("", row.id) for row in rows)
    written, others = healthy_min(state.config, service), away.drains
    needed = int(bool(routes or rest or any(away))) if written is None else written
    if not needed:
        return ""
    more = f"`raftreg why {quote(service)}` shows the others."
    if hosts := sorted({each.node for each in others if each.phase is not Phase.ENDED}):
        more = f"In maintenance: {listed(hosts)}."
    elif others:
        more = f"It has not returned to {listed([each.node for each in others])}."
    elif away.hosts and rest < needed:
        more = f"{away.hosts[0]} is missing, and may have had another: start it, or forget it."
    elif rest < needed:
        more = (
            f"It has {counted(rest, 'other instance')}: add one, or lower Availability.HealthyMin."
        )
    left = (yield from _supply(state, Instances(service), drains, wanted)).left
    if left < needed:
        have = counted(left, "healthy instance")
        return f"{service} would have {have}, and needs {needed}. {more}"
    subset = yield from _emptied_subset(state, routes, drains, wanted)
    return subset and f"The subset {subset} of {service} has callers, and no other instance."


def _emptied_subset(
    state: State, routes: set[tuple[Place, ...]], drains: _Drains, wanted: Drain
) -> Steps[str]:
    """Return a subset that has callers and no failover, and would lose its last instance."""
    for places in sorted(routes, key=lambda each: each[0].subset):
        if not places[0].subset:
            continue
        taken = left = 0
        for place in (each for each in places if not each.datacenter):
            supply = yield from _supply(state, place.wanted, drains, wanted)
            taken, left = taken + supply.taken, left + supply.left
        if taken and not left:
            return places[0].subset
    return ""


def _supply(
    state: State, target: Instances, drains: _Drains, wanted: Drain | None = None
) -> Steps[_Supply]:
    """Count the instances that take calls, by the rules of the proxies."""
    catalog, taken, left = state.catalog, 0, 0
    try:
        endpoints = Endpoints(msgspec.structs.replace(target, panics=False))
    except InvalidRequest:  # a filter from an old snapshot
        return _Supply(0, 0)
    new = {fold(wanted.node): {wanted.service_id: wanted}} if wanted else {}
    for pair in callable_instances(catalog, target):
        if pair and not _is_out(drains, *pair):
            found = endpoints.endpoint(
                catalog.nodes[pair[0].node], *pair, checks_of(catalog, *pair)
            )
            if found is not None and found.weight:
                is_taken = _is_out(new, *pair)
                taken, left = taken + is_taken, left + (not is_taken)
        yield
    return _Supply(taken, left)


def _is_out(drains: _Drains, row: ServiceInstance, other: ServiceInstance | None) -> bool:
    of_host = drains.get(fold(row.node), {})
    found = (of_host.get(each) for each in ("", row.id, (other or row).id))
    return any(each is not None and each.phase is not Phase.ENDED for each in found)


def lost_quorum(state: State, wanted: Drain, servers: Sequence[Member]) -> Iterator[Sentence]:
    """Yield a sentence if a reboot of the host would end the quorum.

    A server in maintenance may stop at any time. A single server is exempt: waiting can't help.
    """
    voters = [each for each in servers if each.voter]
    others = [each for each in voters if fold(each.name) != fold(wanted.node)]
    out = {each.name: why for each in others if (why := why_out(state, each))}
    runs = any(each.alive and each not in others for each in voters)
    left, needed = len(others) - len(out), len(voters) // 2 + 1
    if runs and others and not wanted.service_id and left < needed:
        plain = f"A quorum needs {needed} of the {len(voters)} servers, and {left} would be left."
        causes = "".join(f" {name} is {why}." for name, why in out.items())
        yield Sentence(plain + causes, plain, (OPERATOR,))


def why_out(state: State, server: Member) -> str:
    """Return why the cluster can't count on a server; "" if it can."""
    if host_drain(state.config, server.name) or state.catalog.check(server.name, NODE_MAINTENANCE):
        return "in maintenance"
    return "" if server.alive else "silent"


def too_few_instances(state: State) -> Found:
    """Yield the services below their written minimum. `no_usable_instance` covers the default."""
    for service, needed in state.config.derived(SERVICE_DEFAULTS, _written_minimums):
        left = (yield from _supply(state, Instances(service), {})).left
        yield (
            None
            if left >= needed
            else Problem(
                "too_few_instances",
                f"{service} has {counted(left, 'healthy instance')}, and needs {needed} "
                "(Availability.HealthyMin in its service-defaults).",
                f"`raftreg why {quote(service)}` shows the others.",
                subject=f"service {service}",
                reads=(("service", service), ("node", "")),
                after_s=SETTLE_S,
                effect_of="no_usable_instance",
            )
        )


def not_returned(state: State) -> Found:
    """Yield the hosts that lack services since their maintenance."""
    for drain in list(all_drains(state.config)):
        command = f"raftreg maint --disable --node {quote(drain.node)} --yes"
        yield (
            None
            if drain.phase is not Phase.ENDED
            else Problem(
                "service_not_returned",
                f"{drain.node} has not registered {listed(drain.services)} since its maintenance.",
                f"Start what is missing there. If it has gone for good, run `{command}`.",
                warning=True,
                subject=f"host {drain.node}",
                reads=(("node", drain.node), *(("service", each) for each in drain.services)),
                after_s=RETURN_S,
            )
        )


def _written_minimums(entries: ConfigTable, kind: str) -> list[tuple[str, int]]:
    return [
        (name, needed) for name in entries.names(kind) if (needed := healthy_min(entries, name))
    ]
