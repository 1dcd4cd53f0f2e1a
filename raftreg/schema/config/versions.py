"""The response by which commands see whether all processes apply the entries of gateways."""

from typing import Final

import msgspec

VERSIONS_PATH: Final = "/v1/mesh/versions"


class Versions(msgspec.Struct, frozen=True, rename="pascal"):
    """Versions in a cluster.

    Attributes:
        feature_level: Level that all servers know.
        old_agents: Nodes of connected agents that know no outside services.
    """

    feature_level: int
    old_agents: tuple[str, ...] = ()
