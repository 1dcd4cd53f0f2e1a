"""What servers tell agents about the members of the cluster.

Each server registers the addresses of its HTTP API as metadata of the service `consul`. The view
stream lists those of the members of the Raft configuration.
"""

from typing import Final

import msgspec

#: Metadata with the address of a server's HTTP API, in the forms of `ProcessSettings.public_http`.
HTTP_META: Final = "raftreg-http"
#: Metadata with the URL of its HTTPS listener, if it has one.
HTTPS_META: Final = "raftreg-https"
#: Route that answers with an `Identity`, without any permission.
IDENTITY_PATH: Final = "/v1/internal/identity"


class ListedServer(msgspec.Struct, frozen=True):
    """A member of the cluster.

    Attributes:
        id: Its id in the Raft configuration.
        http, https: See `HTTP_META` and `HTTPS_META`; "" if it has registered none.
    """

    id: str
    http: str = ""
    https: str = ""


class Identity(msgspec.Struct, frozen=True, omit_defaults=True):
    """The server that answers at an address.

    Attributes:
        id: Its id in the Raft configuration.
        knows_leader: It is a member of a cluster that has a leader.
        cluster: Id of its cluster's lineage (`raftreg.core.snapshots.lineage`).
        replaces: Ids of the clusters and servers that a recovery of its cluster has replaced.
        age_s: Age of its state; None if unknown.
        addresses: The listed addresses of its cluster's members.
    """

    id: str
    knows_leader: bool
    cluster: str = ""
    replaces: frozenset[str] = frozenset()
    age_s: float | None = 0.0
    addresses: frozenset[str] = frozenset()

    def is_among(self, replaced: frozenset[str]) -> bool:
        """Return whether another server's `replaces` means this server, as `Lineage.marks` does."""
        return self.cluster in replaced or (self.id in replaced and not self.replaces)
