"""Plans the undo of the last change of a service's router, splitter and resolver. Pure.

An undo restores the earlier entries, with one exception. Without a split all instances share the
calls, also those of the version that the undo is meant to take back. So an undo keeps the first
split, with all calls at the old version, and keeps the subsets that exclude the new version.

The versions are objects of the API (`GET /v1/mesh/config/:kind/:name/versions`).
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.config.owners import owner_of, with_owner
from raftreg.errors import Conflict
from raftreg.mesh.rollout.entries import Bodies
from raftreg.mesh.rollout.split_plan import OTHERS, Entry, unmarked

Versions = Sequence[Mapping[str, Any]]


class Undo(msgspec.Struct, frozen=True):
    """The writes of an undo.

    Attributes:
        undone: Revision of the change that is undone.
        bodies: The new bodies by kind; None deletes the entry.
        origins: The revisions that the bodies come from, by kind; 0: the entry did not exist.
    """

    undone: int
    bodies: Bodies
    origins: Mapping[str, int]


def plan_undo(
    service: str,
    known: Mapping[str, Versions],
    present: Bodies,
    body_at: Callable[[str, int], Entry | None],
) -> Undo | None:
    """Plan the next undo; None if no earlier version differs from the present entries.

    Args:
        service: Name of the service.
        known: The versions of each kind, the newest first.
        present: The present body of each kind; None for a missing entry.
        body_at: Returns the body of a kind at a revision; None if there was no entry.

    Raises:
        Conflict: The undo would give calls to all instances, and the old version is not clear.
    """
    history = {kind: list(versions) for kind, versions in known.items()}
    while origins := steps_back(history):
        wanted = {**present, **{kind: body_at(kind, at) for kind, at in origins.items()}}
        if _spreads_calls(service, present, wanted):
            wanted[SERVICE_SPLITTER] = _to_old_version(service, present, wanted)
        wanted[SERVICE_RESOLVER] = _with_needed_subsets(service, present, wanted)
        bodies = {kind: wanted[kind] for kind in origins if wanted[kind] != present[kind]}
        if bodies:
            return Undo(max(_made_at(history).values()), bodies, origins)
        # Only entries that must stay are left of this change: go on with the change before.
        for kind, origin in origins.items():
            history[kind].insert(0, {"Revision": last_change(known) + 1, "RestoredFrom": origin})
    return None


def steps_back(known: Mapping[str, Versions]) -> dict[str, int]:
    """Return the entries to restore with their revisions; 0: the entry did not exist.

    Entries that were written together are restored together. Each further step undoes the change
    before. The result is empty if no earlier version is known.

    Args:
        known: The versions of each kind, the newest first.
    """
    made = _made_at(known)
    newest = max(made.values(), default=0)
    steps = {kind: _before(known[kind], newest) for kind in made if made[kind] == newest}
    return {kind: revision for kind, revision in steps.items() if revision is not None}


def last_change(known: Mapping[str, Versions]) -> int:
    """Return the revision of the newest version of all entries; 0 without any."""
    return max((int(each[0]["Revision"]) for each in known.values() if each), default=0)


def _made_at(known: Mapping[str, Versions]) -> dict[str, int]:
    """Return the revision that wrote the present content of each entry that has any.

    A restored version counts as its original, so that repeated rollbacks go further back.
    """
    found = {}
    for kind, versions in known.items():
        origin = None
        for version in versions:
            if origin is None or version["Revision"] <= origin:
                origin = version.get("RestoredFrom")
                if origin is None:
                    found[kind] = version["Revision"]
                    break
    return found


def _before(versions: Versions, revision: int) -> int | None:
    """Return the revision before another one; 0: there was no entry; None: it is unknown."""
    earlier = next((each["Revision"] for each in versions if each["Revision"] < revision), None)
    return 0 if earlier is None and versions[-1]["Change"] == "created" else earlier


def _legs(service: str, bodies: Bodies) -> list[tuple[str, float]]:
    """Return subset and weight of the legs that lead to the service itself; "": all instances."""
    default = (bodies[SERVICE_RESOLVER] or {}).get("DefaultSubset", "")
    return [
        (leg.get("ServiceSubset") or default, leg.get("Weight", 0))
        for leg in _splits(bodies)
        if _is_own(service, leg)
    ]


def _splits(bodies: Bodies) -> Sequence[Entry]:
    splitter = bodies[SERVICE_SPLITTER]
    return [{"Weight": 100.0}] if splitter is None else splitter["Splits"]


def _is_own(service: str, leg: Entry) -> bool:
    return leg.get("Service", "") in ("", service)


def _spreads_calls(service: str, present: Bodies, wanted: Bodies) -> bool:
    """Return whether calls that go to subsets now would go to all instances."""
    now, then = (
        {subset for subset, weight in _legs(service, bodies) if weight}
        for bodies in (present, wanted)
    )
    return bool(now) and "" not in now and "" in then


def _to_old_version(service: str, present: Bodies, wanted: Bodies) -> Entry:
    """Return the wanted splitter with the old version in place of all instances.

    The old version is the first part of the present split, if no other part has a larger share.
    The other parts stay with a share of 0.

    Raises:
        Conflict: The calls are not split, or the first part is not the largest.
    """
    legs = _legs(service, present)
    old, share = legs[0]
    is_split = sum(bool(weight) for _, weight in legs) > 1
    is_clear = is_split and old and share == max(weight for _, weight in legs)
    if not is_clear or wanted[SERVICE_SPLITTER] == present[SERVICE_SPLITTER]:
        raise Conflict(
            f"this undo would send the calls of {service!r} to all instances, of every version. "
            f"To take the calls from a version: raftreg mesh split {service} SUBSET=0. To go back "
            "all the same: raftreg config history, then raftreg config restore or delete"
        )
    weights = {subset: 0.0 for subset, _ in legs if subset}
    for subset, weight in _legs(service, wanted):
        weights[subset or old] = round(weights.get(subset or old, 0.0) + weight, 2)
    fields = {leg.get("ServiceSubset"): leg for leg in _splits(wanted) if _is_own(service, leg)}
    splits = [
        {**unmarked(fields.get(subset, {})), "ServiceSubset": subset, "Weight": weight}
        for subset, weight in weights.items()
    ]
    others = [leg for leg in _splits(wanted) if not _is_own(service, leg)]
    return {**_base(SERVICE_SPLITTER, present, wanted), "Splits": [*splits, *others]}


def _base(kind: str, present: Bodies, wanted: Bodies) -> Entry:
    """Return the wanted body of an entry that must stay, with the present owner."""
    return with_owner(wanted[kind] or {}, owner_of(present[kind]) or owner_of(wanted[kind]))


def _with_needed_subsets(service: str, present: Bodies, wanted: Bodies) -> Entry | None:
    """Return the wanted resolver, with the present subsets that the wanted split needs.

    It needs the subsets that it names. If it names `others`, it needs all subsets: the instances
    of a deleted subset would become a part of `others`.
    """
    resolver = wanted[SERVICE_RESOLVER]
    now, then = ((each or {}).get("Subsets", {}) for each in (present[SERVICE_RESOLVER], resolver))
    named = {subset for subset, _ in _legs(service, wanted)}
    gone = now.keys() - then.keys()
    widens_others = OTHERS in named and now.get(OTHERS) != then.get(OTHERS)
    if not (gone & named or (gone and widens_others)):
        return resolver
    kept = {name: each for name, each in now.items() if name in gone or name == OTHERS}
    return {**_base(SERVICE_RESOLVER, present, wanted), "Subsets": then | kept}
