"""The cluster from which a snapshot comes, and whom it trusts."""

from dataclasses import dataclass, field

from raftreg.core.access.records import AclSettings, AclToken
from raftreg.core.snapshots.tables import Rows, Table
from raftreg.model import SERVER_SERVICE, ConfigEntry


@dataclass
class Source:
    """The rows of a snapshot that tell its cluster, and whom it trusts.

    Attributes:
        entries: The configuration entries, by kind and name.
        servers: Names of the servers.
        access: Settings of access control.
        tokens: The tokens.
    """

    entries: dict[tuple[str, str], ConfigEntry] = field(default_factory=dict)
    servers: set[str] = field(default_factory=set)
    access: AclSettings = field(default_factory=AclSettings)
    tokens: list[AclToken] = field(default_factory=list)

    def note(self, table: Table, rows: Rows) -> None:
        """Keep the needed rows of a frame."""
        if table is Table.CONFIG:
            self.entries |= {(row.kind, row.name): row for row in rows}
        elif table is Table.SERVICES:
            self.servers.update(row.node for row in rows if row.name == SERVER_SERVICE)
        elif table is Table.ACL_SETTINGS and rows:
            self.access = rows[-1]
        elif table is Table.ACL_TOKENS:
            self.tokens += rows
