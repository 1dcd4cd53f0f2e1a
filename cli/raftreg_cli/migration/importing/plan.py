"""Compares the objects of Consul with those of raftreg, and returns what an import writes. Pure.

Each change is tried on a copy of raftreg's state, by the rules that servers apply. So the plan says
beforehand what they would refuse, and orders the changes so that each link has its target.

The import remembers the ModifyIndex of everything that it writes. An object with another index was
changed in raftreg since, and stays. One that is gone was deleted in raftreg, and is not created
again: it may be a revoked token.
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from typing import Any, Final

import msgspec

from raftreg.core import levels
from raftreg.core.apply import apply
from raftreg.core.config.entries import KINDS
from raftreg.core.results import Refused
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.model import ConfigEntry
from raftreg_cli.migration.importing.denials import stand_in
from raftreg_cli.migration.importing.objects import (
    Kind,
    Record,
    Row,
    can_be_deleted,
    command,
    content,
    id_of,
    is_fixed,
    is_untouched,
    key_of,
    linked_by_name,
    present,
    put,
    record_of,
    stored,
    with_id_of,
)

#: Kind and id of an object in Consul, such as "policy/0f3c…" or "service-router/web".
Key = str
_FIELDS_MAX: Final = 3


class Item(msgspec.Struct, frozen=True):
    """An object in a report.

    Attributes:
        name: Kind and name, for a token its accessor: "policy/web", "service-router/web".
        description: Description of a token; "" for other objects.
        reason: Why it is not written; "" if it is.
    """

    name: str
    description: str = ""
    reason: str = ""


class Write(msgspec.Struct, frozen=True):
    """An object to write.

    Attributes:
        kind, key, item: What it is.
        target: Its id in raftreg, or the name of a configuration entry.
        body: Body of the request. It may have a secret: never show it.
        old_index: ModifyIndex of the object that is replaced or deleted; None: there is none.
    """

    kind: Kind
    key: Key
    item: Item
    target: str
    body: Row
    old_index: int | None


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """Result of a comparison.

    Attributes:
        writes: Objects to write, in this order.
        equal: ModifyIndex of the objects that are equal in both registries.
        kept: Objects that were changed or deleted in raftreg.
        impossible: Objects that raftreg can't have.
        gone: Imported objects that Consul no longer has, and that are unchanged in raftreg.
    """

    writes: Sequence[Write]
    equal: Mapping[Key, int]
    kept: Sequence[Item]
    impossible: Sequence[Item]
    gone: Sequence[Write]


Objects = Mapping[Kind, Sequence[Row]]


def plan(
    consul: Objects,
    raftreg: Objects,
    imported: Mapping[Key, int],
    *,
    now_ms: int,
    replaced: Container[str] = (),
) -> Plan:
    """Compare both registries.

    Args:
        consul: All objects of Consul, tokens with their secrets.
        raftreg: All objects of raftreg. A token has its secret if it is that of a token of Consul.
        imported: ModifyIndex of the objects that an import has written, by key.
        now_ms: Milliseconds since the Unix epoch.
        replaced: Names (see `Item`) of objects to write although they were changed in raftreg.
    """
    return _Planner(raftreg, imported, now_ms, replaced).plan(consul)


def key(kind: Kind, row: Row) -> Key:
    """Return the key of an object of either registry."""
    found = id_of(kind, row)
    return found if kind is Kind.ENTRY else f"{kind.value}/{found}"


class _Planner:
    """Makes one plan."""

    def __init__(
        self, raftreg: Objects, imported: Mapping[Key, int], now_ms: int, replaced: Container[str]
    ) -> None:
        self._state = state = State()
        state.level, state.time_ms = levels.NEWEST, now_ms
        self._imported = imported
        self._replaced = replaced
        self._present: dict[Key, tuple[Kind, Row]] = {}
        for kind in Kind:
            for row in raftreg.get(kind, ()):
                self._present[key(kind, row)] = kind, row
                if not is_fixed(kind, row):
                    put(state, stored(kind, row, state))
        #: Keys of raftreg's objects that Consul has, too, maybe with another id.
        self._matched: set[Key] = set()
        self._writes: list[Write] = []
        self._equal: dict[Key, int] = {}
        self._kept: list[Item] = []
        self._impossible: list[Item] = []

    def plan(self, consul: Objects) -> Plan:
        """Return the plan for all objects of Consul."""
        for kind in Kind:
            rows = [row for row in consul.get(kind, ()) if not is_fixed(kind, row)]
            if kind is Kind.ENTRY:
                self._plan_entries(rows)
                continue
            for row in rows:
                if refusal := self._plan_one(kind, row):
                    self._refuse(kind, row, refusal)
        known = {key(kind, row) for kind in Kind for row in consul.get(kind, ())}
        return Plan(
            writes=self._writes,
            equal=self._equal,
            kept=self._kept,
            impossible=self._impossible,
            gone=tuple(self._gone(known)),
        )

    def _plan_entries(self, rows: Iterable[Row]) -> None:
        """Plan configuration entries, which may need each other in any order."""
        order = list(KINDS)
        waiting = sorted(
            rows, key=lambda row: order.index(row["Kind"]) if row["Kind"] in order else len(order)
        )
        refusals: dict[Key, str] = {}
        while waiting:
            refusals = {key(Kind.ENTRY, row): self._plan_one(Kind.ENTRY, row) for row in waiting}
            left = [row for row in waiting if refusals[key(Kind.ENTRY, row)]]
            if len(left) == len(waiting):
                break
            waiting = left
        for row in waiting:
            reason, planned = refusals[key(Kind.ENTRY, row)], len(self._writes)
            if closed := stand_in(row):
                self._plan_one(Kind.ENTRY, closed)
                if len(self._writes) > planned or key(Kind.ENTRY, row) in self._equal:
                    reason += ". In its place, an intention denies all calls"
            self._refuse(Kind.ENTRY, row, reason)

    def _plan_one(self, kind: Kind, row: Row) -> str:
        """Plan an object; return "", or why raftreg can't have it."""
        try:
            record = record_of(kind, row, self._state)
        except InvalidRequest as error:
            return error.message
        own = key(kind, row)
        old = present(self._state, record)
        if old is not None:
            record = with_id_of(record, old)
            self._matched.add(_key(kind, old))
            if content(old) == content(record):
                self._equal[own] = old.modify_index
                return ""
        item = _item(kind, row)
        reason = self._changed_here(kind, own, old, record)
        if reason and item.name not in self._replaced:
            self._kept.append(msgspec.structs.replace(item, reason=reason))
            return ""
        applied = apply(self._state, command(record, update=old is not None), 0)
        if isinstance(applied.result, Refused):
            return applied.result.message
        index = None if old is None else old.modify_index
        body = linked_by_name(row) if kind in (Kind.ROLE, Kind.TOKEN) else row
        self._writes.append(Write(kind, own, item, key_of(record), body, index))
        return ""

    def _changed_here(self, kind: Kind, own: Key, old: Record | None, new: Record) -> str:
        """Return how an object was changed in raftreg; "" if it was not.

        An object that was created again in Consul has another id there than at its import.
        """
        index = self._imported.get(own)
        if old is None:
            return "" if index is None else "deleted in raftreg"
        as_imported = old.modify_index in (index, self._imported.get(_key(kind, old)))
        if as_imported or (index is None and is_untouched(old)):
            return ""
        return f"differs in raftreg: {', '.join(_differing(old, new)[:_FIELDS_MAX])}"

    def _refuse(self, kind: Kind, row: Row, reason: str) -> None:
        self._impossible.append(_item(kind, row, reason))

    def _gone(self, known: Container[Key]) -> Iterable[Write]:
        """Yield the deletions of imported objects, those that link to others first."""
        for own in reversed(self._present):
            kind, row = self._present[own]
            index = row["ModifyIndex"]
            is_gone = own not in known and own not in self._matched and can_be_deleted(kind, row)
            if is_gone and self._imported.get(own) == index:
                target = row["Name"] if kind is Kind.ENTRY else id_of(kind, row)
                yield Write(kind, own, _item(kind, row), target, row, index)


def _key(kind: Kind, record: Record) -> Key:
    return f"{record.kind if isinstance(record, ConfigEntry) else kind.value}/{key_of(record)}"


def _item(kind: Kind, row: Row, reason: str = "") -> Item:
    if kind is Kind.TOKEN:
        return Item(key(kind, row), row.get("Description") or "", reason)
    named = row.get("Name") and kind is not Kind.ENTRY
    return Item(f"{kind.value}/{row['Name']}" if named else key(kind, row), "", reason)


def _differing(old: Record, new: Record) -> list[str]:
    """Return the names of the fields that differ."""
    before, after = _fields(content(old)), _fields(content(new))
    return [name for name in {**after, **before} if before.get(name) != after.get(name)]


def _fields(value: Any) -> dict[str, Any]:
    return value if isinstance(value, dict) else msgspec.structs.asdict(value)
