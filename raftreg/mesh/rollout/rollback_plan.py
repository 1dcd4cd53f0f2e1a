"""Finds the versions of a service's router, splitter and resolver that undo its last change. Pure.

The versions are objects of the API (`GET /v1/mesh/config/:kind/:name/versions`): servers and the
command line decide by the same code.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final

#: Kinds of the entries that say where the calls of a service go.
ROUTING_KINDS: Final = ("service-router", "service-splitter", "service-resolver")
Versions = Sequence[Mapping[str, Any]]


def steps_back(known: Mapping[str, Versions]) -> dict[str, int]:
    """Return the entries to restore with their revisions; 0: the entry did not exist.

    Entries that were written together are restored together. Each further step undoes the change
    before. The result is empty if no earlier version is known.

    Args:
        known: The versions of each kind, the newest first.
    """
    places = {kind: place for kind, each in known.items() if (place := _place(each)) is not None}
    made = {kind: known[kind][place]["Revision"] for kind, place in places.items()}
    newest = max(made.values(), default=0)
    steps = {kind: _before(known[kind], places[kind]) for kind in made if made[kind] == newest}
    return {kind: revision for kind, revision in steps.items() if revision is not None}


def last_change(known: Mapping[str, Versions]) -> int:
    """Return the revision of the newest version of all entries; 0 without any."""
    return max((int(each[0]["Revision"]) for each in known.values() if each), default=0)


def _place(versions: Versions) -> int | None:
    """Return the position of the version that wrote the present content; None: there was none.

    A restored version counts as its original, so that repeated rollbacks go further back.
    """
    place = 0
    while place < len(versions):
        origin = versions[place].get("RestoredFrom")
        if origin is None:
            return place
        older = (at for at in range(place, len(versions)) if versions[at]["Revision"] <= origin)
        place = next(older, len(versions))
    return None


def _before(versions: Versions, place: int) -> int | None:
    """Return the revision before a position; 0: there was no entry; None: it is unknown."""
    if place + 1 < len(versions):
        return int(versions[place + 1]["Revision"])
    return 0 if versions[place]["Change"] == "created" else None
