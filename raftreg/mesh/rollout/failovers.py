"""Continues the failover between the versions of a service with the failover `*`. Pure.

The failover of a subset replaces that of all subsets (`*`), as in Consul. But a rollout gives each
version a failover to the others, which would leave `*` without effect. So the targets of `*` follow
those of such a failover. This is no rule of `apply`: entries are validated as they are written.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from raftreg.core.config.chain import failover_places
from raftreg.core.config.chain_graph import Chain, ChainError
from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.config.entries.routing import Failover
from raftreg.core.config.entry_table import ConfigTable

#: Failover targets of a version that come from `*`.
FURTHER_TARGETS_MAX: Final = 32
_FIELDS: Final = ("Datacenter", "Service", "ServiceSubset")


def with_version_failovers(entries: ConfigTable, compile_: Callable[[ConfigTable], Chain]) -> Chain:
    """Compile a chain with the continued failovers; without them if they make it invalid.

    Raises:
        ChainError: The entries form no valid chain as they are written.
    """
    try:
        return compile_(_Continued(entries))
    except ChainError:
        return compile_(entries)


def further_targets(failover: Failover, versions: Sequence[str]) -> list[dict[str, str]]:
    """Return the targets of the failover `*`; for a datacenter, each of the versions there."""
    found: list[dict[str, str]] = []
    for place in failover_places(failover)[:FURTHER_TARGETS_MAX]:
        named = {field: place[field] for field in _FIELDS if place.get(field)}
        if named.keys() == {"Datacenter"}:
            found += ({**named, "ServiceSubset": each} for each in versions)
        elif named:
            found.append(named)
    return found[:FURTHER_TARGETS_MAX]


class _Continued(ConfigTable):
    """Configuration entries whose resolvers have the continued failovers."""

    def __init__(self, entries: ConfigTable) -> None:
        super().__init__()
        self._entries = entries
        self._resolvers: dict[str, Any] = {}

    def body(self, kind: str, name: str) -> Any:
        return self._entries.body(kind, name)

    def of_service(self, kind: str, service: str) -> Any:
        found = self._entries.of_service(kind, service)
        if kind != SERVICE_RESOLVER or not found or "*" not in found.get("Failover", {}):
            return found
        if service not in self._resolvers:
            splits = (self._entries.of_service(SERVICE_SPLITTER, service) or {}).get("Splits", ())
            by_calls = sorted(splits, key=lambda leg: -leg.get("Weight", 0))
            versions = [leg.get("ServiceSubset", "") for leg in by_calls]
            self._resolvers[service] = {
                **found,
                "Failover": _continued(found["Failover"], versions),
            }
        return self._resolvers[service]


def _continued(known: Mapping[str, Any], versions: Sequence[str]) -> dict[str, Any]:
    """Return the failovers of a resolver. `versions` are the subsets of its service's split."""
    own = dict.fromkeys(name for name in versions if name in known)
    further, found = further_targets(known["*"], list(own)), dict(known)
    to_versions = [{"ServiceSubset": name} for name in own]
    for name in own:
        targets = known[name].get("Targets") or ()
        near = [each for each in targets if "Datacenter" not in each]
        if near and all(each in to_versions for each in near):
            new = [each for each in further if each not in targets]
            found[name] = {**known[name], "Targets": [*targets, *new]}
    return found
