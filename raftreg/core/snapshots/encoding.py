"""Encoding of the state as a snapshot, and decoding.

A snapshot is a magic line followed by frames. It is sent in chunks of about 64 KiB, whose borders
have no meaning. A frame is:

    u8 table number | u32 payload length | u32 CRC-32 of the payload | payload: msgpack list of rows

All numbers are big-endian. The header frame comes first. The last frame is the trailer, with the
number of rows of each table, which reveals a truncated snapshot. Rows are written in table order,
and a restore keeps it: equal states produce equal bytes on every server, without sorting.

`snapshot` first copies the tables (only references, as rows are immutable) and encodes them lazily.
So the iterator can run in another thread while the state changes.
"""

from __future__ import annotations

import enum
import struct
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
from raftreg.core.events import Event, EventRing
from raftreg.core.kv.table import KVStore
from raftreg.core.levels import FIRST, LIMITS, NEWEST
from raftreg.core.limits.sizes import encoded_bytes, without_tags
from raftreg.core.mesh.connect_ca import Authority
from raftreg.core.snapshots.staging import Staging
from raftreg.core.state import State
from raftreg.decoding import MsgpackDecoder
from raftreg.errors import RaftregError
from raftreg.model import Check, ConfigEntry, KVEntry, Node, PreparedQuery, ServiceInstance, Session

#: Version of the framing. The data format, which users see, is in `Summary`.
FORMAT = 1
MAGIC = b"raftreg snapshot\n"
CHUNK_BYTES = 64 * 1024
#: A frame has at least one row. The largest rows have the size of a command or a restored part.
FRAME_BYTES_MAX = 16 * 1024 * 1024
#: Below `levels.LIMITS`, each check has the tags of its instance, as older servers need them. Above
#: this size of all these copies they are omitted there too.
COPIES_BYTES_MAX = 256 * 1024 * 1024
_ROW_BYTES = 32
_STEP_ROWS = 128
_INDEX_MAX = 1 << 62
_FRAME = struct.Struct(">BII")


class SnapshotError(RaftregError):
    """The bytes are not a complete snapshot of a known format."""

    code = "bad_snapshot"
    http_status = 400


class Table(enum.IntEnum):
    """Numbers of the tables in frames. A number is never reused."""

    HEADER = 1
    KV = 2
    TOMBSTONES = 3
    NODES = 4
    SERVICES = 5
    CHECKS = 6
    SESSIONS = 7
    CONFIG = 8
    LOCK_DELAYS = 9
    LAST_CHANGES = 10
    STAGED = 11
    TRAILER = 12
    QUERIES = 13
    COORDINATES = 14
    EVENTS = 15
    CONNECT = 16
    KV_DEADLINES = 20
    CONFIG_HISTORY = 21
    #: The feature level, if above the first. Versions without feature levels refuse the snapshot.
    LEVEL = 22
    ACL_SETTINGS = 23
    ACL_POLICIES = 24
    ACL_ROLES = 25
    ACL_TOKENS = 26
    #: Has a row if the checks are stored without the tags of their instances. Versions that would
    #: not add them again refuse the snapshot.
    TAGS_OMITTED = 27
    INVITATIONS = 28


class Header(msgspec.Struct, frozen=True, kw_only=True):
    """All values of the state that are not rows."""

    format: int
    index: int
    time_ms: int
    index_floor: int
    kv_floor: int
    sessions_changed: int
    sessions_ended: int
    config_deleted: int
    names_gone: dict[str, int]
    #: Unfinished restore: its id and the cluster time of its last part.
    staging: tuple[str, int] | None
    queries_changed: int = 0
    queries_deleted: int = 0
    coordinates_changed: int = 0
    coordinates_dropped: int = 0


class TableSummary(msgspec.Struct, frozen=True):
    """Size of a table in a snapshot."""

    rows: int
    bytes: int


class Summary(msgspec.Struct, frozen=True):
    """Contents of a snapshot.

    Attributes:
        data_format: Number of the format in docs/operations.md: the feature level plus one.
        tables: Size of each table by name.
    """

    data_format: int
    tables: dict[str, TableSummary]


_KVRow = tuple[str, bytes, int, str | None, int, int, int]
_Rows = list[Any]

_encode = msgspec.msgpack.Encoder().encode
_decoders: dict[Table, MsgpackDecoder[_Rows]] = {
    Table.HEADER: MsgpackDecoder(list[Header]),
    Table.KV: MsgpackDecoder(list[_KVRow]),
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
}


# -- encoding --------------------------------------------------------------------------------------


