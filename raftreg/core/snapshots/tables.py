"""The tables of a snapshot: `Table`, at the end, declares each with its rows and its loader.

A loader gets the state so far, the rows of its table, and the rows of all tables. It raises
`ValueError` or `KeyError` if rows contradict each other. The loader of a large table is a
generator: a restore may pause where it yields.
"""

import enum
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Self

from raftreg.core.access.invitations import Invitation
from raftreg.core.access.records import AclPolicy, AclRole, AclSettings, AclToken
from raftreg.core.config.entry_history import History, Version
from raftreg.core.coordinates.distances import CoordinateRow
from raftreg.core.datacenters.records import Datacenter
from raftreg.core.events import Event, EventRing
from raftreg.core.history.rules import HistoryRules
from raftreg.core.kv.table import KVStore
from raftreg.core.levels import FIRST
from raftreg.core.login.records import AuthMethod, BindingRule
from raftreg.core.mesh.connect_ca import Authority
from raftreg.core.snapshots.layout import FORMAT, Header, KVRow
from raftreg.core.snapshots.staging import Staging
from raftreg.core.state import State
from raftreg.decoding import MsgpackDecoder
from raftreg.model import Check, ConfigEntry, KVEntry, Node, PreparedQuery, ServiceInstance, Session

_STEP_ROWS = 128

Rows = list[Any]
_Tables = dict["Table", Rows]
_Loader = Callable[[State, Rows, _Tables], Iterator[None] | None]


def _header_of(state: State) -> Header:
    staging = state.staging
    return Header(
        format=FORMAT,
        index=state.index,
        time_ms=state.time_ms,
        index_floor=state.index_floor,
        kv_floor=state.kv.floor,
        sessions_changed=state.sessions_changed,
        sessions_ended=state.sessions_ended,
        config_deleted=state.config_deleted,
        names_gone=state.catalog.last_removals(),
        staging=None if staging is None else (staging.restore_id, staging.time_ms),
        queries_changed=state.queries.changed,
        queries_deleted=state.queries.deleted,
        coordinates_changed=state.coordinates.changed,
        coordinates_dropped=state.coordinates.dropped,
    )


def _header(tables: _Tables) -> Header:
    header: Header = tables[Table.HEADER][0]
    return header


def _load_header(state: State, rows: list[Header], _: _Tables) -> None:
    header = rows[0]
    state.index, state.time_ms = header.index, header.time_ms
    state.sessions_changed, state.sessions_ended = header.sessions_changed, header.sessions_ended
    state.config_deleted = header.config_deleted


def _load_level(state: State, rows: list[int], _: _Tables) -> None:
    state.level = rows[-1] if rows else FIRST


def _load_keys(state: State, rows: list[KVRow], tables: _Tables) -> Iterator[None]:
    ttls_ms = {key: ttl_ms for key, ttl_ms, _ in tables[Table.KV_DEADLINES]}
    deadlines = {key: at_ms for key, _, at_ms in tables[Table.KV_DEADLINES]}
    keys = KVStore()  # it reports no locks to the sessions, which come later
    for step in _steps(rows):
        keys.load([_kv_entry(row, ttls_ms.get(row[0], 0)) for row in step], deadlines)
        yield
    keys.on_hold, state.kv = state.kv.on_hold, keys


def _load_tombstones(state: State, rows: list[tuple[str, int]], tables: _Tables) -> None:
    state.kv.load_tombstones(dict(rows), _header(tables).kv_floor)


def _check_deadlines(state: State, rows: list[tuple[str, int, int]], _: _Tables) -> None:
    for key, ttl_ms, _at_ms in rows:
        _require(key in state.kv.rows, f"a TTL is of key {key!r}, which is missing")
        _require(ttl_ms > 0, f"the TTL of key {key!r} is {ttl_ms} ms")


def _load_nodes(state: State, rows: list[Node], _: _Tables) -> Iterator[None]:
    for step in _steps(rows):
        state.catalog.load(step, (), ())
        yield


def _load_services(state: State, rows: list[ServiceInstance], _: _Tables) -> Iterator[None]:
    for step in _steps(rows):
        state.catalog.load((), step, ())
        yield


def _load_checks(state: State, rows: list[Check], _: _Tables) -> Iterator[None]:
    for step in _steps(rows):
        state.catalog.load((), (), step)
        yield


