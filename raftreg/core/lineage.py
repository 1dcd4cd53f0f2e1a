"""The lineage of a cluster: its id, and the clusters that it replaces since a recovery (ADR 0031).

It is part of the state, so new members get it with their first snapshot, and backups hold it.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from raftreg.core.identity import IDENTITY, identity_of
from raftreg.core.state import State

#: Key of the configuration entry that stores the lineage. Only recovered clusters have one.
LINEAGE: Final = (IDENTITY[0], "lineage")


class Lineage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Origin of a cluster.

    Attributes:
        id: Random id of the recovery that has founded it; without one, its registry's identity.
        recovered_ms: Wall time of that recovery; 0 if there was none.
        replaces: Ids of the former clusters and of their members, the newest first.
        addresses: Raft addresses of these members, the newest first.
    """

    id: str = ""
    recovered_ms: int = 0
    replaces: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()

    def marks(self, members: Iterable[str]) -> tuple[str, ...]:
        """Return the ids of which any one in a `replaces` means this cluster.

        A cluster that was never recovered has no id that lasts: a restore through the log changes
        the identity of its registry, and all of its members can be replaced.

        Args:
            members: Ids of its servers.
        """
        return (self.id,) if self.recovered_ms else tuple(filter(None, (self.id, *members)))


def lineage_of(state: State) -> Lineage:
    """Return the lineage of a registry's cluster."""
    if (entry := state.config.get(LINEAGE)) is not None:
        with suppress(msgspec.ValidationError):
            return msgspec.convert(entry.body, Lineage)
    return Lineage(id=identity_of(state))
