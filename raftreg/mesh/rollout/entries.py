"""Reads rollouts from the configuration entries, and plans the writes that change them. Pure.

The entry of a rollout, the splitter and the resolver of its service change together, and only if
nobody has changed any of them meanwhile. So a person's command is never overwritten.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final

import msgspec

from raftreg.core.commands import ConfigBatch, ConfigDelete, ConfigSet
from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_ROUTER, SERVICE_SPLITTER
from raftreg.core.config.entries.rollout import ROLLOUT, Rollout, RolloutState
from raftreg.core.config.entries.settings import MeshConfigError
from raftreg.core.config.entry_history import Stamp
from raftreg.core.config.entry_table import ConfigTable
from raftreg.mesh.rollout.routing import routing, without_old_versions
from raftreg.model import ConfigEntry

#: Kinds that decide where the calls to a service go.
ROUTING: Final = (SERVICE_ROUTER, SERVICE_SPLITTER, SERVICE_RESOLVER)

#: Bodies of entries by kind; None: no entry.
Bodies = Mapping[str, Mapping[str, Any] | None]


class StoredRollout(msgspec.Struct, frozen=True):
    """A rollout, and the index at which it was written."""

    service: str
    rollout: Rollout
    index: int


def stored_rollout(table: ConfigTable, service: str) -> StoredRollout | None:
    """Return the last rollout of a service; None if there was none or it can't be read."""
    entry = table.get((ROLLOUT, table.spelling(ROLLOUT, service)))
    return None if entry is None else _read(entry)


def stored_rollouts(table: ConfigTable) -> Iterator[StoredRollout]:
    """Iterate over the last rollout of each service, by name."""
    for entry in table.of_kind(ROLLOUT):
        if (found := _read(entry)) is not None:
            yield found


def _read(entry: ConfigEntry) -> StoredRollout | None:
    rollout = read_rollout(entry.body)
    return None if rollout is None else StoredRollout(entry.name, rollout, entry.modify_index)


def read_rollout(body: Mapping[str, Any] | None) -> Rollout | None:
    """Return the rollout in the body of an entry; None if it can't be read."""
    try:
        found = msgspec.convert(body, Rollout)
    except msgspec.ValidationError, MeshConfigError:
        return None
    return found if 0 <= found.step < len(found.steps) else None


def begun(
    table: ConfigTable,
    service: str,
    wanted: Rollout,
    old: StoredRollout | None,
    now_ms: int,
    has_instances: Callable[[str], bool] = lambda expression: True,
) -> Rollout:
    """Return a new rollout with its number, and with the routing from before.

    Args:
        table: The present entries.
        service: Name of the service.
        wanted: The other fields of the rollout.
        old: The last rollout of the service, which has ended; None if there was none.
        now_ms: Wall time in milliseconds, for display.
        has_instances: Tells whether any instance of the service matches a filter. Versions without
            calls and instances leave the split some rollouts later.
    """
    splitter = _body(table, SERVICE_SPLITTER, service)
    resolver = _body(table, SERVICE_RESOLVER, service)
    own_splitter, own_resolver = splitter, resolver
    if splitter is not None and old is not None and is_as_written(table, old):
        own_splitter, own_resolver = declared_bodies(old.rollout).values()
        own_subsets = (own_resolver or {}).get("Subsets", {})
        splitter, resolver = without_old_versions(
            dict(splitter), dict(resolver or {}), own_subsets, has_instances
        )
    return msgspec.structs.replace(
        wanted,
        number=1 if old is None else old.rollout.number + 1,
        step_began_ms=now_ms,
        splitter=splitter,
        resolver=resolver,
        splits_alone=own_splitter is None,
        own_splitter=own_splitter,
        own_resolver=own_resolver,
    )


