"""Records of the history: one for each row that a command has replaced.

All servers derive the same records from a command, in the same order. So an index and a position
name a record on every server. New fields of a record come last, where older versions ignore them.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, Literal, get_args

import msgspec
from msgspec.structs import replace

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.changes import Action, Cause, Caused, DeletedTree, Note, Replaced, action_of
from raftreg.core.history.causes import Removals
from raftreg.core.history.origin import Actor, Origin
from raftreg.core.history.row_diff import Changed, diff_of
from raftreg.core.history.why import address_of, check_text
from raftreg.core.kv.reserved_keys import is_reserved
from raftreg.core.limits.sizes import without_tags
from raftreg.model import Check, KVEntry, Node, ServiceInstance, Session, Status

#: Each part has a file, so that busy keys can't displace the other records.
Part = Literal["keys", "catalog", "other"]
PARTS: Final[tuple[Part, ...]] = get_args(Part)
#: Index and position of a record.
Place = tuple[int, int]
#: A position after all records of a command.
END: Final = 1 << 40

_Pair = tuple[Any, Any]
#: The first and the last entry of a key, and the cause of its last change.
_KeyChange = tuple[KVEntry | None, KVEntry | None, Cause | None]
#: A change that is not about a key, with its cause.
_Other = tuple[_Pair | Note, Cause | None]
_Row = Node | ServiceInstance | Check | Session
_encode: Final = msgspec.msgpack.Encoder().encode


class Record(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """The change of a row. A record has no value of a key and no secret.

    Attributes:
        kind: "key", "node", "instance", "check", "session", or the kind of a `Note`. A hidden
            record of the kind "proxy" lets a service find its former sidecars.
        name: Key or id of the row. For "proxy", the sidecar's own service.
        born: ModifyIndex of the replaced row, which was present from then until before `index`.
            0 if there is no row that a read of the past needs.
        detail: For a key "locked", "unlocked", "held", "ttl" or ""; else a part of the summary.
        tree: For a key of a deleted tree: length of the prefix, first position, number of keys.
        fails: The check got a new status, which is not passing.
        cause: None if there is none, or if it follows from `actor` or `tree`.
        former_address: Host and port of an instance, if the change has replaced them.
        differences, is_cut: See `diff_of`.
    """

    index: int
    position: int
    time_ms: int
    actor: Actor
    kind: str
    action: Action
    name: str
    born: int = 0
    detail: str = ""
    tree: tuple[int, int, int] | None = None
    service: str = ""
    node: str = ""
    fails: bool = False
    cause: Cause | None = None
    former_address: str = ""
    differences: tuple[Changed, ...] = ()
    is_cut: bool = False

    @property
    def place(self) -> Place:
        """Index and position, which order the records."""
        return self.index, self.position


#: A record and the replaced row as msgpack. The row is b"" if it was not kept, and None if it was
#: erased or has expired.
Stored = tuple[Record, bytes | None]


def records_of(
    index: int, origin: Origin, replaced: Sequence[Replaced], keeps_values: bool
) -> Iterable[tuple[Part, Record, bytes]]:
    """Return the records of a command, each with its part and its replaced row."""
    if len(replaced) == 1 and type(pair := replaced[0]) is tuple:
        old, new = pair
        if type(new) is KVEntry and not is_reserved(new.key):  # most commands: saves CPU time
            former = _encode(old) if keeps_values and old else b""
            return (("keys", _key_record(index, 0, origin, new.key, old, new), former),)
    return _records(index, origin, replaced, keeps_values)


def _records(
    index: int, origin: Origin, replaced: Sequence[Replaced], keeps_values: bool
) -> Iterator[tuple[Part, Record, bytes]]:
    keys, trees, others = _net_changes(replaced)
    actors = {key: replace(origin.actor, reported=by) for by, rows in origin.rows for key in rows}
    origin = replace(origin, actor=actors.get("", origin.actor))
    position = 0
    for part, record, former in _other_records(origin.actor, actors, others) if others else ():
        if record is not None:
            record.index, record.position, record.time_ms = index, position, origin.time_ms
            yield part, record, former
        position += 1
    for prefix, entries in trees.items():
        tree = (len(prefix), position, len(entries))
        for key, entry in entries.items():
            record = _key_record(index, position, origin, key, entry, None)
            record.tree = tree
            yield "keys", record, _encode(entry) if keeps_values else b""
            position += 1
    for key, (old, new, cause) in keys.items():
        if old is not new:
            record = _key_record(index, position, origin, key, old, new)
            record.cause = cause
            yield "keys", record, _encode(old) if keeps_values and old else b""
            position += 1


def _net_changes(
    replaced: Sequence[Replaced],
) -> tuple[dict[str, _KeyChange], dict[str, dict[str, KVEntry]], list[_Other]]:
    """Return the change of each key, deleted trees by prefix, and other changes.

    A key occurs once, however often a transaction has written it.
    """
    keys: dict[str, _KeyChange] = {}
    trees: dict[str, dict[str, KVEntry]] = {}
    others: list[_Other] = []
    for each, cause in _with_causes(replaced):
        if isinstance(each, DeletedTree):
            entries = {row.key: row for row in each.entries if not is_reserved(row.key)}
            keys |= {key: (keys[key][0], None, cause) for key in keys if entries.pop(key, None)}
            trees.setdefault(each.prefix, entries)  # a second deletion finds only written keys
        elif isinstance(each, Note) or not isinstance(row := each[0] or each[1], KVEntry):
            others.append((each, cause))
        elif not is_reserved(row.key):
            first = keys.get(row.key, each)[0]
            for entries in trees.values():
                first = entries.pop(row.key, first)
            keys[row.key] = (first, each[1], cause)
    return keys, trees, others


def _with_causes(
    replaced: Sequence[Replaced], cause: Cause | None = None
) -> Iterator[tuple[_Pair | DeletedTree | Note, Cause | None]]:
    for each in replaced:
        if isinstance(each, Caused):
            yield from _with_causes(each.replaced, each.cause)
        else:
            yield each, cause


def _key_record(
    index: int, position: int, origin: Origin, key: str, old: KVEntry | None, new: KVEntry | None
) -> Record:
    before, after = old and old.session, new and new.session
    if before or after:
        detail = "held" if before == after or not new else "locked" if after else "unlocked"
    else:
        detail = "ttl" if (old and old.ttl_ms) or (new and new.ttl_ms) else ""
    born, action = old.modify_index if old else 0, action_of(old, new)
    return Record(index, position, origin.time_ms, origin.actor, "key", action, key, born, detail)


def _other_records(
    actor: Actor, actors: dict[str, Actor], changes: list[_Other]
) -> Iterator[tuple[Part, Record | None, bytes]]:
    """Yield the records that are not about keys, without place and time.

    None stands for a write without a change. It takes a position, as it does on servers of 0.5.
    """
    removals = Removals(each[0] for each, _ in changes if isinstance(each, tuple) and not each[1])
    for each, cause in changes:
        if isinstance(each, Note):
            record = Record(0, 0, 0, actor, each.kind, each.action, each.name, detail=each.detail)
            record.service, record.cause = each.service, cause
            if diff := diff_of(each):
                record.differences, record.is_cut = diff
            yield "other", record if diff else None, b""
        else:
            for record, former in _catalog_records(actor, actors, *each):
                record.cause = cause
                if record.kind in ("instance", "check") and record.action != "created":
                    _explain(record, removals, *each)
                yield "catalog", record, former


def _explain(
    record: Record, removals: Removals, old: ServiceInstance | Check, new: _Row | None
) -> None:
    """Set the cause of a record of a deleted or replaced row."""
    if new is None:
        record.cause = removals.cause_of(old, record.actor)
    elif record.action == "deleted":
        owner = "instance or host" if isinstance(old, Check) else "service"
        record.cause = Cause(f"another {owner} took its id")
    elif isinstance(old, ServiceInstance) and isinstance(new, ServiceInstance):
        before, after = address_of(old), address_of(new)
        if before != after:
            record.former_address = before
            record.cause = Cause(f"its id was registered again: {after} replaced {before}")


def _catalog_records(
    actor: Actor, actors: dict[str, Actor], old: _Row | None, new: _Row | None
) -> Iterator[tuple[Record, bytes]]:
    """Yield the records of a row of the catalog, or of a session.

    A row that moves to another service is deleted and created, since other callers may read it.
    """
    if old and new and _owner(old) != _owner(new):
        yield from _catalog_records(actor, actors, old, None)
        old = None
    row, action = new or old, action_of(old, new)
    assert row is not None
    record = Record(0, 0, 0, actor, "", action, "", old.modify_index if old else 0)
    match row:
        case Session():
            record.kind, record.name, record.node = "session", row.id, row.node
            record.detail, record.born, old = row.name, 0, None
        case Node():
            record.kind, record.name, record.node = "node", row.name, row.name
            record.detail = _differences(old, new)
        case ServiceInstance():
            record.kind, record.name, record.node = "instance", row.id, row.node
            record.service, record.detail = row.name, _differences(old, new)
            record.actor = actors.get(f"service {row.id}", record.actor)
        case Check():
            record.kind, record.name, record.node = "check", row.check_id, row.node
            has_turned = not isinstance(old, Check) or old.status is not row.status
            record.service, record.detail = row.service_name, _check_detail(row, action, has_turned)
            record.fails = has_turned and row.status is not Status.PASSING
            if action != "changed":
                record.actor = actors.get(f"service {row.service_id}", record.actor)
            record.actor = actors.get(f"check {row.check_id}", record.actor)
    if isinstance(old, ServiceInstance) and (served := mesh_service(old)):
        yield replace(record, kind="proxy", name=old.name, service=served), b""
    yield record, _encode(without_tags(old) if isinstance(old, Check) else old) if old else b""


def _owner(row: _Row) -> object:
    return (row.service_name, row.service_id) if isinstance(row, Check) else row.name


def _differences(old: _Row | None, new: _Row | None) -> str:
    """Return the names of the fields that have changed; "" for a new or a deleted row."""
    names = old.__struct_fields__ if old and new else ()
    changed = (name for name in names if getattr(old, name) != getattr(new, name))
    return ", ".join(name.replace("_", " ") for name in changed if name != "modify_index")


def _check_detail(check: Check, action: Action, has_turned: bool) -> str:
    """Return the whole summary of a change of a check."""
    if action == "deleted":
        is_mode = is_maintenance(check.check_id)
        text = "maintenance ended" if is_mode else f'check "{check.name or check.check_id}" removed'
    else:
        text = check_text(check, f" is {'' if has_turned else 'still '}{check.status.value}")
    return f"{check.service_id}{' on ' if check.service_id else ''}{check.node}: {text}"
