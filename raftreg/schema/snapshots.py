"""The description of a cluster, by which a restore tells whose snapshot it has."""

from typing import Final

import msgspec

#: Route that answers with the `ClusterJson` of a running cluster.
CLUSTER_PATH: Final = "/v1/internal/cluster"


class ClusterJson(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """A cluster, or the one in which a snapshot was saved.

    Attributes:
        id: Its id. Only a recovery changes it.
        name: Its public name as a datacenter; "" if it was never joined.
        servers: Names of its servers.
        marks: Ids of the cluster, of its servers, and of those that recoveries have replaced.
        datacenters: Names of the joined datacenters.
    """

    id: str = msgspec.field(name="ID")
    name: str
    servers: tuple[str, ...]
    marks: tuple[str, ...]
    datacenters: tuple[str, ...]

    def is_same(self, other: ClusterJson) -> bool:
        """Return whether both describe one cluster, maybe at different times."""
        return not set(self.marks).isdisjoint(other.marks)

    def text(self) -> str:
        """Name the cluster for people."""
        facts = "; ".join(filter(None, (self.name, ", ".join(self.servers[:7]))))
        return f"cluster {self.id[:8] or 'without id'}" + (facts and f" ({facts})")


def token_choice(own: ClusterJson, saved: ClusterJson) -> str:
    """Return the refusal of another cluster's snapshot that comes without an option for tokens."""
    return (
        f"the snapshot is of {saved.text()}, but this is {own.text()}; nothing was changed. To "
        "copy only the data, add --keep-tokens. --replace-tokens also gives its operators access, "
        "and locks hosts and users here out"
    )
