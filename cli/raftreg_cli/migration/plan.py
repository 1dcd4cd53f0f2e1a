"""Compares all hosts of both registries and returns the transactions that make them equal.

Only originals are copied: nodes without `BRIDGE_META`. An instance that the other registry has on
an original node of the same name, because agents of both run on the host, needs no copy, except if
that node is down or about to leave. Only copies with the name of this bridge are changed.
"""

import enum
from collections.abc import Iterable, Iterator, Mapping, Set
from itertools import count

import msgspec

from raftreg.model import REPLACES_META
from raftreg_cli.migration.held import Endpoint, Gaps, held, joined, unreadable
from raftreg_cli.migration.hosts import (
    Host,
    Hosts,
    copies,
    copy_of,
    instances_at,
    original,
    without_leftovers,
)
from raftreg_cli.migration.transactions import Transaction, change, deletion


class Side(enum.Enum):
    """A registry; the value is its name in logs and in names of copies."""

    CONSUL = "consul"
    RAFTREG = "raftreg"

    @property
    def other(self) -> Side:
        """The registry that gets the copies of this one's hosts."""
        return Side.RAFTREG if self is Side.CONSUL else Side.CONSUL

    @property
    def title(self) -> str:
        """Its name in texts for people."""
        return "Consul" if self is Side.CONSUL else "raftreg"


class Plan(msgspec.Struct, frozen=True):
    """Result of a comparison.

    Attributes:
        writes: Transactions by registry: first changed copies, then deletions.
        doubtful: Endpoints of instances that the source has lost. Give those that refuse
            connections to the next comparison.
    """

    writes: Mapping[Side, tuple[Transaction, ...]]
    doubtful: frozenset[Endpoint]

    def __bool__(self) -> bool:
        """Return whether there is anything to write."""
        return any(self.writes.values())


def compare(
    hosts: Mapping[Side, Hosts],
    *,
    bridge: str,
    now: float,
    closed: Set[Endpoint] = frozenset(),
    gaps: Mapping[Side, Gaps] | None = None,
) -> Plan:
    """Compare both registries.

    Args:
        hosts: All hosts of both.
        bridge: Name of this bridge.
        now: Seconds since 1970.
        closed: Endpoints that refuse connections.
        gaps: What the list of each registry may lack; None: both are complete.
    """
    hosts = {**hosts, Side.CONSUL: without_leftovers(hosts[Side.CONSUL], hosts[Side.RAFTREG])}
    writes: dict[Side, tuple[Transaction, ...]] = {}
    doubtful: set[Endpoint] = set()
    for side in Side:
        source, target = hosts[side.other], hosts[side]
        wanted = _wanted(side, source, target, bridge)
        known = Gaps() if gaps is None else gaps[side.other]
        for hidden in unreadable(source, target, bridge=bridge, gaps=known):
            wanted[hidden.name] = joined(wanted.get(hidden.name), hidden)
        for kept in held(source, target, hosts[Side.CONSUL], bridge=bridge, now=now, gaps=known):
            doubtful.update(filter(None, map(kept.endpoint, kept.instances)))
            if (copy := kept.without(closed)) is not None:
                wanted[copy.name] = joined(wanted.get(copy.name), copy)
        writes[side] = tuple(_transactions(wanted, target, bridge))
    return Plan(writes, frozenset(doubtful))


def _wanted(side: Side, source: Hosts, target: Hosts, bridge: str) -> dict[str, Host]:
    """Return the copies that a registry should have, by name."""
    found: dict[str, Host] = {}
    for name, host in sorted(source.items()):
        if host.bridge:
            continue
        known = frozenset() if _ends(host, target.get(name)) else instances_at(target, name)
        missing = [instance for key, instance in host.instances.items() if key not in known]
        if missing or original(target, name) is None:
            free = (
                n
                for n in _names(side, name)
                if n not in found and _is_free(target, n, host, bridge)
            )
            to_consul = side is Side.CONSUL
            copy = copy_of(host, missing, name=next(free), bridge=bridge, for_consul=to_consul)
            found[copy.name] = copy
    return found


def _ends(source: Host, target: Host | None) -> bool:
    """Return whether the node of the same name in the other registry is down or may leave soon.

    While raftreg's agent replaces Consul's, both registries have the instances twice: then either
    agent can leave without a moment in which they are missing.
    """
    if target is None or not source.is_alive:
        return False
    moves = any(REPLACES_META in host.row["Meta"] for host in (source, target))
    return moves or not target.is_alive


def _names(side: Side, name: str) -> Iterator[str]:
    """Yield names for a copy. In Consul a node must not be named like an agent that has left."""
    if side is Side.RAFTREG:
        yield name
    suffix = side.other.value if side is Side.RAFTREG else Side.RAFTREG.value
    yield f"{name}-{suffix}"
    yield from (f"{name}-{suffix}-{number}" for number in count(2))


def _is_free(target: Hosts, name: str, host: Host, bridge: str) -> bool:
    """Return whether a name is unused, or that of the present copy of a host."""
    old = target.get(name)
    return old is None or (old.bridge == bridge and old.source == host.name)


def _transactions(wanted: Hosts, target: Hosts, bridge: str) -> Iterable[Transaction]:
    changes = (change(target.get(name), copy) for name, copy in wanted.items())
    yield from (transaction for transaction in changes if transaction is not None)
    for copy in copies(target, bridge):
        if copy.name not in wanted:
            yield deletion(copy)
