"""Summaries of services for /v1/health/services: health, tags and metadata of their instances."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NotRequired, TypedDict

import msgspec

from raftreg.core import reads
from raftreg.core.catalog import Catalog
from raftreg.core.frozen import frozen
from raftreg.core.reads import ServiceEntry
from raftreg.http.reads.rendered import RenderedCache
from raftreg.model import Status
from raftreg.schema.catalog_json import HealthEntryJson
from raftreg.schema.filter_fields import fields_of
from raftreg.slices import Steps

#: Limit for the values of one metadata key in a summary.
META_VALUES_MAX: Final = 32
#: Instances that are selected in one step.
_STEP_MAX: Final = 256


class ServiceSummaryJson(TypedDict):
    """Summary of a service.

    `Kind` is empty, or that of a proxy or gateway, such as `connect-proxy`. `Status` is the best
    one of its instances, `Meta` has all values by key.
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
    Instances: NotRequired[list[HealthEntryJson]]


SUMMARY: Final = fields_of(ServiceSummaryJson, Instances=None)


class Selection(msgspec.Struct, frozen=True):
    """Conditions for instances. A status of None allows any."""

    tags: tuple[str, ...]
    node_meta: tuple[tuple[str, str], ...]
    status: Status | None


def topics() -> tuple[tuple[str, str], ...]:
    """Return the topics that summaries depend on: all registrations."""
    return (*reads.topics_instances(), *reads.topics_checks_in_state(reads.ANY_STATE))


def selected(catalog: Catalog, name: str, selection: Selection) -> Steps[list[ServiceEntry]]:
    """Return the selected instances of a service.

    Names that differ in letter case have rows of their own.
    """
    status, found = selection.status, []
    rows = [row for row in catalog.instances(name) if row.name == name]
    for at in range(0, len(rows), _STEP_MAX):
        part = reads.entries_of(
            catalog, rows[at : at + _STEP_MAX], selection.tags, selection.node_meta
        )
        entries = reads.with_checks(catalog, part, passing_only=False)
        found += [entry for entry in entries if status is None or entry.status is status]
        yield
    return found


def summary(name: str, entries: Sequence[ServiceEntry]) -> ServiceSummaryJson:
    """Summarize the selected instances of a service, of which there is at least one."""
    counts = dict.fromkeys(Status, 0)
    for entry in entries:
        counts[entry.status] += 1
    best = next(status for status in Status if counts[status])
    return {
        "Name": name,
        "Kind": entries[0].service.kind,
        "Status": best.value,
        "Tags": sorted({tag for entry in entries for tag in entry.service.tags}),
        "Meta": _meta(entry.service.meta for entry in entries),
        "Nodes": len({entry.node.name for entry in entries}),
        "Passing": counts[Status.PASSING],
        "Warning": counts[Status.WARNING],
        "Critical": counts[Status.CRITICAL],
    }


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
        for name in sorted(catalog.service_names()):
            after[name] = yield from self._present(catalog, name, before.get(name))
            yield after[name][1]

    def _forget_replaced(self) -> None:
        """Forget all summaries if the whole state was replaced."""
        if self._clearings != self._rendered.clearings:
            self._clearings = self._rendered.clearings
            self._known = {}

    def _present(self, catalog: Catalog, name: str, known: _Known | None) -> Steps[_Known]:
        """Return what is known of a service, or a new summary if the service has changed."""
        index = catalog.last_change(reads.topics_health_service(name))
        if known is not None and known[0] == index:
            return known
        entries = yield from selected(catalog, name, self._selection)
        return index, summary(name, entries) if entries else None
