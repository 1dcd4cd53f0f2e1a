"""The catalog as DNS may show it. DNS has one identity per process, as queries have no tokens."""

from collections.abc import Callable, Iterator

import msgspec

from raftreg.core.access.principals import Principal
from raftreg.core.access.rights import Resource, Rights
from raftreg.core.access.visible import VisibleCatalog, forbidden
from raftreg.core.catalog.table import Catalog


class DnsRights(msgspec.Struct, frozen=True):
    """Rights of the identity of DNS.

    Attributes:
        rights: Rights of its identity. Equal rights are the same object.
        enforced: Hide what they do not allow. Otherwise it is only noted.
        principal: Has the rights in other datacenters; None: they are the same.
    """

    rights: Rights
    enforced: bool
    principal: Principal | None = None

    @property
    def reads_all_catalogs(self) -> bool:
        """True if nothing is hidden in any datacenter."""
        return self.rights.reads_catalog and not (self.principal and self.principal.is_scoped)


class _DnsCatalog(VisibleCatalog):
    """A `VisibleCatalog` that also knows the rights in other datacenters."""

    def __init__(self, catalog: Catalog, found: DnsRights) -> None:
        super().__init__(catalog, found.rights, only_notes=not found.enforced)
        self._principal = found.principal
        self._others: dict[str, VisibleCatalog] = {}

    def in_datacenter(self, name: str, rows: Catalog) -> Catalog:
        """See `visible_in`."""
        if name not in self._others:
            rights = self._principal.in_datacenter(name).rights if self._principal else self._rights
            self._others[name] = VisibleCatalog(Catalog(), rights, self._only_notes)
        return self._others[name].over(rows)

    def anew(self) -> VisibleCatalog:
        """See `VisibleCatalog.anew`."""
        return VisibleCatalog(self._complete, self._rights, self._only_notes)

    def forbidden(self) -> Iterator[tuple[Resource, str]]:
        """See `VisibleCatalog.forbidden`."""
        yield from super().forbidden()
        for each in self._others.values():
            yield from each.forbidden()


def visible_in(view: Catalog, datacenter: str, rows: Catalog) -> Catalog:
    """Return the part of another datacenter's rows that DNS may show beside a `VisibleView`."""
    return view.in_datacenter(datacenter, rows) if isinstance(view, _DnsCatalog) else rows


class VisibleView:
    """The part of the catalog that DNS may show.

    `catalog` returns one object until the rights change or the catalog is replaced. The packet
    cache is cleared when it gets another object, so it never answers by earlier rights.

    Args:
        catalog: Returns the complete catalog.
        rights: Returns what DNS may show; None while access control is off.
    """

    def __init__(
        self, catalog: Callable[[], Catalog], rights: Callable[[], DnsRights | None]
    ) -> None:
        self._catalog = catalog
        self._find_rights = rights
        self._rights = rights()
        self._complete: Catalog | None = None
        self._visible = Catalog()
        self._told: set[tuple[Resource, str]] = set()

    def refresh(self) -> None:
        """Ask for the rights again. Call this when they may have changed."""
        found = self._find_rights()
        if found != self._rights:
            self._rights, self._complete = found, None

    def catalog(self) -> Catalog:
        """Return the present catalog."""
        catalog = self._catalog()
        if self._rights is None:
            return catalog
        if catalog is not self._complete:
            self._complete = catalog
            hides = not self._rights.reads_all_catalogs
            self._visible = _DnsCatalog(catalog, self._rights) if hides else catalog
            self._told.clear()
        if self._visible is not catalog:
            self._visible.index = catalog.index
            self._visible.index_floor = catalog.index_floor
        return self._visible

    def new_denials(self) -> list[tuple[Resource, str]]:
        """Return services and nodes that were asked for without permission since the last call."""
        if self._rights is None:
            return []
        found = set(forbidden(self._visible))
        new = found - self._told
        self._told = found
        return sorted(new, key=str)
