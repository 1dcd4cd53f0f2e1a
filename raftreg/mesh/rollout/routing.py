"""Splitter and resolver of a service during and after a rollout. Pure."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from raftreg.core.config.entries.rollout import Rollout
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout.failovers import further_targets
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.rollout.split_plan import OTHERS, plan, unmarked

#: Versions without calls and instances that stay in the split.
UNUSED_MAX: Final = 8

Body = dict[str, Any]


def routing(service: str, rollout: Rollout) -> tuple[Body, Body]:
    """Return the bodies of the splitter and of the resolver.

    The new version gets its present share. The other legs keep their proportions from before the
    rollout. If a version has no healthy instance, its calls go to the other one: a deployment that
    replaces all instances of a version would make them fail otherwise.

    Raises:
        InvalidRequest: The subset is not defined, or the rest can't be split.
    """
    new = rollout.new
    splitter, resolver = rollout.splitter or {}, rollout.resolver or {}
    filters = {new: rollout.filter} if rollout.filter else {}
    # Without calls to the new version first, so that there are always legs to the old ones.
    without = plan(service, {new: 0.0}, filters, resolver=resolver, splitter=splitter)
    if without.subsets is not None:
        resolver = {**resolver, "Subsets": without.subsets}
    splitter = {**splitter, "Splits": without.splits}
    splits = plan(service, {new: rollout.share}, {}, resolver=resolver, splitter=splitter).splits
    for leg in splits:
        _check_service(service, leg)
    if rollout.runs:
        splits = [{**leg, "Raftreg": {"Leg": _leg(leg, new).value}} for leg in splits]
    before = _subsets((rollout.splitter or {}).get("Splits", ()))
    by_calls = _subsets(sorted(splits, key=lambda leg: -leg["Weight"]))
    failover = _failovers(resolver.get("Failover", {}), before, by_calls)
    if rollout.splits_alone:  # if somebody takes it over, the owner's files can remove it
        splitter = with_owner(splitter, owner_of(resolver))
    return {**splitter, "Splits": splits}, {**resolver, "Failover": failover}


def without_old_versions(
    splitter: Body, resolver: Body, own: Iterable[str], has_instances: Callable[[str], bool]
) -> tuple[Body, Body]:
    """Return splitter and resolver without the versions of early rollouts that are not used.

    The last `UNUSED_MAX` versions without calls stay, as their instances may come back.

    Args:
        splitter: Body of the splitter before the next rollout.
        resolver: Body of the resolver.
        own: Subsets that a person has defined. They stay.
        has_instances: Tells whether any instance matches a filter.
    """
    subsets = resolver.get("Subsets", {})
    kept = {OTHERS, *own}
    unused = [
        name
        for leg in splitter["Splits"]
        if not leg.get("Weight") and (name := leg.get("ServiceSubset", "")) in subsets.keys() - kept
    ]
    gone = {
        name
        for name in unused[: max(len(unused) - UNUSED_MAX, 0)]
        if not has_instances(subsets[name].get("Filter", ""))
    }
    if not gone:
        return splitter, resolver
    splits = [leg for leg in splitter["Splits"] if leg.get("ServiceSubset") not in gone]
    failover = {
        subset: _without_targets(each, gone)
        for subset, each in resolver.get("Failover", {}).items()
        if subset not in gone
    }
    left = {name: each for name, each in subsets.items() if name not in gone}
    return {**splitter, "Splits": splits}, {**resolver, "Subsets": left, "Failover": failover}


def _without_targets(failover: Mapping[str, Any], gone: AbstractSet[str]) -> Body:
    """Return a failover without some versions, unless it leads to no others."""
    left = [to for to in failover.get("Targets") or () if to.get("ServiceSubset") not in gone]
    return {**failover, "Targets": left} if left else dict(failover)


def without_legs(splitter: Mapping[str, Any]) -> Body:
    """Return the body of a splitter without the marks by which proxies count the two versions."""
    return {**splitter, "Splits": [unmarked(leg) for leg in splitter.get("Splits", ())]}


def _leg(leg: Mapping[str, Any], new: str) -> Leg:
    return Leg.NEW if leg.get("ServiceSubset", "") == new else Leg.OLD


def _check_service(service: str, leg: Mapping[str, Any]) -> None:
    """Check that a leg leads to a version of the service.

    Raises:
        InvalidRequest: It leads to another service, whose calls can't be compared.
    """
    other = leg.get("Service", "")
    if other not in ("", service):
        raise InvalidRequest(
            f"the splitter of {service!r} leads to another service, {other!r}: its calls can't be "
            "compared; use raftreg mesh split"
        )


def _subsets(splits: Iterable[Mapping[str, Any]]) -> list[str]:
    return [leg.get("ServiceSubset", "") for leg in splits]


def _failovers(known: Mapping[str, Any], before: Sequence[str], subsets: Sequence[str]) -> Body:
    """Return the failovers of a resolver: from each version to all others.

    Those that a person has defined stay. If the failover of all subsets only names datacenters,
    these follow the local versions.

    Args:
        known: The present failovers.
        before: Subsets of the split before the rollout.
        subsets: Subsets of the split, those with the most calls first.
    """
    datacenters = _datacenters(known.get("*", {}))
    if "*" in known and not datacenters:
        return dict(known)
    far = further_targets({"Datacenters": datacenters}, subsets)
    ours = {
        subset: {
            "Targets": [
                *({"ServiceSubset": other} for other in subsets if other != subset),
                *far,
            ]
        }
        for subset in subsets
    }
    theirs = {
        subset: each
        for subset, each in known.items()
        if not _leads_to_all(each, {*before} - {subset}, datacenters)
    }
    return ours | theirs


def _datacenters(failover: Mapping[str, Any]) -> list[str]:
    """Return the datacenters of a failover; empty if it also names a service or a subset."""
    targets = failover.get("Targets") or ()
    if any(each.get("Service") or each.get("ServiceSubset") for each in (failover, *targets)):
        return []
    return failover.get("Datacenters") or [to["Datacenter"] for to in targets if "Datacenter" in to]


def _leads_to_all(
    failover: Mapping[str, Any], others: AbstractSet[str], far: Sequence[str]
) -> bool:
    """Return whether a failover leads to all other versions, as those of an earlier rollout do."""
    targets = [to for to in failover.get("Targets") or () if to.get("Datacenter") not in far]
    found = {each.get("ServiceSubset") for each in targets if each.keys() == {"ServiceSubset"}}
    return bool(targets) and len(found) == len(targets) and found == others
