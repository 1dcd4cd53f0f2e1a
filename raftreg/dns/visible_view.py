"""The catalog as DNS may show it. DNS has one identity per process, as queries have no tokens."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from raftreg.core.access.rights import Resource, Rights
from raftreg.core.access.visible import forbidden, visible
from raftreg.core.catalog.table import Catalog


class DnsRights(msgspec.Struct, frozen=True):
    """Rights of the identity of DNS.

    Attributes:
        rights: Rights of its identity. Equal rights are the same object.
        enforced: Hide what they do not allow. Otherwise it is only noted.
    """

    rights: Rights
    enforced: bool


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
            only_notes = not self._rights.enforced
            self._visible = visible(catalog, self._rights.rights, only_notes=only_notes)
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
