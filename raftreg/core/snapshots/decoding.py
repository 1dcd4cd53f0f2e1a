"""Decoding of a snapshot: checks its frames and rows, and builds the state from them."""

from __future__ import annotations

import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from functools import partial
from typing import Any

import msgspec

from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclPolicy, AclRole, AclSettings, AclToken
from raftreg.core.config.entry_history import History, Version
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.coordinates.distances import CoordinateRow
from raftreg.core.datacenters.records import Datacenter
from raftreg.core.events import Event, EventRing
from raftreg.core.history.rules import HistoryRules
from raftreg.core.kv.table import KVStore
from raftreg.core.levels import FIRST, LIMITS, NEWEST
from raftreg.core.limits.sizes import without_tags
from raftreg.core.login.records import AuthMethod, BindingRule
from raftreg.core.mesh.connect_ca import Authority
from raftreg.core.snapshots.layout import (
    FORMAT,
    FRAME,
    FRAME_BYTES_MAX,
    MAGIC,
    Header,
    KVRow,
    Table,
)
from raftreg.core.snapshots.staging import Staging
from raftreg.core.state import State
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import RaftregError
from raftreg.model import Check, ConfigEntry, KVEntry, Node, PreparedQuery, ServiceInstance, Session

_STEP_ROWS = 128
_INDEX_MAX = 1 << 62


class SnapshotError(RaftregError):
    """The bytes are not a complete snapshot of a known format."""

    code = "bad_snapshot"
    http_status = 400


class TableSummary(msgspec.Struct, frozen=True):
    """Size of a table in a snapshot."""

    rows: int
    bytes: int


class Summary(msgspec.Struct, frozen=True):
    """Contents of a snapshot.

    Attributes:
        data_format: The feature level plus one; see docs/operations/upgrades.md#data-formats.
        tables: Size of each table by name.
    """

    data_format: int
    tables: dict[str, TableSummary]


_Rows = list[Any]
_decoders: dict[Table, MsgpackDecoder[_Rows]] = {
    Table.HEADER: MsgpackDecoder(list[Header]),
    Table.KV: MsgpackDecoder(list[KVRow]),
    Table.TOMBSTONES: MsgpackDecoder(list[tuple[str, int]]),
    Table.NODES: MsgpackDecoder(list[Node]),
    Table.SERVICES: MsgpackDecoder(list[ServiceInstance]),
    Table.CHECKS: MsgpackDecoder(list[Check]),
    Table.SESSIONS: MsgpackDecoder(list[Session]),
    Table.CONFIG: MsgpackDecoder(list[ConfigEntry]),
    Table.LOCK_DELAYS: MsgpackDecoder(list[tuple[str, int]]),
    Table.LAST_CHANGES: MsgpackDecoder(list[tuple[str, str, int]]),
    Table.STAGED: MsgpackDecoder(list[bytes]),
    Table.TRAILER: MsgpackDecoder(list[dict[str, int]]),
    Table.QUERIES: MsgpackDecoder(list[PreparedQuery]),
    Table.COORDINATES: MsgpackDecoder(list[CoordinateRow]),
    Table.EVENTS: MsgpackDecoder(list[Event]),
    Table.CONNECT: MsgpackDecoder(list[Authority]),
    Table.KV_DEADLINES: MsgpackDecoder(list[tuple[str, int, int]]),
    Table.CONFIG_HISTORY: MsgpackDecoder(list[Version]),
    Table.LEVEL: MsgpackDecoder(list[int]),
    Table.ACL_SETTINGS: MsgpackDecoder(list[AclSettings]),
    Table.ACL_POLICIES: MsgpackDecoder(list[AclPolicy]),
    Table.ACL_ROLES: MsgpackDecoder(list[AclRole]),
    Table.ACL_TOKENS: MsgpackDecoder(list[AclToken]),
    Table.TAGS_OMITTED: MsgpackDecoder(list[bool]),
    Table.INVITATIONS: MsgpackDecoder(list[Invitation]),
    Table.HISTORY: MsgpackDecoder(list[HistoryRules]),
    Table.DATACENTERS: MsgpackDecoder(list[Datacenter]),
    Table.AUTH_METHODS: MsgpackDecoder(list[AuthMethod]),
    Table.BINDING_RULES: MsgpackDecoder(list[BindingRule]),
    Table.LOGIN_USES: MsgpackDecoder(list[tuple[str, int]]),
}


