"""Filters of user events by node, service and tag, and the index of a list of events. Pure.

The rules are those of Consul's agents (https://developer.hashicorp.com/consul/api-docs/event): the
filters are regular expressions for the node's name, for a service on the node, and for a tag of
that service. A Consul agent applies them when it receives an event. Here they are applied when
events are listed, to the services registered at that time.
"""

from collections.abc import Iterable, Sequence
from uuid import UUID

from raftreg.core.events import Event
from raftreg.core.patterns import check_pattern, pattern_budget, search
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceInstance
from raftreg.runtime.steps import Steps

_LOW_64_BITS = (1 << 64) - 1


def check_filters(event: Event) -> None:
    """Check that the filters are valid regular expressions.

    Raises:
        InvalidRequest: A filter is invalid.
    """
    filters = {"node": event.node_filter, "service": event.service_filter, "tag": event.tag_filter}
    with pattern_budget():
        for what, raw in filters.items():
            try:
                check_pattern(raw)
            except InvalidRequest as error:
                raise InvalidRequest(f"Invalid {what} filter: {error.message}") from error


def concerns(event: Event, node: str, services: Iterable[ServiceInstance]) -> Steps[bool]:
    """Return whether the filters of an event match a node.

    Args:
        event: The event; `check_filters` has accepted it.
        node: Name of the node.
        services: Instances on the node.
    """
    if event.node_filter and not (yield from _finds(event.node_filter, (node,))):
        return False
    for row in services if event.service_filter else ():
        is_named = yield from _finds(event.service_filter, (row.name, row.id))
        if is_named and (not event.tag_filter or (yield from _finds(event.tag_filter, row.tags))):
            return True
    return not event.service_filter


def _finds(pattern: str, texts: Iterable[str]) -> Steps[bool]:
    """Return whether a pattern occurs in one of the texts."""
    for text in texts:
        yield
        if search(pattern, text) is not None:
            return True
    return False


def list_index(events: Sequence[Event]) -> int:
    """Return the index of a list of events: the XOR of both halves of the last event's id.

    It is no Raft index and does not rise. A blocking query waits for another one, as in Consul.
    """
    if not events:
        return 1
    number = UUID(events[-1].id).int
    return ((number >> 64) ^ (number & _LOW_64_BITS)) or 1
