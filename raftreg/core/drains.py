"""Drains: maintenance that the leader has allowed, kept as configuration entries (ADR 74).

Only the leader writes entries of the kind `DRAIN`. It is not in `KINDS`, so users can't write it.
"""

import enum
from collections.abc import Iterator
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entry_table import ConfigTable
from raftreg.model import ConfigEntry

DRAIN: Final = "raftreg-drain"


class Phase(enum.Enum):
    """Progress of a drain. Its instances count as out in each phase."""

    STARTING = "starting"  #: the agent has the order to start maintenance
    ACTIVE = "active"  #: the catalog has had the maintenance check
    ENDING = "ending"  #: the agent has the order to end maintenance


class Drain(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Maintenance of a host, or of its instance `service_id`.

    Attributes:
        services: The services that it has taken out. A host that stops leaves the catalog.
    """

    node: str
    service_id: str = msgspec.field(default="", name="ServiceID")
    reason: str = ""
    phase: Phase = Phase.STARTING
    services: tuple[str, ...] = ()


def name_of(node: str, service_id: str = "") -> str:
    """Return the name of the entry of a drain."""
    return f"{fold(node)}/{service_id.encode().hex()}"


def read(row: ConfigEntry) -> Drain:
    """Return the drain in an entry."""
    return msgspec.convert(row.body, Drain)


def all_drains(entries: ConfigTable) -> Iterator[Drain]:
    """Yield the drains of the cluster."""
    return (read(row) for row in entries.of_kind(DRAIN) if "/" in row.name)


def host_drain(entries: ConfigTable, node: str) -> Drain | None:
    """Return the drain of a whole host; None if it has none, or its end was asked for."""
    row = entries.get((DRAIN, name_of(node)))
    return None if row is None or (drain := read(row)).phase is Phase.ENDING else drain
