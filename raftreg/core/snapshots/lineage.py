"""The lineage of a cluster: its id, and the clusters that it replaces since a recovery (ADR 0031).

It is part of the state, so new members get it with their first snapshot, and backups hold it.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Final

import msgspec

from raftreg.core.identity import IDENTITY, identity_of
from raftreg.core.state import State
from raftreg.model import Lineage

#: Key of the configuration entry that stores the lineage. Only recovered clusters have one.
LINEAGE: Final = (IDENTITY[0], "lineage")


def lineage_of(state: State) -> Lineage:
    """Return the lineage of a registry's cluster."""
    if (entry := state.config.get(LINEAGE)) is not None:
        with suppress(msgspec.ValidationError):
            return msgspec.convert(entry.body, Lineage)
    return Lineage(id=identity_of(state))
