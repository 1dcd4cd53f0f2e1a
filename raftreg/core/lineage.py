"""The lineage of a recovered cluster: the clusters that it replaces (ADR 0031).

It is part of the state, so new members get it with their first snapshot, and backups hold it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.core.identity import IDENTITY, identity_of
from raftreg.core.state import State

#: Key of the configuration entry that stores the lineage. Only recovered clusters have one.
LINEAGE: Final = (IDENTITY[0], "lineage")
#: Key in `State.lock_delays` whose delay holds for every key. No real key is empty.
ALL_KEYS: Final = ""


class Lineage(msgspec.Struct, frozen=True, kw_only=True):
    """Origin of a cluster. All fields are empty if it was never recovered.

    Attributes:
        id: Random id of the recovery that has founded the cluster.
        founded_ms: Wall time of that recovery.
        replaces: Marks of the former clusters (see `marks_of`), the newest first.
        addresses: Raft addresses of their members, the newest first.
    """

    id: str = ""
    founded_ms: int = 0
    replaces: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


def lineage_of(state: State) -> Lineage:
    """Return the lineage of a registry's cluster; an empty one if its entry is invalid."""
    entry = state.config.get(LINEAGE)
    try:
        return Lineage() if entry is None else msgspec.convert(entry.body, Lineage)
    except msgspec.ValidationError:
        return Lineage()


def marks_of(state: State, members: Iterable[str]) -> tuple[str, ...]:
    """Return the ids by which a cluster is recognised: any of them is enough.

    A cluster that was never recovered has no id that lasts. The identity of its registry changes
    with a restore through the log, and its members can all be replaced.

    Args:
        state: Its state.
        members: Ids of its servers.
    """
    own = lineage_of(state).id
    return (own,) if own else tuple(filter(None, (identity_of(state), *members)))
