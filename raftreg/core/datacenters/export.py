"""The rows of this catalog that another datacenter may copy."""

from collections.abc import Container, Iterable, Iterator

from msgspec.structs import replace

from raftreg.core.access.rights import Level, Resource, Rights
from raftreg.core.access.visible import without_headers
from raftreg.core.catalog.rows import mesh_service
from raftreg.core.catalog.table import Catalog
from raftreg.core.view.delta import CatalogDelta, Row
from raftreg.model import Check, ServiceInstance

_Key = tuple[str, str, str]


class Export:
    """Filters a catalog and its changes by the rights of a datacenter.

    A hidden service takes its sidecars and all their checks with it. No check has its headers.

    Args:
        rights: The grant of the datacenter.
        catalog: The present catalog. Each later change must be given to `changes`.
    """

    def __init__(self, rights: Rights, catalog: Catalog) -> None:
        self._rights = rights
        #: Rows of hidden services. A deletion does not name its service.
        self._hidden: set[_Key] = set()
        if not rights.reads_catalog:
            for name in filter(
                self._denies, {*catalog.service_names(), *catalog.connected_names()}
            ):
                for row in (*catalog.instances(name), *catalog.connected(name)):
                    checks = catalog.checks_of_instance(row.node, row.id)
                    self._hidden.add(("service", row.node, row.id))
                    self._hidden.update(("check", row.node, each.check_id) for each in checks)

    def content(self, rows: Iterable[CatalogDelta]) -> Iterator[CatalogDelta]:
        """Filter all present rows. The result may be read after further changes."""
        hidden = self._hidden.copy()
        return (_public(each) for each in rows if self._shows(each, hidden))

    def changes(self, deltas: Iterable[CatalogDelta]) -> list[CatalogDelta] | None:
        """Filter the changes of a log entry.

        Returns:
            None if a row has moved between a hidden service and a shown one. Then the other side
            needs the whole content, from a new `Export`.
        """
        shown: list[CatalogDelta] = []
        seen: set[_Key] = set()
        for delta in deltas:
            key, row = (delta.kind, delta.node, delta.id), delta.row
            if row is not None and self._hides(row) != (key in self._hidden):
                if key in seen or key in self._hidden or row.create_index < row.modify_index:
                    return None
                self._hidden.add(key)
            if self._shows(delta, self._hidden):
                shown.append(_public(delta))
            if row is None:
                self._hidden.discard(key)
            seen.add(key)
        return shown

    def _shows(self, delta: CatalogDelta, hidden: Container[_Key]) -> bool:
        is_hidden = (delta.kind, delta.node, delta.id) in hidden
        return not is_hidden and self._rights.allows(Resource.NODE, delta.node, Level.READ)

    def _hides(self, row: Row) -> bool:
        if isinstance(row, ServiceInstance):
            return self._denies(row.name) or self._denies(mesh_service(row) or row.name)
        return isinstance(row, Check) and ("service", row.node, row.service_id) in self._hidden

    def _denies(self, service: str) -> bool:
        return not self._rights.allows(Resource.SERVICE, service, Level.READ)


def _public(delta: CatalogDelta) -> CatalogDelta:
    row = delta.row
    if isinstance(row, Check) and row.definition:
        return replace(delta, row=without_headers(row))
    return delta