def _load_sessions(state: State, rows: list[Session], _: _Tables) -> Iterator[None]:
    for step in _steps(rows):
        for session in step:
            _require(session.node in state.catalog.nodes, f"session {session.id} has no node")
            _require(session.id not in state.sessions, f"session {session.id} exists twice")
            state.sessions.add(session, len(state.kv.held.get(session.id, ())))
        yield
    for holder in state.kv.held:
        _require(holder in state.sessions, f"a key is locked by session {holder}, which is missing")


def _load_entries(state: State, rows: list[ConfigEntry], _: _Tables) -> Iterator[None]:
    for step in _steps(rows):
        for row in step:
            state.config[row.kind, row.name] = row
        yield


def _load_versions(state: State, rows: list[Version], _: _Tables) -> Iterator[None]:
    state.config_history = History(rows)
    for row in rows:
        known = row.is_former or (row.kind, row.name) in state.config
        _require(known, f"a version is of {row.kind} {row.name!r}, which is missing")
    yield


def _load_queries(state: State, rows: list[PreparedQuery], tables: _Tables) -> None:
    header = _header(tables)
    state.queries.load(rows, changed=header.queries_changed, deleted=header.queries_deleted)
    for row in rows:
        known = not row.session or row.session in state.sessions
        _require(known, f"prepared query {row.id} is of session {row.session}, which is missing")


def _load_coordinates(state: State, rows: list[CoordinateRow], tables: _Tables) -> None:
    table, header = state.coordinates, _header(tables)
    table.load(rows, changed=header.coordinates_changed, dropped=header.coordinates_dropped)
    for name in table.rows:
        _require(name in state.catalog.nodes, f"a coordinate is of node {name!r}, which is missing")


def _running_delays(delays: dict[str, int], now_ms: int) -> Iterator[tuple[str, int]]:
    yield from ((key, delays[key]) for key in sorted(delays) if delays[key] > now_ms)


def _load_last_changes(state: State, rows: Rows, tables: _Tables) -> Iterator[None]:
    catalog, header = state.catalog, _header(tables)
    for step in _steps(rows) if rows else ([],):
        catalog.adopt_last_changes(step, header.names_gone)
        yield
    catalog.index, catalog.index_floor = header.index, header.index_floor


def _load_events(state: State, rows: list[Event], _: _Tables) -> None:
    state.events = EventRing(rows)


def _load_authority(state: State, rows: list[Authority], _: _Tables) -> None:
    state.connect = rows[-1] if rows else Authority()


def _load_acl(state: State, rows: list[AclSettings], tables: _Tables) -> Iterator[None]:
    state.acl.load(
        rows[-1] if rows else AclSettings(),
        tables[Table.ACL_TOKENS],
        tables[Table.ACL_POLICIES],
        tables[Table.ACL_ROLES],
    )
    yield


def _load_methods(state: State, rows: list[AuthMethod], _: _Tables) -> None:
    for method in rows:
        state.logins.put_method(method)


def _load_binding_rules(state: State, rows: list[BindingRule], _: _Tables) -> None:
    for rule in rows:
        _require(rule.id not in state.logins.rules, f"binding rule {rule.id} exists twice")
        state.logins.put_rule(rule)


def _load_uses(state: State, rows: list[tuple[str, int]], _: _Tables) -> None:
    state.logins.load_uses(state.acl.tokens.values(), dict(rows))


def _load_absences(state: State, rows: list[tuple[str, int]], _: _Tables) -> None:
    state.absent_since.update(rows)
    _require(state.absent_since.keys() <= state.acl.tokens.keys(), "an absent host has no token")


def _load_history(state: State, rows: list[HistoryRules], _: _Tables) -> None:
    state.history = rows[-1] if rows else HistoryRules()


def _load_staged(state: State, rows: list[bytes], tables: _Tables) -> None:
    if (staging := _header(tables).staging) is not None:
        state.staging = Staging(*staging, rows)


def _steps(rows: Rows) -> Iterator[Rows]:
    """Yield `_STEP_ROWS` rows at a time. The list is emptied, which frees them bit by bit."""
    rows.reverse()
    while rows:
        yield [rows.pop() for _ in range(min(len(rows), _STEP_ROWS))]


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


