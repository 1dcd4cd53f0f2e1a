"""The cluster from which a snapshot comes."""

from __future__ import annotations

from dataclasses import dataclass, field

from raftreg.core.access.records import AclSettings
from raftreg.core.config.entries import KINDS
from raftreg.core.snapshots.tables import Rows, Table
from raftreg.model import SERVER_SERVICE, ConfigEntry


@dataclass
class Source:
    """The rows of a snapshot that tell its cluster.

    Attributes:
        entries: The internal configuration entries, by kind and name.
        servers: Names of the servers.
        access: Settings of access control.
        secrets: Hashes of the tokens.
        has_mesh_ca: Its cluster had used the mesh.
    """

    entries: dict[tuple[str, str], ConfigEntry] = field(default_factory=dict)
    servers: set[str] = field(default_factory=set)
    access: AclSettings = field(default_factory=AclSettings)
    secrets: set[bytes] = field(default_factory=set)
    has_mesh_ca: bool = False

    def note(self, table: Table, rows: Rows) -> None:
        """Keep the needed rows of a frame."""
        if table is Table.CONFIG:
            self.entries |= {(row.kind, row.name): row for row in rows if row.kind not in KINDS}
        elif table is Table.SERVICES:
            self.servers.update(row.node for row in rows if row.name == SERVER_SERVICE)
        elif table is Table.ACL_SETTINGS and rows:
            self.access = rows[-1]
        elif table is Table.ACL_TOKENS:
            self.secrets.update(row.secret_hash for row in rows)
        elif table is Table.CONNECT:
            self.has_mesh_ca = True
