"""Tells whether a route changes a part of a request that a permission tests. Pure.

A sidecar sees a request after the changes of its route, and the caller's proxy before them. If
permissions depend on such a change, plaintext instances get no calls.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Any, Final

from msgspec.structs import replace

from raftreg.core.changes import fold
from raftreg.core.config import intentions
from raftreg.core.config.chain_graph import Chain
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import LOCAL
from raftreg.mesh.header_changes import header_changes
from raftreg.mesh.intention import CallerRules

NEEDS_SIDECAR_TEXT: Final = (
    "needs a sidecar, as a route changes the path or a header that its intentions test"
)
#: Stands for the path among the names of headers.
_PATH: Final = ":path"


def rules_of(service: str, caller: str, entries: ConfigTable) -> CallerRules:
    """Return the intentions for the calls of a local caller to a service."""
    covering = intentions.matching_destination(entries, service)
    return CallerRules(
        intentions=tuple(
            replace(each, peer="")
            for each in intentions.for_datacenter(entries, covering, LOCAL)
            if fold(each.source) in (fold(caller), intentions.WILDCARD)
        ),
        needs_token=intentions.needs_token(entries, service),
    )


def changed_parts(chain: Chain) -> Mapping[str, frozenset[str]]:
    """Return by target id the parts of a request that any route or split to it changes."""
    nodes = chain["Nodes"]
    by_node: dict[str, frozenset[str]] = defaultdict(frozenset)
    for route in nodes[chain["StartNode"]].get("Routes", ()):
        by_node[route["NextNode"]] |= _parts(route["Definition"].get("Destination", {}))
    for key, node in nodes.items():
        for split in node.get("Splits", ()):
            if split["Weight"] > 0:
                by_node[split["NextNode"]] |= by_node[key] | _parts(split["Definition"])
    found = dict.fromkeys(chain["Targets"], frozenset[str]())
    for key, parts in by_node.items():
        if resolver := nodes[key].get("Resolver"):
            for id_ in (resolver["Target"], *resolver.get("Failover", {}).get("Targets", ())):
                found[id_] |= parts
    return found


def _parts(step: Mapping[str, Any]) -> frozenset[str]:
    changes = header_changes(step.get("RequestHeaders"))
    names = changes.removed | {name for name, _ in (*changes.put, *changes.added)}
    return names | {_PATH} if step.get("PrefixRewrite") else names


def needs_sidecar(rules: CallerRules, caller: str, changed: frozenset[str]) -> bool:
    """Return whether a permission that may decide a caller's calls tests a changed part."""
    if not (changed and rules.restricts) or rules.access().shut_out(caller):
        return False
    for intention in rules.intentions:
        for permission in intention.permissions:
            http = permission.get("HTTP", {})
            if _PATH in changed and any(name.startswith("Path") for name in http):
                return True
            if any(each.get("Name", "").lower() in changed for each in http.get("Header", ())):
                return True
    return False
