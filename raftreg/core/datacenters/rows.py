"""The rows of one service or node of another datacenter, as DNS and sidecars read them."""

from dataclasses import dataclass, field
from typing import Literal

import msgspec

from raftreg.core.catalog.table import Catalog

Kind = Literal["service", "node"]


class CallTerms(msgspec.Struct, frozen=True, omit_defaults=True):
    """The statements of a datacenter about calls to one of its services.

    Attributes:
        is_granted: The sidecars of this datacenter may call it.
        serving: Filter of the instances that its own split gives calls; "" for all. The others,
            such as those of a version that was rolled back, are the last choice. It is untrusted.
    """

    is_granted: bool = True
    serving: str = ""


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
        version: Changes with the rows, `is_down` and `terms`.
        terms: For a service.
    """

    catalog: Catalog
    is_down: bool
    version: int
    terms: CallTerms = field(default_factory=CallTerms)
    usage: Usage = field(default_factory=Usage)
