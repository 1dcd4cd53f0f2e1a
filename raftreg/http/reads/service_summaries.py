"""Summaries of services for /v1/health/services: health, tags and metadata of their instances."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NotRequired, TypedDict

import msgspec

from raftreg.core import reads
from raftreg.core.catalog import sidecars
from raftreg.core.catalog.frozen import frozen
from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.table import Catalog
from raftreg.core.reads import ServiceEntry
from raftreg.http.reads.rendered import RenderedCache
from raftreg.model import ServiceInstance, Status
from raftreg.runtime.slices import listed
from raftreg.runtime.steps import Steps
from raftreg.schema.catalog.json import HealthEntryJson
from raftreg.schema.filter_fields import fields_of

#: Limit for the values of one metadata key in a summary.
META_VALUES_MAX: Final = 32
#: Instances that are selected in one step.
_STEP_MAX: Final = 256


class ServiceSummaryJson(TypedDict):
    """Summary of a service.

    `Kind` is empty, or that of a proxy or gateway, such as `connect-proxy`. `Status` is the best
    one of its instances, `Meta` has all values by key. With `?sidecars`, `Sidecars` is the number
    of instances that have one. `Maintenance` counts the critical instances that are in
    maintenance, if there are any.
    """

    Name: str
    Kind: str
    Status: str
    Tags: list[str]
    Meta: dict[str, list[str]]
    Nodes: int
    Passing: int
    Warning: int
    Critical: int
    Maintenance: NotRequired[int]
    Sidecars: NotRequired[int]
    Instances: NotRequired[list[HealthEntryJson]]


SUMMARY: Final = fields_of(ServiceSummaryJson, Instances=None, Maintenance=None, Sidecars=None)


class Selection(msgspec.Struct, frozen=True):
    """Conditions for instances.

    Attributes:
        status: None allows any.
        sidecars: Sidecars count for their instances, and have no rows of their own.
        search: Text in lower case that must be in the id, "address:port" or node of an instance.
    """

    tags: tuple[str, ...]
    node_meta: tuple[tuple[str, str], ...]
    status: Status | None
    sidecars: bool = False
    search: str = ""

    def names(self, catalog: Catalog) -> list[str]:
        """Return the sorted names of the services that may have selected instances."""
        names = catalog.service_names()
        return sorted({*names, *catalog.connected_names()} if self.sidecars else names)

    def holds(self, entry: ServiceEntry) -> bool:
        """Return whether an instance has the status and the text."""
        if self.status is not None and entry.status is not self.status:
            return False
        row, node = entry.service, entry.node
        return not self.search or self.search in (
            f"{row.id}\n{node.name}\n{row.address or node.address}:{row.port}".lower()
        )


def topics() -> tuple[tuple[str, str], ...]:
    """Return the topics that summaries depend on: all registrations."""
    return (*reads.topics_instances(), *reads.topics_checks_in_state(reads.ANY_STATE))


def selected(catalog: Catalog, name: str, selection: Selection) -> Steps[list[ServiceEntry]]:
    """Return the selected instances of a service in a `frozen` catalog.

    Names that differ in letter case have rows of their own.
    """
    found: list[ServiceEntry] = []
    tags, meta = selection.tags, selection.node_meta
    if selection.sidecars:
        pairs = yield from listed(sidecars.paired(catalog, name))
        pairs = [pair for pair in pairs if _service_of(pair[0]) == name]
    else:
        rows = yield from catalog.scan_instances(name)
        pairs = [(row, ()) for row in rows if row.name == name]
    for at in range(0, len(pairs), _STEP_MAX):
        yield
        part = pairs[at : at + _STEP_MAX]
        if selection.sidecars:
            entries = sidecars.entries(catalog, part, tags, meta)
        else:
            entries = reads.entries_of(catalog, (row for row, _ in part), tags, meta)
            entries = reads.with_checks(catalog, entries, passing_only=False)
        found += filter(selection.holds, entries)
    yield
    return found


def _service_of(row: ServiceInstance) -> str:
    return mesh_service(row) if sidecars.is_sidecar(row) else row.name


def summary(name: str, entries: Sequence[ServiceEntry]) -> ServiceSummaryJson:
    """Summarize the selected instances of a service, of which there is at least one."""
    counts = dict.fromkeys(Status, 0)
    for entry in entries:
        counts[entry.status] += 1
    best = next(status for status in Status if counts[status])
    found: ServiceSummaryJson = {
        "Name": name,
        "Kind": entries[0].service.kind if entries[0].service.name == name else "",
        "Status": best.value,
        "Tags": sorted({tag for entry in entries for tag in entry.service.tags}),
        "Meta": _meta(entry.service.meta for entry in entries),
        "Nodes": len({entry.node.name for entry in entries}),
        "Passing": counts[Status.PASSING],
        "Warning": counts[Status.WARNING],
        "Critical": counts[Status.CRITICAL],
    }
    if counts[Status.CRITICAL] and (paused := sum(map(_is_in_maintenance, entries))):
        found["Maintenance"] = paused
    if paired := [entry.sidecar for entry in entries if isinstance(entry, sidecars.SidecarEntry)]:
        found["Sidecars"] = sum(map(bool, paired))
    return found


def _is_in_maintenance(entry: ServiceEntry) -> bool:
    return entry.status is Status.CRITICAL and any(is_maintenance(c.check_id) for c in entry.checks)


def _meta(metas: Iterable[dict[str, str]]) -> dict[str, list[str]]:
    """Return all values by key, or the first `META_VALUES_MAX` in sorted order."""
    values: dict[str, set[str]] = {}
    for meta in metas:
        for key, value in meta.items():
            values.setdefault(key, set()).add(value)
    return {key: sorted(values[key])[:META_VALUES_MAX] for key in sorted(values)}


_Known = tuple[int, ServiceSummaryJson | None]


class Summaries:
    """The summaries of all services, for reads that are repeated after each change.

    A summary is made again only after a change of its service. So a change of one service costs
    little, also with many thousand instances.

    Args:
        selection: Selects the instances.
        rendered: Its `clearings` tell when indexes begin to identify another state.
    """

    def __init__(self, selection: Selection, rendered: RenderedCache) -> None:
        self._selection = selection
        self._rendered = rendered
        self._clearings = rendered.clearings
        #: By name: the index of the service, and its summary; None without a selected instance.
        self._known: dict[str, _Known] = {}

    def find(self, catalog: Catalog) -> Iterator[ServiceSummaryJson | None]:
        """Return the summaries by name, on demand. Unchanged ones are the same objects.

        None stands for a step without a summary.
        """
        self._forget_replaced()
        known, self._known = self._known, {}
        return self._summaries(frozen(catalog), known, self._known)

    def _summaries(
        self, catalog: Catalog, before: dict[str, _Known], after: dict[str, _Known]
    ) -> Iterator[ServiceSummaryJson | None]:
        for name in self._selection.names(catalog):
            after[name] = yield from self._present(catalog, name, before.get(name))
            yield after[name][1]

    def _forget_replaced(self) -> None:
        """Forget all summaries if the whole state was replaced."""
        if self._clearings != self._rendered.clearings:
            self._clearings = self._rendered.clearings
            self._known = {}

    def _present(self, catalog: Catalog, name: str, known: _Known | None) -> Steps[_Known]:
        """Return what is known of a service, or a new summary if the service has changed."""
        module = sidecars if self._selection.sidecars else reads
        index = catalog.last_change(module.topics_health_service(name))
        if known is not None and known[0] == index:
            return known
        entries = yield from selected(catalog, name, self._selection)
        return index, summary(name, entries) if entries else None
