"""Drains: maintenance that the leader has allowed, kept as configuration entries (ADR 8).

Only the leader writes entries of the kind `DRAIN`. It is not in `KINDS`, so users can't write it.
The agent owns the maintenance check. A drain orders its start and its end, and otherwise follows
it:

    STARTING --check is there--> ACTIVE --end is asked for--> ENDING --check is gone--> ENDED
    STARTING --agent does not follow--> ENDING            ACTIVE --check is gone--> ENDED

An ended drain stays only to remember services that have not returned to their host.
"""

import enum
from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from raftreg.core.changes import fold
from raftreg.core.config.entries import DRAIN as DRAIN  # noqa: PLC0414
from raftreg.core.config.entry_table import ConfigTable
from raftreg.model import NODE_MAINTENANCE, SERVICE_MAINTENANCE_PREFIX

DRAINS_MAX: Final = 2_000
REASON_CHARS_MAX: Final = 500
#: Instances for which an agent reports connections.
COUNTED_MAX: Final = 100


class Phase(enum.Enum):
    """Progress of a drain. Its instances count as out until it has ended."""

    STARTING = "starting"  #: the agent has the order to start maintenance
    ACTIVE = "active"  #: the catalog has had the maintenance check
    ENDING = "ending"  #: the agent has the order to end maintenance
    ENDED = "ended"


class Drain(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Maintenance of a host, or of its instance `service_id`.

    Attributes:
        services: The services that it has taken out. A host that stops leaves the catalog.
        accessor: The token that has asked for its start or end, for the history.
        is_joined: The host had a token of `raftreg join`, whose end says that it will not return.
    """

    node: str
    service_id: str = msgspec.field(default="", name="ServiceID")
    reason: str = ""
    phase: Phase = Phase.STARTING
    services: tuple[str, ...] = ()
    accessor: str = ""
    is_joined: bool = False

    @property
    def name(self) -> str:
        """Name of its entry."""
        return name_of(self.node, self.service_id)

    @property
    def check_id(self) -> str:
        """Id of its maintenance check."""
        return SERVICE_MAINTENANCE_PREFIX + self.service_id if self.service_id else NODE_MAINTENANCE

    @property
    def is_wanted(self) -> bool:
        """True until its end is asked for."""
        return self.phase in (Phase.STARTING, Phase.ACTIVE)

    def next_phase(self, *, has_check: bool, is_overdue: bool) -> Phase:
        """Return the phase after a look at the catalog.

        Args:
            has_check: The catalog has the maintenance check, and all changes of the agent.
            is_overdue: The agent has had the order for long.
        """
        if self.phase is Phase.STARTING:
            return Phase.ACTIVE if has_check else Phase.ENDING if is_overdue else self.phase
        is_over = not has_check or (self.phase is Phase.ENDING and is_overdue)
        return Phase.ENDED if is_over else self.phase


class DrainOrders(msgspec.Struct, frozen=True, omit_defaults=True):
    """The leader's orders for an agent, in the response to a renewal of its lease.

    Attributes:
        drains: Those that start or end.
        count: Report the open connections to instances with the next renewal.
    """

    drains: tuple[Drain, ...] = ()
    count: bool = False


def name_of(node: str, service_id: str = "") -> str:
    """Return the name of the entry of a drain. Both names may contain slashes."""
    return f"{fold(node)}/{service_id.encode().hex()}"


def drains_of(entries: ConfigTable) -> Mapping[str, Mapping[str, Drain]]:
    """Return all drains, by the host in lower case and then by `service_id`."""
    return entries.derived(DRAIN, _by_host)


def all_drains(entries: ConfigTable) -> Iterator[Drain]:
    """Yield the drains of the cluster."""
    return (each for of_host in drains_of(entries).values() for each in of_host.values())


def host_drain(entries: ConfigTable, node: str) -> Drain | None:
    """Return the drain of a whole host; None if it has none, or its end was asked for."""
    drain = drains_of(entries).get(fold(node), {}).get("")
    return drain if drain is not None and drain.is_wanted else None


def _by_host(entries: ConfigTable, kind: str) -> dict[str, dict[str, Drain]]:
    found: dict[str, dict[str, Drain]] = {}
    for row in entries.of_kind(kind):
        drain = msgspec.convert(row.body, Drain)
        found.setdefault(fold(drain.node), {})[drain.service_id] = drain
    return found
