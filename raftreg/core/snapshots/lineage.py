"""The lineage of a cluster: its id, and the clusters that it replaces since a recovery (ADR 31).

It is part of the state, so new members get it with their first snapshot, and backups hold it.
"""

from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec

from raftreg.core.identity import IDENTITY, identity_in
from raftreg.core.state import State
from raftreg.model import ConfigEntry, Lineage

#: Key of the configuration entry that stores the lineage. A recovery or a restore writes it.
LINEAGE: Final = (IDENTITY[0], "lineage")


def lineage_of(state: State) -> Lineage:
    """Return the lineage of a registry's cluster."""
    return lineage_in(state.config)


def lineage_in(entries: Mapping[tuple[str, str], ConfigEntry]) -> Lineage:
    """Return the lineage in the configuration entries of a registry."""
    if (entry := entries.get(LINEAGE)) is not None:
        with suppress(msgspec.ValidationError):
            return msgspec.convert(entry.body, Lineage)
    return Lineage(id=identity_in(entries))


def put_lineage(state: State, lineage: Lineage) -> None:
    """Store a lineage at the present index."""
    state.config[LINEAGE] = lineage_entry(lineage, state.index)


def lineage_entry(lineage: Lineage, index: int = 0) -> ConfigEntry:
    """Return the configuration entry that stores a lineage."""
    body = msgspec.json.decode(msgspec.json.encode(lineage))
    return ConfigEntry(
        kind=LINEAGE[0], name=LINEAGE[1], body=body, create_index=index, modify_index=index
    )
