"""Instances of the new version of services in a rollout, and of the others."""

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from raftreg.core import reads
from raftreg.core.config.entries import SERVICE_RESOLVER, SERVICE_SPLITTER
from raftreg.core.mesh import reads as mesh_reads
from raftreg.core.reads import ServiceEntry
from raftreg.core.state import State
from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout.entries import Bodies, StoredRollout
from raftreg.model import Status
from raftreg.schema.catalog.json import health_entry_json
from raftreg.schema.filter import stored_filter
from raftreg.schema.filter_fields import HEALTH_ENTRY
from raftreg.wording import counted


class Instances(msgspec.Struct, frozen=True):
    """Instances of both versions.

    Attributes:
        new: Identities of the new version's instances.
        healthy: The healthy ones among them.
        others: Number of all other instances.
    """

    new: frozenset[str]
    healthy: frozenset[str]
    others: int

    @property
    def is_only_new(self) -> bool:
        """True if the service has no other instances any more."""
        return bool(self.healthy) and not self.others


class InstanceTable:
    """Finds instances, and remembers them until the service or the configuration changes."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[tuple[int, int], Instances]] = {}

    def get(self, state: State, stored: StoredRollout) -> Instances:
        """Return the instances of the service of a rollout."""
        service = stored.service
        topics = (
            *reads.topics_health_service(service),
            *mesh_reads.topics_health_connected(service),
        )
        version = state.catalog.last_change(topics), state.config.writes
        known = self._known.get(service)
        if known is None or known[0] != version:
            known = self._known[service] = version, _find(state, stored)
        return known[1]

    def keep(self, services: set[str]) -> None:
        """Forget all other services."""
        for service in self._known.keys() - services:
            del self._known[service]


def has_instances(state: State, service: str, expression: str) -> bool:
    """Return whether any instance of a service matches a filter."""
    return any(map(_matcher(expression), _entries(state, service)))


def moved_calls(state: State, service: str, routing: Bodies) -> str:
    """Describe the instances that would begin or cease to get calls with other routing, or "".

    Failover is left out. Nothing is harmed if no instance gets calls now.
    """
    table = state.config
    now = _called(state, service, table.splitter(service), table.resolver(service))
    then = _called(state, service, routing[SERVICE_SPLITTER], routing[SERVICE_RESOLVER])
    if not now or now == then:
        return ""
    moved = (("begin", len(then - now)), ("cease", len(now - then)))
    parts = [f"{counted(n, 'instance')} would {verb} to get calls" for verb, n in moved if n]
    return f"Without the present routing of {service}, {', and '.join(parts)}."


def _called(state: State, service: str, splitter: Any, resolver: Any) -> set[str]:
    """Return the instances in the subsets that have a share of the calls."""
    resolver, entries = resolver or {}, _entries(state, service)
    found: set[str] = set()
    for leg in splitter["Splits"] if splitter else [{"Weight": 100}]:
        if leg.get("Weight") and leg.get("Service", service) == service:
            name = leg.get("ServiceSubset") or resolver.get("DefaultSubset", "")
            matches = _matcher(resolver.get("Subsets", {}).get(name, {}).get("Filter", ""))
            found.update(map(_identity, filter(matches, entries)))
    return found


def _find(state: State, stored: StoredRollout) -> Instances:
    """Apply the filter of the new version's subset to the instances of the service."""
    resolver = state.config.resolver(stored.service)
    subsets = {} if resolver is None else resolver.get("Subsets", {})
    matches = _matcher(subsets.get(stored.rollout.new, {}).get("Filter", ""))
    entries = _entries(state, stored.service)
    new = [each for each in entries if matches(each)]
    return Instances(
        frozenset(map(_identity, new)),
        frozenset(_identity(entry) for entry in new if entry.status is Status.PASSING),
        len(entries) - len(new),
    )


def _entries(state: State, service: str) -> Sequence[ServiceEntry]:
    """Return the instances of a service, or its sidecars if it has registered only these."""
    return (
        reads.health_service(state.catalog, service).value
        or mesh_reads.health_connected(state.catalog, service).value
    )


def _matcher(expression: str) -> Callable[[ServiceEntry], bool]:
    """Return the function for the filter of a subset; no instance matches an invalid filter."""
    try:
        matches = stored_filter(expression, HEALTH_ENTRY)
    except InvalidRequest:  # possible after the restore of a foreign snapshot
        return lambda _: False
    return lambda each: matches(health_entry_json(each.node, each.service, each.checks))


def _identity(entry: ServiceEntry) -> str:
    return f"{entry.service.node}/{entry.service.id}"