def restore(chunks: Iterable[bytes], cluster_level: int = NEWEST) -> State:
    """Decode a snapshot.

    Args:
        chunks: Its bytes.
        cluster_level: Feature level of the servers that must all come to the same result.

    Raises:
        SnapshotError: It is truncated, damaged or of an unknown format, it needs a higher level, or
            its rows are inconsistent.
    """
    steps = restoring(chunks, cluster_level)
    try:
        while True:
            next(steps)
    except StopIteration as end:
        state: State = end.value
        return state


def restoring(chunks: Iterable[bytes], cluster_level: int) -> Generator[None, None, State]:
    """Do the same as `restore`, in steps of about a millisecond."""
    tables: dict[Table, _Rows] = {table: [] for table in Table}
    for table, payload in _read_frames(chunks):
        rows = _decode(table, payload)
        # The catalog adds the tags again. Their copies could fill the memory before that.
        tables[table].extend(map(without_tags, rows) if table is Table.CHECKS else rows)
        yield
    header, level = _check_header(tables), _level(tables[Table.LEVEL])
    needed = max(level, LIMITS if tables[Table.TAGS_OMITTED] else FIRST)
    if needed > cluster_level:
        raise SnapshotError(
            f"the snapshot needs feature level {needed}, and this cluster works at "
            f"{cluster_level}: upgrade all servers, and remove their feature_level_max"
        )
    try:
        return (yield from _build(header, level, tables))
    except (KeyError, ValueError) as error:
        raise SnapshotError(f"the rows of the snapshot contradict each other: {error}") from error


def summary(chunks: Iterable[bytes]) -> Summary:
    """Return the format of a snapshot and the size of its tables, without building a state.

    Raises:
        SnapshotError: As for `restore`, but the consistency of the rows is not checked.
    """
    sizes = dict.fromkeys(Table, (0, 0))
    tables: dict[Table, _Rows] = {table: [] for table in Table}
    for table, payload in _read_frames(chunks):
        rows = _decode(table, payload)
        count, total_bytes = sizes[table]
        sizes[table] = (count + len(rows), total_bytes + len(payload))
        if table in (Table.HEADER, Table.LEVEL, Table.TRAILER):
            tables[table].extend(rows)
    _check_header(tables, {table: count for table, (count, _) in sizes.items()})
    named = {
        table.name.lower(): TableSummary(*sizes[table])
        for table in Table
        if table not in (Table.HEADER, Table.LEVEL, Table.TAGS_OMITTED, Table.TRAILER)
    }
    return Summary(max(tables[Table.LEVEL], default=FIRST) + 1, named)


def header(chunks: Iterable[bytes]) -> Header:
    """Return the header of a snapshot; only reads the start.

    Raises:
        SnapshotError: The bytes do not start with a header.
    """
    for table, payload in _read_frames(chunks):
        rows = _decode(table, payload)
        if table is not Table.HEADER or not rows:
            break
        found: Header = rows[0]
        return found
    raise SnapshotError("the snapshot does not start with a header")


def _read_frames(chunks: Iterable[bytes]) -> Iterator[tuple[Table, bytes]]:
    """Return the table and payload of each frame, with verified checksums.

    Raises:
        SnapshotError: The bytes are no snapshot, or a frame is damaged, too large or unknown.
    """
    reader = _Reader(chunks)
    if reader.take(len(MAGIC)) != MAGIC:
        raise SnapshotError("this is not a raftreg snapshot")
    while not reader.at_end():
        number, length, crc = FRAME.unpack(reader.take(FRAME.size))
        if number not in _NUMBERS:
            raise SnapshotError(f"unknown table {number}: the snapshot is of a newer version")
        if length > FRAME_BYTES_MAX:
            raise SnapshotError(f"a frame of {length} bytes is over the limit")
        payload = reader.take(length)
        if zlib.crc32(payload) != crc:
            raise SnapshotError(f"table {Table(number).name}: the checksum is wrong")
        yield Table(number), payload


_NUMBERS = frozenset(Table)


