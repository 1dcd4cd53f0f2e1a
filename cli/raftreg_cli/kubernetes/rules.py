"""The node of a registrar in the registry, and the permissions that it needs."""

import re
from typing import Final

from raftreg.core.access.rights import Level, Resource, Rule
from raftreg.core.access.rules_text import rules_text
from raftreg.errors import InvalidRequest
from raftreg.model import KUBERNETES_TIMES, SERVER_SERVICE
from raftreg_cli.kubernetes.names import LOCKS, NODE_PREFIX

_CLUSTER: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,57}[a-z0-9])?")


def node_of(cluster: str) -> str:
    """Return the node of a cluster's registrar. Raises `InvalidRequest` if it is no DNS label."""
    if not _CLUSTER.fullmatch(cluster):
        raise InvalidRequest(
            "the name of a cluster must be 1 to 59 lowercase letters, digits or inner hyphens"
        )
    return NODE_PREFIX + cluster


def registrar_rules(cluster: str) -> str:
    """Return the least rules, in HCL, with which a registrar exports and imports any service."""
    node = node_of(cluster)
    return rules_text(
        (
            Rule(Resource.NODE, "", True, Level.READ),
            Rule(Resource.NODE, node, False, Level.WRITE),
            Rule(Resource.SESSION, node, False, Level.WRITE),
            Rule(Resource.KEY, LOCKS + node, False, Level.WRITE),
            Rule(Resource.KEY, KUBERNETES_TIMES + node, False, Level.WRITE),
            Rule(Resource.SERVICE, "", True, Level.WRITE),
            # The instances of this service tell agents where the servers are.
            Rule(Resource.SERVICE, SERVER_SERVICE, False, Level.READ),
        )
    )
