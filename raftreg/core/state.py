"""The replicated state of the registry: its tables, the registry index, and cluster time.

`apply` is the only writer, `reads` has the queries, and `snapshots` converts the state to bytes and
back.
"""

import enum
from typing import Final

from raftreg.core.access.invitations import Invitation
from raftreg.core.access.table import AclTable
from raftreg.core.catalog.table import Catalog
from raftreg.core.config.entry_history import History
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.coordinates.distances import Coordinates
from raftreg.core.datacenters.records import Datacenter
from raftreg.core.events import EventRing
from raftreg.core.former_rules import FormerRules
from raftreg.core.history.rules import HistoryRules
from raftreg.core.kv.table import KVStore
from raftreg.core.levels import FIRST
from raftreg.core.login.table import LoginTable
from raftreg.core.mesh.connect_ca import Authority
from raftreg.core.prepared_queries.table import PreparedQueryTable
from raftreg.core.sessions.table import SessionTable
from raftreg.core.snapshots.staging import Staging


class Part(enum.Enum):
    """What a restore does with an attribute of the state (ADR 31)."""

    DATA = enum.auto()  #: it is copied
    ACCESS = enum.auto()  #: it is copied only by an option, or into an empty cluster
    MESH_CA = enum.auto()  #: it is copied only if the operator asks for that
    OWN = enum.auto()  #: it belongs to this cluster, and stays or is computed anew


#: All attributes of `State`, which can have no others.
PARTS: Final = {
    "catalog": Part.DATA,
    "config": Part.DATA,  # but for the entries that `snapshots.restore` keeps or writes again
    "config_deleted": Part.DATA,
    "config_history": Part.DATA,
    "coordinates": Part.DATA,
    "kv": Part.DATA,
    "lock_delays": Part.DATA,
    "queries": Part.DATA,
    "sessions": Part.DATA,
    "sessions_changed": Part.DATA,
    "sessions_ended": Part.DATA,
    "acl": Part.ACCESS,
    "logins": Part.ACCESS,
    "connect": Part.MESH_CA,
    "_level": Part.OWN,
    "absent_since": Part.OWN,
    "critical_since": Part.OWN,
    "datacenters": Part.OWN,  # a copy must not pose as the original
    "events": Part.OWN,  # none is hidden, and none is fired again
    "former": Part.OWN,
    "history": Part.OWN,  # its rules are about the files of these servers
    "index": Part.OWN,
    "invitations": Part.OWN,  # an ended one must not become valid
    "lock_delays_kept": Part.OWN,
    "staging": Part.OWN,
    "time_ms": Part.OWN,
}


class State:
    """The complete replicated state.

    Attributes:
        index: The registry index: 1 at first (the lowest index that a response may have), then one
            more with each command. A restore may raise it further, so that it stays above all rows.
        level: Feature level of the cluster (`raftreg.core.levels`), which selects the rules of
            `apply`.
        former: The former rules of that level. They are in force only while an old log is replayed.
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
        events: The newest user events.
        queries: Prepared queries.
        coordinates: Network coordinates of nodes.
        acl: Settings, tokens, policies and roles of access control.
        logins: Auth methods and binding rules.
        invitations: Invitations by id.
        history: Rules for the history.
        datacenters: Other datacenters by name.
        staging: Parts of a snapshot that is being restored through the log; None if there is none.
    """

    __slots__ = tuple(PARTS)

    def __init__(self) -> None:
        self.index = 1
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
        self.config = ConfigTable()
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
        self.level = FIRST

    def __copy__(self) -> State:
        """Share all tables. Each filtered read does this, and the default way is slow for slots."""
        found = object.__new__(State)
        for name in PARTS:
            setattr(found, name, getattr(self, name))
        return found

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
        self.former = FormerRules(level)
        self.config.folds = not self.former.exact_entry_names

    def replace_content(
        self, other: State, *, keep_acl: bool = False, take_mesh_ca: bool = True
    ) -> None:
        """Take over the tables of another state by `PARTS`. It must not be used afterwards.

        Index and cluster time stay above those of both states. Lock delays and TTLs of keys keep
        their remaining time. Access control is never relaxed: the stricter mode stays, and so do
        all tokens if the other state has no management token yet. While access control is off here,
        it stays off: agents and programs have no tokens.

        Args:
            other: The other state.
            keep_acl: Keep `Part.ACCESS`.
            take_mesh_ca: Copy `Part.MESH_CA`.
        """
        left = {key: until - other.time_ms for key, until in other.lock_delays.items()}
        other.lock_delays = {key: self.time_ms + ms for key, ms in left.items() if ms > 0}
        other.kv.shift_deadlines(self.time_ms - other.time_ms)
        other.config.folds = self.config.folds
        taken = {Part.DATA, Part.MESH_CA} if take_mesh_ca else {Part.DATA}
        if not keep_acl and other.acl.settings.bootstrap_index:
            other.acl.adopt_mode(self.acl.settings)
            other.logins.restart_uses(self.time_ms)
            taken.add(Part.ACCESS)
        for name, part in PARTS.items():
            if part in taken:
                setattr(self, name, getattr(other, name))
        self.index = max(self.index, other.index + 1)
        self.catalog.index = self.catalog.index_floor = self.index
