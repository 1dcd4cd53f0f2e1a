"""Decides when a rollout ends with its service, and plans its deletion. Pure.

A service exists while it has an instance, routing that a person has written, or a route from
another service.
"""

from typing import Final

from raftreg.core.changes import fold
from raftreg.core.commands import ConfigBatch, ConfigDelete
from raftreg.core.config.entries import SERVICE_DEFAULTS, SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.config.entries.rollout import ROLLOUT, RolloutState
from raftreg.core.config.entry_history import Stamp
from raftreg.core.state import State
from raftreg.mesh.rollout.declared import holder
from raftreg.mesh.rollout.entries import (
    ROUTING,
    Bodies,
    StoredRollout,
    declared_bodies,
    entry_of,
    write_of,
)
from raftreg.model import ConfigEntry

#: A service with an entry may be scaled to zero, and need its split again.
KEPT_WITH_ENTRIES_S: Final = 30 * 86_400.0


def is_orphan(state: State, stored: StoredRollout) -> bool:
    """Return whether the service of a rollout no longer exists."""
    catalog, service = state.catalog, stored.service
    if catalog.instances(service) or catalog.connected(service):
        return False
    if {fold(name) for name in state.config.dependents([service])} != {fold(service)}:
        return False
    return all(_is_own(stored, entry) for entry in _entries(state, service, *ROUTING))


def kept_s(state: State, service: str) -> float:
    """Return the time for which the rollout of a service that no longer exists stays."""
    return KEPT_WITH_ENTRIES_S if _entries(state, service, SERVICE_DEFAULTS, *ROUTING) else 0.0


def deletion(state: State, stored: StoredRollout, stamp: Stamp) -> ConfigBatch:
    """Return the command that deletes a rollout, and its fields in the routing that it holds."""
    table, service = state.config, stored.service
    bodies: Bodies = declared_bodies(stored.rollout) if holder(table, service) else {}
    if is_orphan(state, stored):
        bodies = dict.fromkeys(ROUTING)
    writes = (write_of(table, kind, service, body) for kind, body in bodies.items())
    own = ConfigDelete(kind=ROLLOUT, name=service, cas=stored.index)
    return ConfigBatch(operations=(own, *filter(None, writes)), stamp=stamp)


def _entries(state: State, service: str, *kinds: str) -> list[ConfigEntry]:
    return [entry for kind in kinds if (entry := entry_of(state.config, kind, service))]


def _is_own(stored: StoredRollout, entry: ConfigEntry) -> bool:
    """Return whether only rollouts have written an entry."""
    rollout = stored.rollout
    own = {SERVICE_SPLITTER: rollout.splits_alone, SERVICE_RESOLVER: rollout.own_resolver is None}
    return (
        own.get(entry.kind, False)
        and rollout.state is not RolloutState.TAKEN_OVER
        and entry.modify_index == rollout.expected.get(entry.kind, stored.index)
    )
