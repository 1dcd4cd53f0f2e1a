"""Tells other datacenters which instances get calls here, as after a rollback. Pure."""

from collections.abc import Iterator
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries import SERVICE_SPLITTER
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.datacenters.directory import is_granted

#: Size of the filters in one poll. Further services are left out.
FILTERS_BYTES_MAX: Final = 32 * 1024


class ServingFilters:
    """Cache of `CallTerms.serving` by service, for each set of grants."""

    def __init__(self) -> None:
        self._entries: ConfigTable | None = None
        self._writes = 0
        self._by_grants: dict[tuple[str, ...], dict[str, str]] = {}

    def of(self, entries: ConfigTable, grants: tuple[str, ...]) -> dict[str, str]:
        """Return the filters of the granted services, by their names in lower case."""
        if entries is not self._entries or entries.writes != self._writes:
            self._entries, self._writes, self._by_grants = entries, entries.writes, {}
        if grants not in self._by_grants:
            self._by_grants[grants] = dict(_filters(entries, grants))
        return self._by_grants[grants]


def _filters(entries: ConfigTable, grants: tuple[str, ...]) -> Iterator[tuple[str, str]]:
    left_bytes = FILTERS_BYTES_MAX
    for service in entries.names(SERVICE_SPLITTER):
        if (text := _serving(entries, service)) and is_granted(grants, service):
            size_bytes = len(msgspec.json.encode((service, text)))
            if size_bytes <= left_bytes:
                left_bytes -= size_bytes
                yield fold(service), text


def _serving(entries: ConfigTable, service: str) -> str:
    """Return the filter of the subsets with calls, if a subset has the weight 0; otherwise ""."""
    splitter, resolver = entries.splitter(service), entries.resolver(service)
    if splitter is None or resolver is None:
        return ""
    legs = [leg for leg in splitter.get("Splits", ()) if leg.get("Service", "") in ("", service)]
    default, subsets = resolver.get("DefaultSubset", ""), resolver.get("Subsets", {})
    called = [leg.get("ServiceSubset") or default for leg in legs if leg.get("Weight")]
    filters = [subsets.get(name, {}).get("Filter", "") for name in called]
    if len(called) == len(legs) or not all(filters):
        return ""
    return " or ".join(f"({text})" for text in filters)
