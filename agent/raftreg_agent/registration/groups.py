"""Groups of rows, which the registry accepts or refuses together. Pure.

A group is an instance with its checks, or one check of the host. Half of a group would be harmful:
an instance without its checks counts as healthy.
"""

from collections.abc import Container, Mapping
from itertools import filterfalse
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from raftreg.core.catalog.reserved_checks import is_maintenance
from raftreg.core.commands import NodeSync
from raftreg.model import Check, Node, ServiceInstance, Status
from raftreg_agent.checks.machine import SEVERITY

_MOVED: Final = Check(
    node="",
    check_id="",
    status=Status.CRITICAL,
    output="The instance has another address or port, which the registry refuses",
)


class GroupId(Struct, frozen=True):
    """The id of an instance, or that of a check of the host."""

    service_id: str
    check_id: str = ""


class Group(Struct, frozen=True):
    """The rows of a group, on this host or in the registry."""

    service: ServiceInstance | None
    checks: Mapping[str, Check]


def group_of(check: Check) -> GroupId:
    """Return the group of a check."""
    return GroupId(check.service_id) if check.service_id else GroupId("", check.check_id)


def severity(check: Check) -> int:
    """Return a number that is higher for a worse status."""
    return SEVERITY[check.status]


def difference(node: Node, own: Group, held: Group, due: Container[str]) -> NodeSync:
    """Return the sync that turns the registry's group into that of this host.

    Args:
        node: This host.
        own: The rows of this host.
        held: Those of the registry.
        due: Ids of the checks that are sent even if only their output differs.
    """

    def differs(row: Check) -> bool:
        old = held.checks.get(row.check_id)
        if old is None or row.check_id in due:
            return row != old
        return row != replace(old, output=row.output)

    return NodeSync(
        node=node,
        services=(own.service,) if own.service and own.service != held.service else (),
        checks=tuple(filter(differs, own.checks.values())),
        remove_services=(held.service.id,) if held.service and not own.service else (),
        remove_checks=tuple(filterfalse(own.checks.__contains__, held.checks)),
    )


def health_only(node: Node, own: Group, held: Group, *, may_grow: bool) -> NodeSync:
    """Return the sync that gives the registry's version of a refused group its present health.

    Args:
        node: This host, as the registry has it.
        own: The rows of this host.
        held: Those of the registry.
        may_grow: Send outputs too, and the checks of an instance that has none in the registry.
            Otherwise the sync needs no room and no permission for the service. Such an instance is
            then removed if it is critical.
    """
    if not own.service and not own.checks:
        return difference(node, own, held, ())
    unseen = [row for key, row in own.checks.items() if key not in held.checks]
    if moved := _has_moved(own.service, held.service):
        unseen.append(_MOVED)
    worst = max(unseen, key=severity, default=None)
    sources = _sources(own, held, worst)
    gone = tuple(key for key in held.checks if key not in sources)
    if held.service and worst and not sources:
        if may_grow and not moved:
            return NodeSync(node=node, checks=tuple(unseen), remove_checks=gone)
        if worst.status is Status.CRITICAL:
            return difference(node, Group(None, {}), held, ())
    checks = (
        replace(old, node=node.name, status=row.status, output=row.output if may_grow else "")
        for key, row in sources.items()
        if (old := held.checks[key]).status is not row.status
    )
    return NodeSync(node=node, checks=tuple(checks), remove_checks=gone)


def _has_moved(own: ServiceInstance | None, held: ServiceInstance | None) -> bool:
    """Return whether the registry has an endpoint that the checks no longer probe."""
    return bool(own and held and (own.address, own.port) != (held.address, held.port))


def _sources(own: Group, held: Group, unseen: Check | None) -> dict[str, Check]:
    """Return for each check that stays in the registry the check whose status it shows.

    `unseen` is the worst check that the registry lacks. The checks that it replaces show its
    status. Another check does so if the instance would otherwise look healthier than it is.
    """
    sources = {key: own.checks[key] for key in held.checks if key in own.checks}
    if unseen is None:
        return sources
    sources = {key: unseen for key in held.checks if not is_maintenance(key)} | sources
    if sources and severity(unseen) > max(map(severity, sources.values())):
        sources[min(sources)] = unseen
    return sources
