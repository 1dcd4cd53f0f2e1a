"""The response that commands ask for before they write the entries of gateways."""

from typing import Final

import msgspec

VERSIONS_PATH: Final = "/v1/mesh/versions"


class Versions(msgspec.Struct, frozen=True, rename="pascal"):
    """Versions in a cluster.

    Attributes:
        feature_level: Level that all servers know.
        old_agents: Always empty.
    """

    feature_level: int
    old_agents: tuple[str, ...] = ()
