"""The routing of a service as people have declared it, without the fields of its rollout. Pure.

A rollout *holds* the splitter and the resolver of its service from its start until it is deleted,
its split is removed, or somebody else writes the routing. Meanwhile its entry keeps the declared
bodies. `raftreg config write` reads and writes those, so that the rollout's subsets and weights are
no drift, and the rollout goes on.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from msgspec.structs import replace

from raftreg.core.commands import ConfigDelete, ConfigSet
from raftreg.core.config.common_rules import is_http
from raftreg.core.config.entries import (
    PROXY_DEFAULTS,
    SERVICE_DEFAULTS,
    SERVICE_RESOLVER,
    SERVICE_SPLITTER,
)
from raftreg.core.config.entries.rollout import ROLLOUT, Rollout, RolloutState
from raftreg.core.config.entry_history import UNSIGNED
from raftreg.core.config.entry_table import GLOBAL, ConfigTable, Key
from raftreg.core.config.entry_writes import entry_form_refusal, key_of_operation
from raftreg.core.results import quoted
from raftreg.errors import Conflict, InvalidRequest
from raftreg.mesh.rollout.entries import (
    ROUTING,
    Bodies,
    StoredRollout,
    change,
    declared_bodies,
    entry_of,
    is_as_written,
    needed_bodies,
    stored_rollout,
)
from raftreg.mesh.rollout.machine import Event, after
from raftreg.mesh.rollout.routing import routing
from raftreg.mesh.rollout.split_plan import shares_text
from raftreg.model import ConfigEntry

type Operation = ConfigSet | ConfigDelete
type Body = Mapping[str, Any]

#: Kinds whose entries a rollout holds.
HELD: Final = (SERVICE_SPLITTER, SERVICE_RESOLVER)


def holder(table: ConfigTable, service: str) -> StoredRollout | None:
    """Return the rollout that holds the routing of a service; None if none does."""
    stored = stored_rollout(table, service)
    if stored is None or not is_as_written(table, stored):
        return None
    present = {kind: _body(entry_of(table, kind, service)) for kind in HELD}
    return stored if present != declared_bodies(stored.rollout) else None


def split_text(table: ConfigTable, service: str) -> str:
    """Return the present shares of the subsets of a service, such as `95 % others, 5 % v2`."""
    legs = (_body(entry_of(table, SERVICE_SPLITTER, service)) or {}).get("Splits", ())
    return shares_text(service, legs)


def held_text(table: ConfigTable, service: str) -> str:
    """Say that the split of a rollout decides on the calls, whatever is declared."""
    return f"its rollout keeps the split: {split_text(table, service)}"


def beside_rollouts(table: ConfigTable, operations: Sequence[Operation]) -> tuple[Operation, ...]:
    """Turn writes of declared entries into writes that keep the fields of rollouts.

    A rollout gives the routing back if it has ended and other subsets are declared to get the
    calls, or if its service no longer speaks HTTP.

    Returns:
        The given operations at their positions, followed by those of the rollouts.

    Raises:
        Conflict: A held entry does not have the index in `cas`.
        InvalidRequest: The declared routing is invalid, or can't be split.
    """
    given = {key_of_operation(each): each for each in operations}
    planned: dict[Key, Operation] = {}
    for stored in _concerned(table, given):
        service, rollout = stored.service, stored.rollout
        old = declared_bodies(rollout)
        keys = ((kind, table.spelling(kind, service)) for kind in ROUTING)
        written = {key: given[key] for key in keys if key in given}
        new = {**old, **{kind: _body(_entry(each)) for (kind, _), each in written.items()}}
        if not _speaks_http(table, given, service):
            rollout = after(rollout, Event.CHANGED, "the service no longer speaks HTTP", 0)
        elif _redirects(old, new) and not rollout.runs:
            rollout = after(rollout, Event.CHANGED, "other routing was written", 0)
        elif written:
            rollout = _rebased(stored, old, new)
        else:
            continue
        planned |= {key: _unchanged(table, key, each.cas, old) for key, each in written.items()}
        bodies = {**new, **needed_bodies(service, rollout)}
        batch = change(table, service, rollout, stored, UNSIGNED, bodies)
        planned |= {key_of_operation(each): each for each in batch.operations}
    for at, each in enumerate(operations):  # `apply` does not get the declared bodies as entries
        entry = _entry(each) if key_of_operation(each) in planned else None
        if entry and (refused := entry_form_refusal(entry)):
            raise InvalidRequest(f"Operations[{at}]: {refused.message}")
    kept = [planned.pop(key_of_operation(each), each) for each in operations]
    return (*kept, *planned.values())


def _unchanged(table: ConfigTable, key: Key, cas: int | None, declared: Bodies) -> Operation:
    """Return an operation that leaves an entry as it is; raise `Conflict` for a wrong `cas`."""
    (kind, name), entry = key, table.get(key)
    index = 0 if entry is None else entry.modify_index
    is_undeclared = kind in HELD and declared[kind] is None
    if cas not in (None, index) and not (cas == 0 and is_undeclared):
        raise Conflict(f"{kind} {quoted(name)} is not at index {cas}")
    return ConfigDelete(kind=kind, name=name) if entry is None else ConfigSet(entry=entry)


def _concerned(table: ConfigTable, given: Mapping[Key, Operation]) -> Iterator[StoredRollout]:
    """Yield the rollouts that hold routing which these operations may affect."""
    names = [name for kind, name in given if kind in (SERVICE_DEFAULTS, *ROUTING)]
    if (PROXY_DEFAULTS, GLOBAL) in given and not _speaks_http(table, given, ""):
        names += (name for name in table.names(ROLLOUT) if not table.own_protocol(name))
    services = (table.spelling(ROLLOUT, name) for name in names)
    return filter(None, (holder(table, service) for service in dict.fromkeys(services)))


def _speaks_http(table: ConfigTable, given: Mapping[Key, Operation], service: str) -> bool:
    """Return whether the calls to a service can be split after the operations."""
    keys = (SERVICE_DEFAULTS, table.spelling(SERVICE_DEFAULTS, service)), (PROXY_DEFAULTS, GLOBAL)
    entries = (_entry(given[key]) if key in given else table.get(key) for key in keys)
    return is_http(ConfigTable(filter(None, entries)).protocol(service))


def _has_new_weights(old: Bodies, new: Bodies) -> bool:
    """Return whether other weights are declared. Without any, those of the rollout stay."""
    before, now = ((each[SERVICE_SPLITTER] or {}).get("Splits", []) for each in (old, new))
    return bool(now) and (len(now) != len(before) or any(leg not in before for leg in now))


def _redirects(old: Bodies, new: Bodies) -> bool:
    """Return whether other weights are declared; without a splitter, another default subset."""
    if new[SERVICE_SPLITTER] is not None:
        return _has_new_weights(old, new)
    before, now = ((each[SERVICE_RESOLVER] or {}).get("DefaultSubset") for each in (old, new))
    return now not in (None, before)


def _rebased(stored: StoredRollout, old: Bodies, new: Bodies) -> Rollout:
    """Return a rollout with other declared routing. Its split stays, but for declared weights."""
    own_splitter, own_resolver = new[SERVICE_SPLITTER], new[SERVICE_RESOLVER]
    split, resolver = routing(stored.service, replace(stored.rollout, state=RolloutState.UNDONE))
    splitter = dict(own_splitter or {})
    if not _has_new_weights(old, new):
        splitter["Splits"] = split["Splits"]
    former, wanted = ((each[SERVICE_RESOLVER] or {}).get("Subsets", {}) for each in (old, new))
    # A subset of the rollout stays. So does one that is no longer declared, while it has a leg.
    legs = {leg.get("ServiceSubset") for leg in split["Splits"]}
    subsets = wanted | {
        name: subset
        for name, subset in resolver["Subsets"].items()
        if (name in legs and name not in wanted) or subset != former.get(name) == wanted.get(name)
    }
    return replace(
        stored.rollout,
        splitter=splitter,
        resolver={**(own_resolver or {}), "Subsets": subsets},
        splits_alone=own_splitter is None,
        own_splitter=own_splitter,
        own_resolver=own_resolver,
        rebased_from=stored.index,
    )


def _entry(operation: Operation) -> ConfigEntry | None:
    return operation.entry if isinstance(operation, ConfigSet) else None


def _body(entry: ConfigEntry | None) -> Body | None:
    return None if entry is None else entry.body