def snapshot(state: State) -> Iterator[bytes]:
    """Copy all tables now, and return an iterator that encodes them in chunks of about 64 KiB."""
    catalog, staging = state.catalog, state.staging
    changed, gone = catalog.last_changes()
    header = Header(
        format=FORMAT,
        index=state.index,
        time_ms=state.time_ms,
        index_floor=state.index_floor,
        kv_floor=state.kv.floor,
        sessions_changed=state.sessions_changed,
        sessions_ended=state.sessions_ended,
        config_deleted=state.config_deleted,
        names_gone=gone,
        staging=None if staging is None else (staging.restore_id, staging.time_ms),
        queries_changed=state.queries.changed,
        queries_deleted=state.queries.deleted,
        coordinates_changed=state.coordinates.changed,
        coordinates_dropped=state.coordinates.dropped,
    )
    delays = state.lock_delays.items()
    tables: list[tuple[Table, list[Any]]] = [
        (Table.HEADER, [header]),
        (Table.LEVEL, [state.level] if state.level > FIRST else []),
        (Table.KV, list(state.kv.rows.values())),
        (Table.TOMBSTONES, list(state.kv.tombstones.items())),
        (Table.KV_DEADLINES, state.kv.ttl_rows()),
        (Table.NODES, list(catalog.nodes.values())),
        (Table.SERVICES, catalog.all_services()),
        (Table.CHECKS, catalog.all_checks()),
        (Table.SESSIONS, list(state.sessions.values())),
        (Table.CONFIG, list(state.config.values())),
        (Table.CONFIG_HISTORY, state.config_history.rows()),
        (Table.QUERIES, list(state.queries.rows.values())),
        (Table.COORDINATES, state.coordinates.all_rows()),
        # Neither delays that have passed nor their order belong to the state.
        (Table.LOCK_DELAYS, sorted(d for d in delays if d[1] > state.time_ms)),
        (Table.LAST_CHANGES, changed),
        (Table.EVENTS, state.events.all()),
        (Table.CONNECT, [state.connect] if state.connect.cluster_id else []),
        (Table.ACL_SETTINGS, [state.acl.settings] if state.acl.settings.modify_index else []),
        (Table.ACL_POLICIES, state.acl.written_policies()),
        (Table.ACL_ROLES, list(state.acl.roles.values())),
        (Table.ACL_TOKENS, state.acl.written_tokens()),
        (Table.INVITATIONS, list(state.invitations.values())),
        (Table.STAGED, [] if staging is None else list(staging.parts)),
    ]
    return _encode_tables(tables, state.level)


def _encode_tables(tables: list[tuple[Table, list[Any]]], level: int) -> Iterator[bytes]:
    """Encode the magic line, all tables, and the trailer with their numbers of rows."""
    yield MAGIC
    omits_tags = level >= LIMITS or _copies_bytes(dict(tables)[Table.CHECKS]) > COPIES_BYTES_MAX
    if omits_tags:
        tables.append((Table.TAGS_OMITTED, [True]))
    for table, rows in tables:
        if table is Table.KV:
            yield from _frames(table, map(_sized_kv_row, rows))
        elif table is Table.STAGED:
            yield from _frames(table, ((len(part), part) for part in rows))
        elif table is Table.CHECKS and omits_tags:
            yield from _frames(table, map(_sized_row, map(without_tags, rows)))
        else:
            yield from _frames(table, map(_sized_row, rows))
    yield _frame(Table.TRAILER, [{table.name: len(rows) for table, rows in tables}])


def _copies_bytes(checks: list[Check]) -> int:
    """Return the size of the tags of all checks. The checks of an instance share one tuple."""
    tags = {id(row.service_tags): row.service_tags for row in checks}
    sizes = {key: encoded_bytes(each) for key, each in tags.items()}
    return sum(sizes[id(row.service_tags)] for row in checks)


def _frames(table: Table, sized_rows: Iterable[tuple[int, object]]) -> Iterator[bytes]:
    """Encode rows in frames of about one chunk. A larger row has its own frame."""
    batch: list[object] = []
    room_bytes = CHUNK_BYTES
    for size_bytes, row in sized_rows:
        room_bytes -= size_bytes + _ROW_BYTES
        if batch and room_bytes < 0:
            yield _frame(table, batch)
            batch = []
            room_bytes = CHUNK_BYTES - size_bytes - _ROW_BYTES
        batch.append(row)
    if batch:
        yield _frame(table, batch)


def _sized_row(row: object) -> tuple[int, msgspec.Raw]:
    """Encode a row, and return its size and the encoded row."""
    encoded = _encode(row)
    return len(encoded), msgspec.Raw(encoded)


def _sized_kv_row(e: KVEntry) -> tuple[int, _KVRow]:
    """Return the approximate size of an entry, and its row without the TTL."""
    row = (e.key, e.value, e.flags, e.session, e.lock_index, e.create_index, e.modify_index)
    return len(e.key) + len(e.value), row


def _frame(table: Table, rows: list[Any]) -> bytes:
    """Encode a frame with its header and checksum."""
    payload = _encode(rows)
    return _FRAME.pack(table, len(payload), zlib.crc32(payload)) + payload


# -- decoding --------------------------------------------------------------------------------------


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
        number, length, crc = _FRAME.unpack(reader.take(_FRAME.size))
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
    state.invitations = {row.id: row for row in tables[Table.INVITATIONS]}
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

    def load(rows: list[_KVRow]) -> None:
        keys.load([_kv_entry(row, ttls_ms.get(row[0], 0)) for row in rows], deadlines)

    yield from _in_steps(tables[Table.KV], load)
    keys.load_tombstones(dict(tables[Table.TOMBSTONES]), header.kv_floor)
    keys.on_hold, state.kv = state.kv.on_hold, keys
    for key in deadlines:
        _require(key in state.kv.rows, f"a TTL is of key {key!r}, which is missing")
        _require(ttls_ms[key] > 0, f"the TTL of key {key!r} is {ttls_ms[key]} ms")


def _kv_entry(row: _KVRow, ttl_ms: int) -> KVEntry:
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