@enum.unique
class Table(enum.IntEnum):
    """The tables, in the order of writing and loading: number, type of a row, rows, loader.

    A number is never reused. A new table must have no rows below its feature level, since older
    versions refuse a snapshot with an unknown frame.

    Attributes:
        decoder: Decodes the payload of a frame.
        rows: Returns the rows of a state; None if the encoder makes them.
        load: The loader; None if other code reads the rows.
    """

    decoder: MsgpackDecoder[Rows]
    rows: Callable[[State], Iterable[object]] | None
    load: _Loader | None

    def __new__(
        cls,
        number: int,
        row: Any,
        rows: Callable[[State], Iterable[object]] | None,
        load: _Loader | None,
    ) -> Self:
        """Create a member whose value is its number."""
        table = int.__new__(cls, number)
        table._value_ = number
        table.decoder, table.rows, table.load = MsgpackDecoder(list[row]), rows, load
        return table

    HEADER = 1, Header, lambda s: [_header_of(s)], _load_header
    #: Snapshots of format 1 have no row.
    LEVEL = 22, int, lambda s: [s.level], _load_level
    KV = 2, KVRow, lambda s: s.kv.rows.values(), _load_keys
    TOMBSTONES = 3, tuple[str, int], lambda s: s.kv.tombstones.items(), _load_tombstones
    KV_DEADLINES = 20, tuple[str, int, int], lambda s: s.kv.ttl_rows(), _check_deadlines
    NODES = 4, Node, lambda s: s.catalog.nodes.values(), _load_nodes
    SERVICES = 5, ServiceInstance, lambda s: s.catalog.all_services(), _load_services
    CHECKS = 6, Check, lambda s: s.catalog.all_checks(), _load_checks
    SESSIONS = 7, Session, lambda s: s.sessions.values(), _load_sessions
    CONFIG = 8, ConfigEntry, lambda s: s.config.values(), _load_entries
    CONFIG_HISTORY = 21, Version, lambda s: s.config_history.rows(), _load_versions
    QUERIES = 13, PreparedQuery, lambda s: s.queries.rows.values(), _load_queries
    COORDINATES = 14, CoordinateRow, lambda s: s.coordinates.all_rows(), _load_coordinates
    #: Neither delays that have passed nor their order belong to the state.
    LOCK_DELAYS = (
        9,
        tuple[str, int],
        lambda s: _running_delays(s.lock_delays.copy(), s.time_ms),
        lambda s, rows, _: s.lock_delays.update(rows),
    )
    LAST_CHANGES = 10, tuple[str, str, int], lambda s: s.catalog.last_changes(), _load_last_changes
    EVENTS = 15, Event, lambda s: s.events.all(), _load_events
    CONNECT = 16, Authority, lambda s: [s.connect] if s.connect.cluster_id else [], _load_authority
    ACL_SETTINGS = (
        23,
        AclSettings,
        lambda s: [s.acl.settings] if s.acl.settings.modify_index else [],
        _load_acl,
    )
    ACL_POLICIES = 24, AclPolicy, lambda s: s.acl.written_policies(), None
    ACL_ROLES = 25, AclRole, lambda s: s.acl.roles.values(), None
    ACL_TOKENS = 26, AclToken, lambda s: s.acl.written_tokens(), None
    AUTH_METHODS = 31, AuthMethod, lambda s: s.logins.methods.values(), _load_methods
    BINDING_RULES = 32, BindingRule, lambda s: s.logins.rules.values(), _load_binding_rules
    LOGIN_USES = 33, tuple[str, int], lambda s: s.logins.use_rows(), _load_uses
    INVITATIONS = (
        28,
        Invitation,
        lambda s: s.invitations.values(),
        lambda s, rows, _: s.invitations.update((row.id, row) for row in rows),
    )
    HISTORY = (
        29,
        HistoryRules,
        lambda s: [] if s.history == HistoryRules() else [s.history],
        _load_history,
    )
    DATACENTERS = (
        30,
        Datacenter,
        lambda s: s.datacenters.values(),
        lambda s, rows, _: s.datacenters.update((row.name, row) for row in rows),
    )
    CRITICAL_SINCE = (
        34,
        tuple[tuple[str, str], int],
        lambda s: s.critical_since.items(),
        lambda s, rows, _: s.critical_since.update(rows),
    )
    ABSENT_SINCE = 35, tuple[str, int], lambda s: s.absent_since.items(), _load_absences
    STAGED = 11, bytes, lambda s: [] if s.staging is None else s.staging.parts, _load_staged
    #: Says that the checks are stored without the tags of their instances, as from format 3 on.
    TAGS_OMITTED = 27, bool, lambda _: [True], None
    TRAILER = 12, dict[str, int], None, None
