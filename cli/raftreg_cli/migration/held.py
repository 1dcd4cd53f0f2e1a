"""Copies that stay although their source has lost the instances.

A registry may have lost its data, and get them back when its agents report, one after the other.
So if many instances disappear at once, the copies stay for a while whose ports accept connections.

The same holds for a host that goes back to Consul, until Consul's agent has checked its services.

Copies of nodes and services that the token may not read stay as they are, without a time limit.
"""

from collections.abc import Iterator, Set
from typing import Final

import msgspec

from raftreg_cli.migration.hosts import (
    HELD_META,
    RETURNS_META,
    Host,
    Hosts,
    Instance,
    copies,
    copy_of,
    instances_at,
    original,
)
from raftreg_cli.permissions import Named

#: Address and port of an instance.
Endpoint = tuple[str, int]

HOLD_S: Final = 600
#: A loss is doubtful from this number of instances on, if it is over a fifth of all copies.
_DOUBTFUL_MIN: Final = 2
_DOUBTFUL_PART: Final = 5
_MARKS: Final = (HELD_META, RETURNS_META)


class Gaps(msgspec.Struct, frozen=True):
    """Reasons why the list of a registry may lack instances that are alive.

    Attributes:
        hidden: Nodes and services that the token may not read.
        went_back: The registry has just been restored or replaced, so each loss is doubtful.
    """

    hidden: frozenset[Named] = frozenset()
    went_back: bool = False

    def hides(self, copy: Host, instance: Instance | None = None) -> bool:
        """Return whether the token may not read the node of a copy, or one of its services."""
        return ("node", copy.source) in self.hidden or (
            instance is not None and ("service", instance.key[1]) in self.hidden
        )


class Held(msgspec.Struct, frozen=True):
    """Rows of a copy that its source has lost, and that may be alive.

    Attributes:
        copy: The copy.
        instances: The lost instances.
        until: Time until which they stay.
    """

    copy: Host
    instances: tuple[Instance, ...]
    until: int

    def endpoint(self, instance: Instance) -> Endpoint | None:
        """Return the address of an instance; None if it has no port."""
        address = instance.row["Address"] or self.copy.row["Address"]
        return (address, instance.row["Port"]) if address and instance.row["Port"] else None

    def without(self, closed: Set[Endpoint]) -> Host | None:
        """Return the copy with the instances that don't refuse connections; None if all do."""
        alive = {i.key: i for i in self.instances if self.endpoint(i) not in closed}
        if self.instances and not alive:
            return None
        meta = {**self.copy.row["Meta"], HELD_META: str(self.until)}
        row = {**self.copy.row, "Meta": meta}
        return msgspec.structs.replace(self.copy, row=row, instances=alive)


def missing(source: Hosts, target: Hosts, bridge: str) -> set[Named]:
    """Return the nodes and services of which the target has copies that the source lacks."""
    found: set[Named] = set()
    for copy in copies(target, bridge):
        if (rows := _lost(copy, source, target)) is not None:
            found |= {("node", copy.source), *(("service", row.key[1]) for row in rows)}
    return found


def unreadable(source: Hosts, target: Hosts, *, bridge: str, gaps: Gaps) -> Iterator[Host]:
    """Yield copies with the instances that the source lacks because it hides them."""
    for copy in copies(target, bridge) if gaps.hidden else ():
        rows = _lost(copy, source, target)
        kept = {row.key: row for row in rows or () if gaps.hides(copy, row)}
        if kept or (rows == () and gaps.hides(copy)):
            meta = {name: text for name, text in copy.row["Meta"].items() if name not in _MARKS}
            yield msgspec.structs.replace(copy, row={**copy.row, "Meta": meta}, instances=kept)


def held(
    source: Hosts, target: Hosts, consul: Hosts, *, bridge: str, now: float, gaps: Gaps
) -> Iterator[Held]:
    """Yield what the source has lost, if it is much, or was much a while ago.

    Args:
        source: Hosts of the registry that is copied.
        target: Hosts of the registry with the copies.
        consul: Hosts of Consul, which is one of both.
        bridge: Name of the bridge.
        now: Seconds since 1970.
        gaps: What is known about the list of the source. Hidden instances are not lost.
    """
    own = copies(target, bridge)
    lost = {
        copy.name: _readable(copy, _lost(copy, source, target), gaps)
        for copy in own
        if not copy.returns
    }
    number = sum(max(len(rows), 1) for rows in lost.values() if rows is not None)
    total = sum(max(len(copy.instances), 1) for copy in own)
    is_doubtful = gaps.went_back or (number >= _DOUBTFUL_MIN and number * _DOUBTFUL_PART > total)
    for copy in own:
        rows = _not_returned(copy, consul) if copy.returns else lost[copy.name]
        until = copy.held_until or (int(now) + HOLD_S if is_doubtful else 0)
        if rows is not None and now < until:
            yield Held(copy, rows, until)


def returning(host: Host, *, name: str, bridge: str, now: float, for_consul: bool) -> Host:
    """Return a copy that stays until Consul's agent on a host finds its instances as healthy.

    The arguments are those of `copy_of`.
    """
    rows = host.instances.values()
    copy = copy_of(host, rows, name=name, bridge=bridge, for_consul=for_consul)
    marks = {RETURNS_META: "consul", HELD_META: str(int(now) + HOLD_S)}
    return msgspec.structs.replace(copy, row={**copy.row, "Meta": {**copy.row["Meta"], **marks}})


def _not_returned(copy: Host, consul: Hosts) -> tuple[Instance, ...] | None:
    """Return the instances that Consul's agent lacks, or finds less healthy; None if none."""
    host = original(consul, copy.source)
    rows = tuple(
        instance
        for key, instance in copy.instances.items()
        if host is None or key not in host.instances or host.health(key) > copy.health(key)
    )
    return rows or None


def _lost(copy: Host, source: Hosts, target: Hosts) -> tuple[Instance, ...] | None:
    """Return the instances of a copy that neither registry has on an original node.

    None if there are none; () if the copy has no instances and its source is gone.
    """
    known = instances_at(source, copy.source) | instances_at(target, copy.source)
    lost = tuple(instance for key, instance in copy.instances.items() if key not in known)
    if lost:
        return lost
    is_gone = original(source, copy.source) is None and original(target, copy.source) is None
    return () if is_gone and not copy.instances else None


def _readable(
    copy: Host, lost: tuple[Instance, ...] | None, gaps: Gaps
) -> tuple[Instance, ...] | None:
    """Return a result of `_lost` without what is hidden."""
    if not lost:
        return None if gaps.hides(copy) else lost
    return tuple(row for row in lost if not gaps.hides(copy, row)) or None


def joined(wanted: Host | None, kept: Host) -> Host:
    """Return a wanted copy with the rows that are held."""
    if wanted is None:
        return kept
    marks = {k: v for k, v in kept.row["Meta"].items() if k in _MARKS}
    others = {key: row for key, row in wanted.instances.items() if key not in kept.instances}
    found = msgspec.structs.replace(
        wanted,
        row={**wanted.row, "Meta": {**wanted.row["Meta"], **marks}},
        instances=others,
    )
    used = found.all_checks()
    for key, instance in kept.instances.items():
        checks = {name: row for name, row in instance.checks.items() if name not in used}
        others[key] = Instance(instance.row, checks)
    return found