def declared_bodies(rollout: Rollout) -> Bodies:
    """Return the splitter and the resolver without the fields that rollouts have written."""
    if rollout.splits_alone or rollout.own_splitter is not None:
        return {SERVICE_SPLITTER: rollout.own_splitter, SERVICE_RESOLVER: rollout.own_resolver}
    # Data of format 5 has no `own_splitter`, and this one may use subsets of earlier rollouts.
    return {SERVICE_SPLITTER: rollout.splitter, SERVICE_RESOLVER: rollout.resolver}


def is_as_written(table: ConfigTable, stored: StoredRollout) -> bool:
    """Return whether the routing is still that of a rollout."""
    is_taken = stored.rollout.state is RolloutState.TAKEN_OVER
    return not is_taken and changed_kind(table, stored) is None


def changed_kind(table: ConfigTable, stored: StoredRollout) -> str | None:
    """Return the kind of an entry by which others have changed the routing; None if nobody has."""
    expected = stored.rollout.expected
    for kind in ROUTING:
        if _index(table, kind, stored.service) != expected.get(kind, stored.index):
            return kind
    return None


def change(
    table: ConfigTable,
    service: str,
    new: Rollout,
    old: StoredRollout | None,
    stamp: Stamp,
    restored: Bodies | None = None,
) -> ConfigBatch:
    """Return the command that writes a rollout and the routing that it needs.

    Args:
        table: The present entries.
        service: Name of the service.
        new: The rollout to write. Its `expected` is replaced.
        old: The present rollout, on which `new` is based.
        stamp: Author and reason, for the history.
        restored: The routing to write instead of that of the rollout.

    Raises:
        InvalidRequest: The routing can't be split.
    """
    wanted = needed_bodies(service, new) if restored is None else restored
    planned = (write_of(table, kind, service, body) for kind, body in wanted.items())
    writes = {kind: write for kind, write in zip(wanted, planned, strict=True) if write}
    expected = {
        kind: 0 if isinstance(writes.get(kind), ConfigDelete) else _index(table, kind, service)
        for kind in ROUTING
        if not isinstance(writes.get(kind), ConfigSet)
    }
    body = msgspec.to_builtins(msgspec.structs.replace(new, expected=expected))
    index = _index(table, ROLLOUT, service) if old is None else old.index
    own = ConfigSet(entry=ConfigEntry(kind=ROLLOUT, name=service, body=body), cas=index)
    return ConfigBatch(operations=(own, *writes.values()), stamp=stamp)


def needed_bodies(service: str, rollout: Rollout) -> Bodies:
    """Return the routing that a rollout needs; empty if it changes nothing."""
    if rollout.state is RolloutState.TAKEN_OVER:
        return {}
    if rollout.settled:
        return {SERVICE_SPLITTER: None, SERVICE_RESOLVER: rollout.own_resolver}
    splitter, resolver = routing(service, rollout)
    return {SERVICE_SPLITTER: splitter, SERVICE_RESOLVER: resolver}


def write_of(
    table: ConfigTable, kind: str, service: str, body: Mapping[str, Any] | None
) -> ConfigSet | ConfigDelete | None:
    """Return the operation after which an entry has this body; None if it has it already."""
    if _body(table, kind, service) == body:
        return None
    name, cas = table.spelling(kind, service), _index(table, kind, service)
    if body is None:
        return ConfigDelete(kind=kind, name=name, cas=cas)
    return ConfigSet(entry=ConfigEntry(kind=kind, name=name, body=dict(body)), cas=cas)


def entry_of(table: ConfigTable, kind: str, service: str) -> ConfigEntry | None:
    """Return an entry of a service, in any letter case of its name."""
    return table.get((kind, table.spelling(kind, service)))


def _body(table: ConfigTable, kind: str, service: str) -> Mapping[str, Any] | None:
    entry = entry_of(table, kind, service)
    return None if entry is None else entry.body


def _index(table: ConfigTable, kind: str, service: str) -> int:
    entry = entry_of(table, kind, service)
    return 0 if entry is None else entry.modify_index
