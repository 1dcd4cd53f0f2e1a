"""Filters of user events by node, service and tag, and the index of a list of events. Pure.

The rules are those of Consul's agents (https://developer.hashicorp.com/consul/api-docs/event): the
filters are regular expressions for the node's name, for a service on the node, and for a tag of
that service. A Consul agent applies them when it receives an event. Here they are applied when
events are listed, to the services registered at that time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from uuid import UUID

from raftreg.core.events import Event
from raftreg.core.patterns import check_pattern, compile_pattern
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceInstance

_LOW_64_BITS = (1 << 64) - 1


def check_filters(event: Event) -> None:
    """Check that the filters are valid regular expressions.

    Raises:
        InvalidRequest: A filter is invalid.
    """
    for what, raw in (
        ("node", event.node_filter),
        ("service", event.service_filter),
        ("tag", event.tag_filter),
    ):
        try:
            check_pattern(raw)
        except InvalidRequest as error:
            raise InvalidRequest(f"Invalid {what} filter: {error.message}") from error


def concerns(event: Event, node: str, services: Iterable[ServiceInstance]) -> bool:
    """Return whether the filters of an event match a node.

    Args:
        event: The event; `check_filters` has accepted it.
        node: Name of the node.
        services: Instances on the node.
    """
    if event.node_filter and not compile_pattern(event.node_filter).search(node):
        return False
    if not event.service_filter:
        return True
    named = compile_pattern(event.service_filter)
    tagged = compile_pattern(event.tag_filter)
    return any(
        (named.search(row.name) or named.search(row.id))
        and (not event.tag_filter or any(tagged.search(tag) for tag in row.tags))
        for row in services
    )


def list_index(events: Sequence[Event]) -> int:
    """Return the index of a list of events: the XOR of both halves of the last event's id.

    It is no Raft index and does not rise. A blocking query waits for another one, as in Consul.
    """
    if not events:
        return 1
    number = UUID(events[-1].id).int
    return ((number >> 64) ^ (number & _LOW_64_BITS)) or 1
