"""The replicated state of the registry: its tables, the registry index, and cluster time.

`apply` is the only writer, `reads` has the queries, and `snapshots` converts the state to bytes and
back.
"""

from __future__ import annotations

from raftreg.core.access.invitations import Invitation
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_history import History
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.coordinates.distances import Coordinates
from raftreg.core.datacenters.records import Datacenter
from raftreg.core.events import EventRing
from raftreg.core.history.rules import HistoryRules
from raftreg.core.kv.table import KVStore
from raftreg.core.levels import ENTRIES_IN_ANY_CASE, FIRST
from raftreg.core.login.table import LoginTable
from raftreg.core.mesh.connect_ca import Authority
from raftreg.core.prepared_queries.table import PreparedQueryTable
from raftreg.core.sessions.table import SessionTable
from raftreg.core.snapshots.staging import Staging


class State:
    """The complete replicated state.

    Attributes:
        index: The registry index: 1 at first (the lowest index that a response may have), then one
            more with each command. A restore may raise it further, so that it stays above all rows.
        level: Feature level of the cluster (`raftreg.core.levels`), which selects the rules of
            `apply`. A restore keeps it.
        time_ms: Cluster time in milliseconds, taken from log entries; never decreases.
        kv: Keys and values, locks, tombstones.
        lock_delays: Cluster time in milliseconds before which a key can't be locked.
        lock_delays_kept: Number of lock delays after those that had passed were last removed.
            Not replicated.
        catalog: Nodes, service instances and checks.
        critical_since: Cluster time in milliseconds by node and check id; see `expiry.absences`.
        absent_since: Likewise, by the accessor of a host's token.
        sessions: Sessions by id.
        sessions_changed: Index at which a session was last created or ended.
        sessions_ended: Index at which a session last ended.
        config: Configuration entries by (kind, name).
        config_deleted: Index at which a configuration entry was last deleted.
        config_history: Earlier versions of configuration entries, and their authors.
        connect: The certificate authority of the mesh, including its secret keys.
        events: The newest user events. A restore keeps them: it must neither hide events that were
            fired here nor repeat old ones from the snapshot.
        queries: Prepared queries.
        coordinates: Network coordinates of nodes.
        acl: Settings, tokens, policies and roles of access control.
        logins: Auth methods and binding rules. A restore treats them as a part of `acl`.
        invitations: Invitations by id. A restore keeps them: it must not make an ended one valid.
        history: Rules for the history. A restore keeps them: they are about this cluster's files.
        datacenters: Other datacenters by name. A restore keeps them: a test cluster with the
            snapshot of another one must not pose as that one.
        staging: Parts of a snapshot that is being restored through the log; None if there is none.
    """

    __slots__ = (
        "_level",
        "absent_since",
        "acl",
        "catalog",
        "config",
        "config_deleted",
        "config_history",
        "connect",
        "coordinates",
        "critical_since",
        "datacenters",
        "events",
        "history",
        "index",
        "invitations",
        "kv",
        "lock_delays",
        "lock_delays_kept",
        "logins",
        "queries",
        "sessions",
        "sessions_changed",
        "sessions_ended",
        "staging",
        "time_ms",
    )

    def __init__(self) -> None:
        self.index = 1
        self._level = FIRST
        self.time_ms = 0
        self.kv = KVStore()
        self.lock_delays: dict[str, int] = {}
        self.lock_delays_kept = 0
        self.catalog = Catalog()
        self.critical_since: dict[tuple[str, str], int] = {}
        self.absent_since: dict[str, int] = {}
        self.sessions = SessionTable()
        self.kv.on_hold = self.sessions.count_locks
        self.sessions_changed = 0
        self.sessions_ended = 0
        self.config = ConfigTable(folds=False)
        self.config_deleted = 0
        self.config_history = History()
        self.connect = Authority()
        self.events = EventRing()
        self.queries = PreparedQueryTable()
        self.coordinates = Coordinates()
        self.acl = AclTable()
        self.logins = LoginTable()
        self.invitations: dict[str, Invitation] = {}
        self.history = HistoryRules()
        self.datacenters: dict[str, Datacenter] = {}
        self.staging: Staging | None = None

    @property
    def size_bytes(self) -> int:
        """Approximate memory of the tables that clients can grow (`raftreg.core.limits.sizes`)."""
        return (
            self.kv.size_bytes
            + self.catalog.size_bytes
            + self.sessions.size_bytes
            + self.config.size_bytes
            + self.config_history.size_bytes
            + self.queries.size_bytes
            + self.coordinates.size_bytes
            + self.acl.size_bytes
            + self.logins.size_bytes
        )

    @property
    def sessions_of(self) -> dict[str, set[str]]:
        """Ids of the sessions of each node that has any."""
        return self.sessions.of_node

    @property
    def index_floor(self) -> int:
        """Lowest index that a response may have. A restore raises it to its own index."""
        return self.catalog.index_floor

    @property
    def level(self) -> int:
        """Feature level of the cluster."""
        return self._level

    @level.setter
    def level(self, level: int) -> None:
        self._level = level
        self.config.folds = level >= ENTRIES_IN_ANY_CASE

    def replace_content(self, other: State, *, keep_acl: bool = False) -> None:
        """Take over all tables of another state, which must not be used afterwards.

        Index and cluster time stay above those of both states. Lock delays and TTLs of keys keep
        their remaining time. Access control is never relaxed: the stricter mode stays, and so do
        all tokens if the other state has no management token yet. While access control is off here,
        it stays off: agents and programs have no tokens.

        Args:
            other: The other state.
            keep_acl: Keep the own settings, tokens, policies and roles.
        """
        self.index = max(self.index, other.index + 1)
        left = {key: until - other.time_ms for key, until in other.lock_delays.items()}
        self.lock_delays = {key: self.time_ms + ms for key, ms in left.items() if ms > 0}
        self.kv = other.kv
        self.kv.shift_deadlines(self.time_ms - other.time_ms)
        self.catalog = other.catalog
        self.sessions = other.sessions
        self.sessions_changed = other.sessions_changed
        self.sessions_ended = other.sessions_ended
        self.config = other.config
        self.config.folds = self._level >= ENTRIES_IN_ANY_CASE
        self.config_deleted = other.config_deleted
        self.config_history = other.config_history
        self.connect = other.connect
        self.queries = other.queries
        self.coordinates = other.coordinates
        if not keep_acl and other.acl.settings.bootstrap_index:
            other.acl.adopt_mode(self.acl.settings)
            self.acl, self.logins = other.acl, other.logins
            self.logins.restart_uses(self.time_ms)
        self.catalog.index = self.catalog.index_floor = self.index
