"""The identity of a registry: indexes are comparable only within the same identity.

Agents resume their views with an index and this identity. It is created once for a new registry. A
restore assigns a new one: the registry of the snapshot may still exist, and both would continue to
count from the same index. The id of the cluster stays (`raftreg.core.snapshots.lineage`).
"""

from collections.abc import Mapping

from raftreg.core.state import State
from raftreg.model import ConfigEntry

#: Key of the configuration entry that stores the identity. `/v1/config` does not show it.
IDENTITY = ("raftreg-registry", "identity")


def identity_entry(name: str, *, index: int = 0) -> ConfigEntry:
    """Return the configuration entry that stores the identity."""
    kind, entry_name = IDENTITY
    return ConfigEntry(
        kind=kind, name=entry_name, body={"id": name}, create_index=index, modify_index=index
    )


def identity_of(state: State) -> str:
    """Return the identity of a registry; "" if it has none yet."""
    return identity_in(state.config)


def identity_in(entries: Mapping[tuple[str, str], ConfigEntry]) -> str:
    """Return the identity in the configuration entries of a registry; "" if they have none."""
    entry = entries.get(IDENTITY)
    return "" if entry is None else str(entry.body.get("id", ""))


def is_new(state: State) -> bool:
    """Return whether a cluster that leaves the first feature level is new, and not upgraded.

    A new cluster has no identity yet. Logs of versions 0.4 and 0.5 may write it before the level
    rises, and then mark it as the first one.
    """
    entry = state.config.get(IDENTITY)
    return entry is None or "first" in entry.body