class _Reader:
    """Reads exact numbers of bytes from chunks of any size."""

    def __init__(self, chunks: Iterable[bytes]) -> None:
        self._chunks = iter(chunks)
        self._chunk = b""
        self._at = 0

    def at_end(self) -> bool:
        """Return True if no bytes are left. May fetch the next chunk."""
        while self._at == len(self._chunk):
            chunk = next(self._chunks, None)
            if chunk is None:
                return True
            self._chunk, self._at = chunk, 0
        return False

    def take(self, count: int) -> bytes:
        """Return the next `count` bytes.

        Raises:
            SnapshotError: The snapshot ends before.
        """
        parts: list[bytes] = []
        while count:
            if self.at_end():
                raise SnapshotError("the snapshot is cut short")
            part = self._chunk[self._at : self._at + count]
            self._at += len(part)
            count -= len(part)
            parts.append(part)
        return b"".join(parts)


def _decode(table: Table, payload: bytes) -> _Rows:
    try:
        return _decoders[table].decode(payload)
    except msgspec.DecodeError as error:
        raise SnapshotError(f"table {table.name}: {error}") from error


def _check_header(tables: dict[Table, _Rows], counts: dict[Table, int] | None = None) -> Header:
    """Return the header after comparing the number of rows of each table with the trailer.

    Raises:
        SnapshotError: Rows are missing, or the format is unknown.
    """
    if len(tables[Table.HEADER]) != 1 or len(tables[Table.TRAILER]) != 1:
        raise SnapshotError("the snapshot is cut short")
    if counts is None:
        counts = {table: len(rows) for table, rows in tables.items()}
    trailer = tables[Table.TRAILER][0]
    wrong = [
        t.name for t in Table if t is not Table.TRAILER and trailer.get(t.name, 0) != counts[t]
    ]
    if wrong:
        raise SnapshotError(f"rows are missing from {', '.join(wrong)}")
    found: Header = tables[Table.HEADER][0]
    if found.format != FORMAT:
        raise SnapshotError(f"format {found.format} is not known here (known: {FORMAT})")
    if not 0 <= found.index < _INDEX_MAX:
        raise SnapshotError(f"index {found.index} is out of range")
    return found


def _build(header: Header, level: int, tables: dict[Table, _Rows]) -> Generator[None, None, State]:
    """Build a state from decoded rows. Raises `ValueError` if they are inconsistent."""
    state = State()
    state.index, state.time_ms = header.index, header.time_ms
    yield from _build_kv(state, header, tables)
    state.lock_delays = dict(tables[Table.LOCK_DELAYS])
    catalog = state.catalog
    yield from _in_steps(tables[Table.NODES], lambda rows: catalog.load(rows, (), ()))
    yield from _in_steps(tables[Table.SERVICES], lambda rows: catalog.load((), rows, ()))
    yield from _in_steps(tables[Table.CHECKS], lambda rows: catalog.load((), (), rows))
    catalog.adopt_last_changes(tables[Table.LAST_CHANGES], header.names_gone)
    catalog.index, catalog.index_floor = header.index, header.index_floor
    yield from _in_steps(tables[Table.SESSIONS], partial(_load_sessions, state))
    state.sessions_changed, state.sessions_ended = header.sessions_changed, header.sessions_ended
    for holder in state.kv.held:
        _require(holder in state.sessions, f"a key is locked by session {holder}, which is missing")
    yield from _in_steps(tables[Table.CONFIG], partial(_load_entries, state.config))
    state.level = level
    state.connect = tables[Table.CONNECT][-1] if tables[Table.CONNECT] else Authority()
    state.config_deleted = header.config_deleted
    _build_history(state, tables[Table.CONFIG_HISTORY])
    yield
    _build_queries(state, header, tables)
    _build_coordinates(state, header, tables)
    state.events = EventRing(tables[Table.EVENTS])
    state.acl.load(
        tables[Table.ACL_SETTINGS][-1] if tables[Table.ACL_SETTINGS] else AclSettings(),
        tables[Table.ACL_TOKENS],
        tables[Table.ACL_POLICIES],
        tables[Table.ACL_ROLES],
    )
    yield
    _build_logins(state, tables)
    state.invitations = {row.id: row for row in tables[Table.INVITATIONS]}
    state.history = tables[Table.HISTORY][-1] if tables[Table.HISTORY] else HistoryRules()
    state.datacenters = {row.name: row for row in tables[Table.DATACENTERS]}
    if header.staging is not None:
        state.staging = Staging(*header.staging, tables[Table.STAGED])
    return state


def _in_steps(rows: _Rows, load: Callable[[_Rows], None]) -> Iterator[None]:
    """Load rows, `_STEP_ROWS` in each step. The list is emptied, which frees them bit by bit."""
    rows.reverse()
    while rows:
        load([rows.pop() for _ in range(min(len(rows), _STEP_ROWS))])
        yield


