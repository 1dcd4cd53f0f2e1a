"""User events: short messages to all agents. The newest ones are kept.

Consul spreads events by gossip, and each agent keeps those that concern it. Here they are
replicated: every server has the same events in the same order, so an agent can ask any server.
`raftreg.server.events.filters` filters by node, service and tag when events are listed.
"""

from collections import deque
from collections.abc import Iterable

import msgspec

from raftreg.core.changes import Changes
from raftreg.core.results import Refused

EVENTS_MAX = 256  #: as many as a Consul agent keeps
EVENT_NAME_BYTES_MAX = 512
EVENT_FILTER_BYTES_MAX = 1024
EVENT_PAYLOAD_BYTES_MAX = 8 * 1024


class Event(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A user event.

    Attributes:
        id: UUID as text, chosen before the event is proposed.
        name: Name of the event.
        payload: Opaque bytes, at most `EVENT_PAYLOAD_BYTES_MAX`.
        node_filter, service_filter, tag_filter: Regular expressions (RE2) for the nodes, services
            and tags that the event is meant for; "" for all.
        ltime: Logical time: 1, 2, …; assigned by `EventRing.add`.
    """

    id: str
    name: str
    payload: bytes = b""
    node_filter: str = ""
    service_filter: str = ""
    tag_filter: str = ""
    ltime: int = 0


class EventRing:
    """The newest `EVENTS_MAX` events.

    Args:
        events: Initial content, the oldest first.
    """

    __slots__ = ("_events",)

    def __init__(self, events: Iterable[Event] = ()) -> None:
        self._events: deque[Event] = deque(events, EVENTS_MAX)

    def __len__(self) -> int:
        return len(self._events)

    def all(self) -> list[Event]:
        """Return the events, the oldest first."""
        return list(self._events)

    def add(self, event: Event) -> Event:
        """Append an event with the next logical time; this may drop the oldest."""
        ltime = self._events[-1].ltime + 1 if self._events else 1
        placed = msgspec.structs.replace(event, ltime=ltime)
        self._events.append(placed)
        return placed


def fire(ring: EventRing, event: Event, changes: Changes) -> bool | Refused:
    """Validate and add an event, and notify watchers."""
    refused = _refusal(event)
    if refused is not None:
        return refused
    ring.add(event)
    changes.topics["events", ""] = None
    return True


def _refusal(event: Event) -> Refused | None:
    """Return the reason why an event is invalid; None if it is valid."""
    if not event.id or not event.name:
        return Refused("invalid_request", "User event missing name", 400)
    if len(event.name.encode()) > EVENT_NAME_BYTES_MAX:
        return Refused("invalid_request", f"User event name over {EVENT_NAME_BYTES_MAX} bytes", 400)
    if len(event.payload) > EVENT_PAYLOAD_BYTES_MAX:
        return Refused("too_large", f"User event payload over {EVENT_PAYLOAD_BYTES_MAX} bytes", 413)
    if event.tag_filter and not event.service_filter:
        text = "Cannot provide tag filter without service filter"
        return Refused("invalid_request", text, 400)
    filters = (event.node_filter, event.service_filter, event.tag_filter)
    if any(len(text.encode()) > EVENT_FILTER_BYTES_MAX for text in filters):
        return Refused("invalid_request", f"event filter over {EVENT_FILTER_BYTES_MAX} bytes", 400)
    return None
