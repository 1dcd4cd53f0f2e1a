"""The state machine: `apply(state, command, time_ms)` runs one command and returns its changes.

`apply` is deterministic, so the same commands produce the same state on every server. It never
fails: if the rules forbid a command, the result is `Refused` and only the index and time advance.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import msgspec

from raftreg.core import events
from raftreg.core.access.declarations import COMMANDS as ACCESS
from raftreg.core.catalog.declarations import COMMANDS as CATALOG
from raftreg.core.changes import ALL, Changes, Replaced, Topic
from raftreg.core.commands import Command, EventFire, KVOp, Txn
from raftreg.core.config.declarations import COMMANDS as CONFIG
from raftreg.core.coordinates import operations as coordinates
from raftreg.core.coordinates.declarations import COMMANDS as COORDINATES
from raftreg.core.datacenters.declarations import COMMANDS as DATACENTERS
from raftreg.core.declaration import Declaration
from raftreg.core.expiry import absences
from raftreg.core.history.declarations import COMMANDS as HISTORY
from raftreg.core.kv import writes as kv
from raftreg.core.kv.declarations import COMMANDS as KV
from raftreg.core.login.declarations import COMMANDS as LOGIN
from raftreg.core.mesh.declarations import COMMANDS as MESH
from raftreg.core.migration import owners
from raftreg.core.migration.declarations import COMMANDS as MIGRATION
from raftreg.core.migration.shared_keys import ENTRY as SHARED_KEYS
from raftreg.core.prepared_queries import operations as prepared_queries
from raftreg.core.prepared_queries.declarations import COMMANDS as PREPARED_QUERIES
from raftreg.core.results import Refused, Result
from raftreg.core.sessions.declarations import COMMANDS as SESSIONS
from raftreg.core.snapshots.declarations import COMMANDS as SNAPSHOTS
from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta

__all__ = ["ALL", "DECLARATIONS", "Applied", "apply"]


class Applied(msgspec.Struct, frozen=True):
    """Outcome of a command.

    Attributes:
        result: Result for the client that proposed it.
        index: Registry index of the command. For a write that left a key unchanged, the key's
            ModifyIndex.
        topics: Topics to publish to watchers.
        deltas: Changed catalog rows, for the views of agents. Empty after a restore (`topics` holds
            `ALL`): views then load the whole catalog again.
        replaced: Changes for the history.
    """

    result: Result
    index: int
    topics: tuple[Topic, ...] = ()
    deltas: tuple[CatalogDelta, ...] = ()
    replaced: Sequence[Replaced] = ()


def apply(state: State, command: Command, time_ms: int) -> Applied:
    """Run one command.

    Args:
        state: Changed in place.
        command: The command.
        time_ms: Cluster time of the log entry in milliseconds. An earlier time than the state's
            counts as the state's.
    """
    index = state.index = state.index + 1
    state.time_ms = max(state.time_ms, time_ms)
    kind = type(command)
    changes = Changes(reversible=kind is Txn)
    declared = DECLARATIONS[kind]
    refused = None if state.former.unlimited_rows else declared.refusal(state, command)
    if declared.flaw is not None and not state.former.applies_flaws:
        refused = refused or declared.flaw_refusal(state, command)
    if SHARED_KEYS in state.config:
        refused = refused or owners.refusal(state, command)
    result = refused or declared.handler(state, command, changes)
    if changes.deltas:
        state.catalog.commit(changes, index)
        absences.follow(state, changes)
    elif state.catalog.index < state.index:  # which the handler may have raised
        state.catalog.index = state.index
    _delete_dependents(state, changes)
    if kind is KVOp and result is True and not changes.topics:
        index = kv.index_of_write(state, command)  # type: ignore[arg-type]
    return Applied(
        result, index, tuple(changes.topics), tuple(changes.deltas), changes.replaced or ()
    )


def _delete_dependents(state: State, changes: Changes) -> None:
    """Delete coordinates of removed nodes and prepared queries of ended sessions.

    It runs last, when a transaction can no longer roll back. The recorded changes name the removed
    rows.
    """
    if state.coordinates.rows:
        for delta in changes.deltas:
            if delta.kind == "node" and delta.node not in state.catalog.nodes:
                coordinates.forget(state, delta.node, changes)
    if state.queries.rows:
        for kind, name in list(changes.topics):
            if kind == "session" and name not in state.sessions:
                prepared_queries.delete_of_session(state, name, changes)


def _event_fire(state: State, command: EventFire, changes: Changes) -> bool | Refused:
    return events.fire(state.events, command.event, changes)


_DECLARED: Final[tuple[Declaration[Any], ...]] = (
    *ACCESS,
    *CATALOG,
    *CONFIG,
    *COORDINATES,
    *DATACENTERS,
    *HISTORY,
    *KV,
    *LOGIN,
    *MESH,
    *MIGRATION,
    *PREPARED_QUERIES,
    *SESSIONS,
    *SNAPSHOTS,
    Declaration(EventFire, _event_fire),
)
#: The declaration of each member of `Command`.
DECLARATIONS: Final[Mapping[type, Declaration[Any]]] = {each.kind: each for each in _DECLARED}