def _load_sessions(state: State, rows: list[Session]) -> None:
    for session in rows:
        _require(session.node in state.catalog.nodes, f"session {session.id} has no node")
        _require(session.id not in state.sessions, f"session {session.id} exists twice")
        state.sessions.add(session, len(state.kv.held.get(session.id, ())))


def _load_entries(table: ConfigTable, rows: list[ConfigEntry]) -> None:
    for row in rows:
        table[row.kind, row.name] = row


def _level(rows: list[int]) -> int:
    """Return the feature level of a snapshot; the first level if it has no row.

    Raises:
        SnapshotError: This version does not know the level.
    """
    level = rows[-1] if rows else FIRST
    if level > NEWEST:
        raise SnapshotError(
            f"the snapshot is of a newer version: it has feature level {level}, known is {NEWEST}; "
            "use the version that saved it"
        )
    return level


def _build_history(state: State, rows: list[Version]) -> None:
    """Load the history. Raises `ValueError` if a current version has no entry."""
    state.config_history = History(rows)
    for row in rows:
        known = row.is_former or (row.kind, row.name) in state.config
        _require(known, f"a version is of {row.kind} {row.name!r}, which is missing")


def _build_logins(state: State, tables: dict[Table, _Rows]) -> None:
    """Load the tables of logins. Raises `KeyError` if a method or a use is missing."""
    for method in tables[Table.AUTH_METHODS]:
        state.logins.put_method(method)
    for rule in tables[Table.BINDING_RULES]:
        _require(rule.id not in state.logins.rules, f"binding rule {rule.id} exists twice")
        state.logins.put_rule(rule)
    state.logins.load_uses(state.acl.tokens.values(), dict(tables[Table.LOGIN_USES]))


def _build_queries(state: State, header: Header, tables: dict[Table, _Rows]) -> None:
    """Load the prepared queries. Raises `ValueError` if the session of a query is missing."""
    rows: list[PreparedQuery] = tables[Table.QUERIES]
    state.queries.load(rows, changed=header.queries_changed, deleted=header.queries_deleted)
    for row in rows:
        known = not row.session or row.session in state.sessions
        _require(known, f"prepared query {row.id} is of session {row.session}, which is missing")


def _build_coordinates(state: State, header: Header, tables: dict[Table, _Rows]) -> None:
    """Load the network coordinates. Raises `ValueError` if a node is missing."""
    table, rows = state.coordinates, tables[Table.COORDINATES]
    table.load(rows, changed=header.coordinates_changed, dropped=header.coordinates_dropped)
    for name in table.rows:
        _require(name in state.catalog.nodes, f"a coordinate is of node {name!r}, which is missing")


def _build_kv(state: State, header: Header, tables: dict[Table, _Rows]) -> Iterator[None]:
    """Load the KV table. Raises `ValueError` if a deadline has no key or no TTL."""
    ttls_ms = {key: ttl_ms for key, ttl_ms, _ in tables[Table.KV_DEADLINES]}
    deadlines = {key: at_ms for key, _, at_ms in tables[Table.KV_DEADLINES]}
    keys = KVStore()  # it reports no locks to the sessions, which come later

    def load(rows: list[KVRow]) -> None:
        keys.load([_kv_entry(row, ttls_ms.get(row[0], 0)) for row in rows], deadlines)

    yield from _in_steps(tables[Table.KV], load)
    keys.load_tombstones(dict(tables[Table.TOMBSTONES]), header.kv_floor)
    keys.on_hold, state.kv = state.kv.on_hold, keys
    for key in deadlines:
        _require(key in state.kv.rows, f"a TTL is of key {key!r}, which is missing")
        _require(ttls_ms[key] > 0, f"the TTL of key {key!r} is {ttls_ms[key]} ms")


def _kv_entry(row: KVRow, ttl_ms: int) -> KVEntry:
    """Return the entry of a row. TTLs are in a table of their own; 0 means none."""
    key, value, flags, session, lock_index, create_index, modify_index = row
    return KVEntry(
        key=key,
        value=value,
        flags=flags,
        session=session,
        lock_index=lock_index,
        create_index=create_index,
        modify_index=modify_index,
        ttl_ms=ttl_ms,
    )


def _require(holds: bool, what: str) -> None:
    """Raise `ValueError` with this text unless the condition holds."""
    if not holds:
        raise ValueError(what)
