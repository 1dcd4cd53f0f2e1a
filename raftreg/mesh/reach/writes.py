"""Finds the calls that a change of entries cuts off, and which of them work now. Pure."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.entries import INGRESS_GATEWAY, SERVICE_INTENTIONS, TERMINATING_GATEWAY
from raftreg.core.config.entry_table import CHAIN_KINDS, Key
from raftreg.core.datacenters.directory import LOCAL
from raftreg.mesh.reach import texts
from raftreg.mesh.reach.cuts import Caller, Cut, Reach
from raftreg.mesh.stats.callers import Called
from raftreg.problems import Read
from raftreg.runtime.steps import Steps

#: Sentences of each list of `Effects`.
LINES_MAX: Final = 20

#: A called service, and its caller.
type _Pair = tuple[str, str]
type _Rates = defaultdict[_Pair, float]


class Effects(NamedTuple):
    """The effects of a change of entries, in sentences.

    Attributes:
        warnings: Calls that fail only after the change, also if nobody makes them yet.
        harms: The warnings about callers whose calls work before the change.
        dropped: Allowed sources, sites of running edges and outside services that are left out.
    """

    warnings: list[str]
    harms: list[str]
    dropped: list[str]


def write_effects(
    before: Reach,
    after: Reach,
    changed: Collection[Key],
    calls: Sequence[Called],
    shows: Callable[[Read], bool],
    *,
    is_trial: bool,
) -> Steps[Effects]:
    """Describe the calls that a change of entries cuts off, as far as the writer may read.

    Services whose routing it changes get warnings without callers, too.
    """
    rates: _Rates = defaultdict(float)
    for call in calls:
        service = call.upstream.partition(":")[0]
        if shows(("service", service)) and shows(("service", call.caller)):
            rates[service, call.caller] += call.per_s
        yield
    # The entry of an edge says what it calls. Its past calls may be those of a removed site.
    calls = [each for each in calls if (INGRESS_GATEWAY, each.caller) not in before.state.config]
    routed = [name for kind, name in changed if kind in CHAIN_KINDS]
    chained = set(after.state.config.chained())
    called_before, called = (yield from before.callers(calls)), (yield from after.callers(calls))
    old = yield from before.cuts(called_before, routed)
    new = yield from after.cuts(called, [name for name in routed if name in chained])
    served = yield from before.served(called_before, old)
    dropped = yield from _dropped_sources(before, after, changed, shows, rates)
    dropped += _dropped_outside(before, after, changed, shows)
    for edge, site, former, service in _sites(before, after, changed):
        if (former, edge) in served and service:
            served.add((service, edge))
        elif (former, edge) in served and shows(("service", edge)):
            rate = texts.rate(rates[former, edge], f"calls from {edge} to {former}: ")
            dropped.append(f"The site {site} of {edge} would go offline{rate}.")
        yield
    worse = (yield from _losses(new)) - (yield from _losses(old))
    found = yield from _new_cuts(old, new, shows)
    lines = yield from _described(after, found, served & worse.keys(), shows, is_trial, rates)
    return Effects(*map(limited, (*lines, dropped)))


def _losses(cuts: Iterable[Cut]) -> Steps[Counter[_Pair]]:
    """Return the failing shares in hundredths of a percent, summed over the routes."""
    found: Counter[_Pair] = Counter()
    for cut in cuts:
        for each in () if cut.is_latent else cut.callers:
            found[cut.upstream.service, each.name] += round(100 * cut.path.percent)
        yield
    return found


def _new_cuts(
    old: Iterable[Cut], new: Iterable[Cut], shows: Callable[[Read], bool]
) -> Steps[list[Cut]]:
    """Return the cuts that are new or larger, each with only the callers for which it is."""
    known: dict[object, float] = {}
    for cut in old:
        for name in ("", *(each.name for each in cut.callers)):
            known[_key(cut, name)] = max(cut.path.percent, known.get(_key(cut, name), 0.0))
        yield
    found = []
    for cut in new:
        names = [each.name for each in cut.callers] or [""]
        names = [name for name in names if known.get(_key(cut, name), 0.0) < cut.path.percent]
        if names and all(map(shows, texts.reads(cut._replace(callers=())))):
            found.append(cut._replace(callers=tuple(Caller(name) for name in names if name)))
        yield
    return found


def _key(cut: Cut, caller: str) -> object:
    """Return the identity of a cut in two states. A write may change its filter."""
    gaps = tuple((gap.place[:3], gap.cause) for gap in cut.gaps)
    return cut.upstream.service, cut.is_latent, gaps, caller


def _described(
    after: Reach,
    cuts: Iterable[Cut],
    harmed: Collection[_Pair],
    shows: Callable[[Read], bool],
    is_trial: bool,
    rates: _Rates,
) -> Steps[tuple[list[str], list[str]]]:
    """Return the sentences for all cuts, and for the harmful ones."""
    warnings: dict[str, None] = {}
    harms: dict[str, None] = {}
    for found in cuts:
        yield
        pairs = ((found.upstream.service, each.name) for each in found.callers)
        is_harm = not found.is_latent and any(pair in harmed for pair in pairs)
        if len(harms if is_harm else warnings) > LINES_MAX:
            continue
        shown = tuple(each for each in found.callers if shows(("service", each.name)))
        cut = found._replace(callers=shown)
        per_s = sum(rates[cut.upstream.service, each.name] for each in shown)
        line = texts.fact(after, cut, is_trial=is_trial, per_s=per_s)
        # The remedy of a denial is an intention, which the tried write would replace.
        if not (is_trial and cut.is_denial) and all(map(shows, texts.remedy_reads(after, cut))):
            line = f"{line} {texts.remedy(after, cut)}".rstrip()
        warnings[line] = None
        if is_harm:
            harms[line] = None
    return list(warnings), list(harms)


def _dropped_sources(
    before: Reach, after: Reach, keys: Iterable[Key], shows: Callable[[Read], bool], rates: _Rates
) -> Steps[list[str]]:
    """Describe the allowed sources that are left out, and then denied.

    Such a source may be a job that calls once a night. It counts if the called service has an
    instance; for the destination `*`, if the source has one.
    """
    entries, found = after.state.config, []
    for name in (name for kind, name in keys if kind == SERVICE_INTENTIONS):
        kept = {fold(each.caller) for each in intentions.of_destination(entries, name)}
        for old in intentions.of_destination(before.state.config, name):
            yield
            if old.action == "deny" or fold(old.caller) in kept:
                continue
            rule = intentions.deciding(entries, old.source, name, old.peer or LOCAL)
            used = old.source if name == intentions.WILDCARD else name
            is_used = shows(("service", used)) and any(after.state.catalog.iter_instances(used))
            if rule and rule.action == "deny" and is_used and shows(("intention", name)):
                found.append(
                    f"The intention {old.caller} => {name}{texts.rate(rates[name, old.caller])} "
                    f"would be dropped, and {rule.caller} => {rule.destination} denies these calls."
                )
    return found


def _dropped_outside(
    before: Reach, after: Reach, changed: Iterable[Key], shows: Callable[[Read], bool]
) -> list[str]:
    """Describe the outside services with instances that no gateway lists any more."""
    if all(kind != TERMINATING_GATEWAY for kind, _ in changed):
        return []
    return [
        f"The outside service {name} would be dropped, while it has instances."
        for name in sorted(before.routing.listed.keys() - after.routing.listed.keys())
        if shows(("service", name)) and any(after.state.catalog.iter_instances(name))
    ]


def _sites(
    before: Reach, after: Reach, changed: Iterable[Key]
) -> Iterator[tuple[str, str, str, str]]:
    """Yield edge, name, former and new service of the sites of changed edges; "": no service."""
    for edge in (name for kind, name in changed if kind == INGRESS_GATEWAY):
        by_port = {each.port: each for each in after.listeners(edge)}
        for old in before.listeners(edge):
            for host, former in old.hosts.items():
                new = by_port.get(old.port)
                yield edge, f"{host}:{old.port}", former, new.service(host) if new else ""


def limited(lines: list[str], more: str = "More calls are cut off.") -> list[str]:
    """Return the first sentences, with `more` in place of the others."""
    return [*lines[:LINES_MAX], more] if len(lines) > LINES_MAX else lines
