"""The rows of one service or node of another datacenter, as DNS and sidecars read them."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Literal

from raftreg.core.catalog.table import Catalog

Kind = Literal["service", "node"]


@dataclass(slots=True)
class Usage:
    """Flags that a cache shares with the source of some rows, without holding on to the rows.

    Attributes:
        is_current: The source clears this when it replaces or drops the rows.
        is_used: The cache sets this at each hit.
    """

    is_current: bool = True
    is_used: bool = False


@dataclass(frozen=True, slots=True, eq=False)
class RemoteRows:
    """The rows of one name.

    Attributes:
        catalog: A node; or the instances and mesh endpoints of a service, with their nodes and
            checks. Checks have no output. The object never changes.
        is_down: The datacenter is down.
        version: Changes with either.
    """

    catalog: Catalog
    is_down: bool
    version: int
    usage: Usage = field(default_factory=Usage)
