"""Problems of calls that the state cuts off. Pure."""

from collections.abc import Iterable, Iterator
from copy import copy
from functools import partial

from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries import (
    INGRESS_GATEWAY,
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_INTENTIONS,
    SERVICE_RESOLVER,
)
from raftreg.core.config.entry_history import Version, body_of, in_force
from raftreg.core.config.entry_table import CHAIN_KINDS, GLOBAL, Key
from raftreg.core.state import State
from raftreg.mesh.reach import texts
from raftreg.mesh.reach.cuts import OF_DATACENTERS, Caller, Cut, Reach
from raftreg.mesh.reach.endpoints import topics_endpoints
from raftreg.mesh.reach.gateways import gateway_problems
from raftreg.mesh.reach.supply import Cause
from raftreg.mesh.stats.callers import Called
from raftreg.model import ConfigEntry
from raftreg.problems import SETTLE_S, Found, Problem
from raftreg.runtime.steps import Steps


def reach_problems(reach: Reach, calls: Iterable[Called]) -> Found:
    """Yield the worst cut of each kind for each service, then the problems of gateway entries.

    A caller that does not declare its upstream counts only while its calls fail.
    """
    failing = [each for each in calls if each.is_failing or each.has_failed]
    called = yield from reach.callers(failing)
    cuts = yield from reach.cuts(called, reach.state.config.names(SERVICE_RESOLVER))
    worst: dict[object, Cut] = {}
    for found in cuts:
        if (cut := _harmful(reach, found)) is not None:
            key = fold(cut.upstream.service), cut.is_latent, cut.is_denial
            worst[key] = min(worst.get(key, cut), cut, key=partial(_may_be_unused, reach))
        yield None
    yield from (_problem(reach, cut) for cut in worst.values())
    yield from gateway_problems(reach)


def _harmful(reach: Reach, cut: Cut) -> Cut | None:
    """Return the part of a cut that nobody is likely to have meant; None if there is none."""
    cut = cut._replace(callers=tuple(it for it in cut.callers if it.is_declared or it.is_failing))
    if cut.is_denial:
        callers = tuple(each for each in cut.callers if _is_expected(reach, cut, each))
        return cut._replace(callers=callers) if callers else None
    if not cut.callers:
        gaps = cut.remote_gaps
        return cut._replace(gaps=gaps, is_latent=True) if gaps else None
    # A name that only routes to other services has no instances.
    is_virtual = cut.path.is_rest and cut.gaps[0].cause is Cause.UNREGISTERED
    is_own = cut.gaps[0].place.service == cut.upstream.service
    return None if is_virtual and is_own and not _fails(cut) else cut


def _is_expected(reach: Reach, cut: Cut, caller: Caller) -> bool:
    """Return whether a denied caller is no stranger to the service."""
    if caller.is_declared:
        return caller.is_failing or not cut.path.is_routed or _is_edge(reach, caller)
    entries, service = reach.state.config, cut.gaps[0].place.service
    found = intentions.deciding(entries, caller.name, service)
    if caller.was_allowed or found is None:
        return True
    # An intention was probably forgotten if the caller is registered, or the service has none.
    is_registered = bool(reach.state.catalog.instances(caller.name))
    has_none = entries.of_service(SERVICE_INTENTIONS, service) is None
    return found.source == intentions.WILDCARD and (is_registered or has_none)


def _is_edge(reach: Reach, caller: Caller) -> bool:
    """Return whether a caller is an edge. Its customers may take any route, at any time."""
    return caller.is_declared and (INGRESS_GATEWAY, caller.name) in reach.state.config


def _fails(cut: Cut) -> bool:
    return any(each.is_failing for each in cut.callers)


def _may_be_unused(reach: Reach, cut: Cut) -> bool:
    """Return whether no call has failed, and the callers may have stopped on purpose."""
    gap = cut.gaps[0]
    is_retired = gap.cause is Cause.UNREGISTERED and gap.place.service == cut.upstream.service
    is_retired = is_retired and not any(_is_edge(reach, each) for each in cut.callers)
    rules = (
        intentions.deciding(reach.state.config, it.name, gap.place.service) for it in cut.callers
    )
    is_named = gap.cause is Cause.INTENTION and all(
        it and it.source != intentions.WILDCARD for it in rules
    )
    return (cut.path.is_routed or is_named or is_retired) and not _fails(cut)


def _problem(reach: Reach, cut: Cut) -> Problem:
    is_unused = _may_be_unused(reach, cut)
    fact, remedy = texts.fact(reach, cut, is_trial=is_unused), texts.remedy(reach, cut)
    if cut.is_latent:
        found = Problem("datacenter_unusable", fact, remedy, warning=True)
    elif cut.is_denial:
        found = Problem("calls_denied", fact, remedy, warning=is_unused)
    else:
        found = Problem("no_usable_instance", fact, remedy, warning=is_unused)
    return replace(
        found,
        subject=f"service {cut.upstream.service}",
        reads=tuple(dict.fromkeys((*texts.reads(cut), *texts.remedy_reads(reach, cut)))),
        after_s=0.0 if _is_lasting(reach, cut) else SETTLE_S,
    )


def _is_lasting(reach: Reach, cut: Cut) -> bool:
    """Return whether a setting is the cause, rather than a restart or a few stray calls."""
    state, gap = reach.state, cut.gaps[0]
    if cut.is_latent:
        return any(each.cause in OF_DATACENTERS for each in cut.gaps)
    if not any(each.is_declared for each in cut.callers):
        return False
    if gap.cause not in (Cause.FILTER, Cause.NO_SIDECAR, Cause.CHANGED) or gap.place.datacenter:
        return cut.is_denial or gap.cause in (*OF_DATACENTERS, Cause.NO_SNI)
    keys = (*_entries(state, cut), (SERVICE_DEFAULTS, gap.place.service), (PROXY_DEFAULTS, GLOBAL))
    if gap.cause is Cause.CHANGED:
        keys += ((SERVICE_INTENTIONS, gap.place.service),)
    changed = state.catalog.last_change(topics_endpoints(gap.place.service))
    return any(state.config[key].modify_index > changed for key in keys if key in state.config)


# -- earlier versions of entries -------------------------------------------------------------------


def before_revision(state: State, keys: Iterable[Key], revision: int) -> Steps[State]:
    """Return a state in which some entries are as they were before a revision."""
    found = copy(state)
    found.config = state.config.fork()
    for key in keys:
        yield
        former = _former(state, key, revision)
        if former and (body := body_of(former, state.config.get(key))) is not None:
            found.config[key] = ConfigEntry(
                kind=key[0], name=key[1], body=body, modify_index=former.revision
            )
        elif key in found.config:
            del found.config[key]
    return found


def _former(state: State, key: Key, revision: int) -> Version | None:
    return in_force(state.config_history.versions(key, state.config.get(key)), revision - 1)


def _entries(state: State, cut: Cut) -> Iterator[Key]:
    """Yield the keys of the entries that route the calls of a cut."""
    for service in dict.fromkeys((cut.upstream.service, cut.gaps[0].place.service)):
        for kind in CHAIN_KINDS:
            yield kind, state.config.spelling(kind, service)
