"""Computes the splitter and resolver of a service for new traffic shares. Pure.

Each named subset gets its share. The other legs of the split keep their proportions in the rest. A
leg to "all instances" would include the named subsets, so it becomes one to the other instances.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from raftreg.errors import InvalidRequest

#: Subset of the instances that are in no other subset; defined when the rest has no subset.
OTHERS: Final = "others"
_WHOLE: Final = 10_000  #: all calls, in hundredths of a percent

Entry = Mapping[str, Any]


class Plan(msgspec.Struct, frozen=True):
    """New fields of the entries.

    Attributes:
        splits: `Splits` of the service-splitter.
        subsets: `Subsets` of the service-resolver; None when they do not change.
    """

    splits: list[dict[str, Any]]
    subsets: dict[str, Any] | None


def plan(
    service: str,
    shares: Mapping[str, float],
    filters: Mapping[str, str],
    *,
    resolver: Entry,
    splitter: Entry,
) -> Plan:
    """Compute the entries for new shares.

    Args:
        service: Name of the service.
        shares: Share of each subset, in percent.
        filters: Filters of the subsets to define.
        resolver: The present service-resolver; empty when there is none.
        splitter: The present service-splitter; empty when there is none.

    Raises:
        InvalidRequest: The shares are above 100 %, a subset is not defined, or it is not clear
            which subset gets the rest.
    """
    known: dict[str, Any] = dict(resolver.get("Subsets", {}))
    subsets = known | {name: {"Filter": text} for name, text in filters.items()}
    _check(service, shares, subsets)
    if OTHERS in known and filters.keys() - known.keys():
        subsets[OTHERS] = {"Filter": _none_of(subsets)}
    legs = [unmarked(leg) for leg in splitter.get("Splits", ())]
    left = _WHOLE - sum(map(_hundredths, shares.values()))
    whole = any(_named(service, leg, ("",)) for leg in legs)
    if left and (whole or all(_named(service, leg, shares) for leg in legs)):
        legs = _with_rest(service, legs, _rest(shares, resolver, subsets))
    for name, share in shares.items():
        leg = next((leg for leg in legs if _named(service, leg, (name,))), None)
        if leg is None:
            leg = {"ServiceSubset": name}
            legs.append(leg)
        leg["Weight"] = _hundredths(share) / 100
    _spread(left, [leg for leg in legs if not _named(service, leg, shares)])
    return Plan(legs, subsets if subsets != known else None)


def _check(service: str, shares: Mapping[str, float], subsets: Mapping[str, Any]) -> None:
    """Check that all subsets are defined, and that their shares do not exceed 100 %."""
    for name in shares:
        if name not in subsets:
            there = ", ".join(subsets) or "none"
            raise InvalidRequest(
                f"service {service!r} has no subset {name!r} (known: {there}): define it with "
                f"--subset '{name}=Service.Meta.version == \"{name}\"'"
            )
    total = sum(map(_hundredths, shares.values())) / 100
    if total > 100:
        raise InvalidRequest(f"the sum of the shares is {total:g} %, the maximum is 100 %")


def unmarked(leg: Entry) -> dict[str, Any]:
    """Return a copy of a leg without the mark of a rollout, which compares only its own splits."""
    return {field: value for field, value in leg.items() if field != "Raftreg"}


def _named(service: str, leg: Entry, subsets: Iterable[str]) -> bool:
    """Return whether a leg leads to one of these subsets of the service."""
    return leg.get("Service", "") in ("", service) and leg.get("ServiceSubset", "") in subsets


def _with_rest(service: str, legs: list[dict[str, Any]], rest: str) -> list[dict[str, Any]]:
    """Return the legs with one to the subset `rest`, which replaces the leg to all instances."""
    whole = next((leg for leg in legs if _named(service, leg, ("",))), {})
    others = [leg for leg in legs if leg is not whole]
    same = next((leg for leg in others if _named(service, leg, (rest,))), None)
    if same is None:
        return [{**whole, "ServiceSubset": rest}, *others]
    same["Weight"] = same.get("Weight", 0) + whole.get("Weight", 0)
    return others


def _rest(shares: Mapping[str, float], resolver: Entry, subsets: dict[str, Any]) -> str:
    """Return the subset that gets the rest; define `others` in `subsets` when there is none."""
    default = resolver.get("DefaultSubset", "")
    if default and default not in shares:
        return str(default)
    left = [name for name in subsets if name not in shares]
    if len(left) > 1:
        raise InvalidRequest(
            f"which subset gets the rest ({', '.join(left)})? Give all but one a share"
        )
    if not left:
        subsets[OTHERS] = {"Filter": _none_of(subsets)}
    return left[0] if left else OTHERS


def _none_of(subsets: Mapping[str, Any]) -> str:
    """Return a filter for the instances that are in no other subset."""
    filters = {name: each.get("Filter", "") for name, each in subsets.items() if name != OTHERS}
    for name, text in filters.items():
        if not text:
            raise InvalidRequest(f"subset {name!r} has no filter: it contains all instances")
    return " and ".join(f"not ({text})" for text in filters.values())


def _hundredths(percent: float) -> int:
    return round(percent * 100)


def _spread(left: int, legs: Sequence[dict[str, Any]]) -> None:
    """Distribute the rest (in hundredths of a percent) to legs, in proportion to their weights."""
    weights = [_hundredths(leg.get("Weight", 0)) for leg in legs]
    if not any(weights):
        weights = [1] * len(legs)
    given = 0
    for at, leg in enumerate(legs):
        # Rounding the running total, not each part, makes the parts add up.
        until = round(left * sum(weights[: at + 1]) / sum(weights))
        leg["Weight"] = (until - given) / 100
        given = until


def shares_text(service: str, legs: Iterable[Entry]) -> str:
    """Describe the parts of a split, as in "90 % others, 10 % v2"."""
    return ", ".join(f"{leg.get('Weight', 0):g} % {_leg(service, leg)}" for leg in legs)


def _leg(service: str, leg: Entry) -> str:
    """Describe the target of a split: the subset, and the service if it is another one."""
    other, subset = leg.get("Service", ""), leg.get("ServiceSubset", "")
    if other in ("", service):
        return subset or "all instances"
    return f"{other} {subset}".rstrip()
