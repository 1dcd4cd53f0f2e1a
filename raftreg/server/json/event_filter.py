"""Filters of user events by node, service and tag, and the index of a list of events. Pure.

The rules are those of Consul's agents (https://developer.hashicorp.com/consul/api-docs/event): the
filters are regular expressions for the node's name, for a service on the node, and for a tag of
that service. A Consul agent applies them when it receives an event. Here they are applied when
events are listed, to the services registered at that time.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import cache
from uuid import UUID

from raftreg.core.events import Event
from raftreg.core.patterns import (
    STEPS_MAX,
    check_pattern,
    compile_pattern,
    pattern_budget,
    steps_per_char,
)
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceInstance

_LOW_64_BITS = (1 << 64) - 1
#: Work of one search, whatever its text.
_CALL_STEPS = 400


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


class _Matcher:
    """Matches the filters of one event, in at most `STEPS_MAX` steps altogether."""

    def __init__(self) -> None:
        self._steps_left = STEPS_MAX
        self._steps_per_char = cache(steps_per_char)

    def finds(self, pattern: str, text: str) -> bool:
        """Return whether a pattern occurs in a text; False if too few steps are left."""
        steps = self._steps_per_char(pattern) * len(text) + _CALL_STEPS
        if steps > self._steps_left:
            return False
        self._steps_left -= steps
        return compile_pattern(pattern).search(text) is not None


def concerns(event: Event, node: str, services: Iterable[ServiceInstance]) -> bool:
    """Return whether the filters of an event match a node.

    Args:
        event: The event; `check_filters` has accepted it.
        node: Name of the node.
        services: Instances on the node.
    """
    finds = _Matcher().finds
    if event.node_filter and not finds(event.node_filter, node):
        return False
    if not event.service_filter:
        return True
    return any(
        (finds(event.service_filter, row.name) or finds(event.service_filter, row.id))
        and (not event.tag_filter or any(finds(event.tag_filter, tag) for tag in row.tags))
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
