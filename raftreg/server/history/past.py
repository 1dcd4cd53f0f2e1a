"""Queries of the past, which run in the history's thread.

The rows at an index are the present rows that were not changed since, and the stored rows that were
replaced since. So no baseline is needed, and a gap can only leave out rows.
"""

import re
from collections.abc import Iterable, Sequence
from copy import copy
from typing import Any, Final

from raftreg.core.catalog.table import Catalog
from raftreg.core.changes import fold
from raftreg.core.history.ages import VALUES_MS
from raftreg.core.history.records import Record, Stored
from raftreg.core.kv.key_ranges import KeyRange
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import Gone, TooLarge
from raftreg.model import Check, KVEntry, Node, ServiceInstance
from raftreg.schema.config.author import UNDO_AUTHOR
from raftreg.server.history.file import HistoryFile
from raftreg.server.history.table import Table, Where, of_keys, of_nodes, of_service, present_at

ROWS_MAX: Final = 100_000
BYTES_MAX: Final = 64 << 20
#: A key with more undone writes than this counts as changed.
_UNDONE_MAX: Final = 32
_UNDO: Final = re.compile(UNDO_AUTHOR + "([0-9]{1,18})")

_DECODERS: Final = {
    kind: MsgpackDecoder[Any](row).decode
    for kind, row in (
        ("key", KVEntry),
        ("node", Node),
        ("instance", ServiceInstance),
        ("check", Check),
    )
}


def service_at(file: HistoryFile, present: Catalog, name: str, index: int) -> Catalog:
    """Return a catalog with a service as it was at an index, with its sidecars and hosts.

    Raises:
        Gone, Busy: One of its rows was erased, or a missed erasure may name it.
    """
    table, then = file.table, present_at(index, present.index)
    stored = _all(table, [then & of_service(name)])
    sidecars = {fold(record.name) for record, _ in stored if record.kind == "proxy"}
    sidecars |= {fold(row.name) for row in present.connected(name)}
    stored += _all(table, [then & of_service(each) for each in sidecars - {fold(name)}])

    def rows(kind: str, now: Iterable[Any]) -> list[Any]:
        found = [_DECODERS[kind](row) for record, row in stored if row and record.kind == kind]
        return found + [copy(row) for row in now if row and row.modify_index <= index]

    instances = rows("instance", (*present.instances(name), *present.connected(name)))
    hosts = list({row.node for row in instances})
    stored += _all(table, [then & of_service("") & of_nodes(hosts)])
    file.check_shown(stored)
    if any(row is None for _, row in stored):
        raise Gone("former rows of this service, or of its sidecars or hosts, were erased")
    catalog = Catalog(index)
    catalog.load(rows("node", map(present.nodes.get, hosts)), (), ())
    instances = [row for row in instances if row.node in catalog.nodes]
    owners = {(row.node, service_id) for row in instances for service_id in (row.id, "")}
    checks = rows("check", (row for key in owners for row in present.checks_of_instance(*key)))
    catalog.load((), instances, (row for row in checks if (row.node, row.service_id) in owners))
    return catalog


def replaced_keys(table: Table, ranges: Sequence[KeyRange], index: int, now: int) -> list[Stored]:
    """Return the entries that were present at an index and replaced until now, by key."""
    return _all(table, [present_at(index, now) & of_keys(each) for each in ranges])


def undone_since(table: Table, keys: Iterable[str], index: int, now: int) -> dict[str, int | None]:
    """Return the keys that have records after an index, and whether those were all undone.

    If so, the value is the key's ModifyIndex after the last undo, or 0 if that has deleted the key.
    Otherwise it is None. An undo leads back to the record before the write that its author names.
    """
    last: dict[str, int] = {}
    changed: list[str] = []
    ends = dict.fromkeys(keys, now + 1)
    for _ in range(_UNDONE_MAX):
        records, ends = [*table.last_of_keys(index, ends)], {}
        for record in records:
            last.setdefault(record.name, 0 if record.action == "deleted" else record.index)
            undo = _UNDO.fullmatch(record.actor.reported.author if record.actor.reported else "")
            if undo and index < int(undo[1]) < record.index:
                ends[record.name] = int(undo[1])
            else:
                changed.append(record.name)
        if not ends:
            break
    return {**last, **dict.fromkeys((*changed, *ends))}


def former_entry(record: Record, row: bytes | None, now_ms: int) -> KVEntry | str:
    """Return the entry that a change has replaced, or the end of "its former value …".

    The files keep a value by cluster time, which stands still while the cluster is down. So the
    wall clock decides here, where a wrong one destroys nothing.
    """
    if record.time_ms < now_ms - VALUES_MS:
        return f"has expired after {VALUES_MS // 3_600_000} h"
    if not row:
        return "was erased" if row is None else "was not kept"
    entry: KVEntry = _DECODERS["key"](row)
    return entry


def _all(table: Table, conditions: Iterable[Where]) -> list[Stored]:
    """Return all records for some conditions on their names. Raises `TooLarge` above a limit."""
    found: list[Stored] = []
    room_bytes = BYTES_MAX
    for where in conditions:
        limit = ROWS_MAX + 1 - len(found)
        rows, is_cut = table.select(where, "by_name", "name, idx, pos", limit, room_bytes)
        room_bytes -= sum(len(row or b"") for _, row in rows)
        if is_cut or room_bytes <= 0:
            raise TooLarge(
                f"more than {ROWS_MAX} rows or {BYTES_MAX >> 20} MiB have changed since then: "
                "ask for a longer prefix"
            )
        found += rows
    return found
