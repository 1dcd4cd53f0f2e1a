"""Bulkhead: limits on the concurrent calls to a service, and on the calls that wait.

So a slow service can't take the resources for calls to others (M. Nygard, Release It!, 2nd ed., ch.
5). A call above the limit waits in a bounded queue for a bounded time; if the queue is full, it is
refused at once. The queue is first in, first out. With `lifo_above` set, it reverses under overload
(adaptive LIFO; B. Maurer, "Fail at Scale", ACM Queue 13:8, 2015): the newest call is served first,
since its caller is most likely still waiting, and the oldest ones time out.

A call whose length its caller decides, such as a WebSocket, can exchange its place for one of
`streams_max` others. So idle callers keep nobody out.

There are no timers here: the owner of a waiting ticket waits until `until_s` and then calls
`give_up`.
"""

import enum
import math
from collections import OrderedDict
from typing import Final

from raftreg.core.config.entries.mesh_settings import BulkheadSettings
from raftreg.mesh.resilience.adaptive import AdaptiveLimit, Sample

STREAMS_MAX: Final = 8192


def streams_max(settings: BulkheadSettings) -> int:
    """Return the limit on the upgraded connections and other streams of a target."""
    return max(STREAMS_MAX, settings.concurrent_max)


class Stage(enum.Enum):
    """Stages of a call in a bulkhead."""

    ADMITTED = "admitted"
    WAITING = "waiting"
    REFUSED = "refused"
    STREAMING = "streaming"
    LEFT = "left"


#: Looking up enum members is slow, and each call needs these.
_ADMITTED: Final = Stage.ADMITTED
_WAITING: Final = Stage.WAITING
_STREAMING: Final = Stage.STREAMING
_LEFT: Final = Stage.LEFT


class Overload(enum.Enum):
    """Causes of a refusal: the detail of the reason `overload`."""

    QUEUE_FULL = "queue-full"
    WAITED_TOO_LONG = "waited-too-long"
    STREAMS = "too-many-streams"


class Ticket:
    """Place of one call in a bulkhead.

    Attributes:
        stage: Present stage.
        overload: Cause of the refusal; None unless it was refused.
        until_s: Time until which it can wait.
        since_s: Time of its arrival; once it is admitted, the time of admission.
    """

    __slots__ = ("overload", "since_s", "stage", "until_s")

    def __init__(self, stage: Stage, since_s: float, until_s: float) -> None:
        self.stage = stage
        self.overload: Overload | None = None
        self.since_s = since_s
        self.until_s = until_s


class Bulkhead:
    """Bulkhead of one target. Each ticket that was not refused must be given back by `leave`.

    Args:
        settings: Limits.

    Attributes:
        in_flight: Admitted calls, without streams.
        streams_left: Free places for streams. Upgrades that were under way can make it negative.
    """

    __slots__ = ("_adaptive", "_limit", "_queue", "in_flight", "settings", "streams_left")

    def __init__(self, settings: BulkheadSettings) -> None:
        self.settings = settings
        self.in_flight = 0
        self.streams_left = streams_max(settings)
        self._queue: OrderedDict[Ticket, None] = OrderedDict()
        self._limit = settings.concurrent_max
        self._adaptive: AdaptiveLimit | None = None
        if settings.adaptive is not None:
            self._adaptive = AdaptiveLimit(settings.adaptive)
            self._limit = self._adaptive.limit

    @property
    def limit(self) -> int:
        """Present limit of concurrent calls."""
        return self._limit

    @property
    def waiting(self) -> int:
        """Calls in the queue."""
        return len(self._queue)

    @property
    def streams(self) -> int:
        """Calls that have become streams."""
        return streams_max(self.settings) - self.streams_left

    def enter(self, now_s: float, deadline_s: float = math.inf, *, upgrade: bool = False) -> Ticket:
        """Ask for a place.

        Args:
            now_s: Monotonic time in seconds.
            deadline_s: End of the call's own time. It does not wait longer.
            upgrade: The call will need a place for a stream.

        Returns:
            A ticket that is admitted, waiting or refused.
        """
        if upgrade and self.streams_left <= 0:
            ticket = Ticket(_WAITING, now_s, now_s)
            _refuse(ticket, Overload.STREAMS)
            return ticket
        if self.in_flight < self._limit and not self._queue:
            self.in_flight += 1
            return Ticket(_ADMITTED, now_s, now_s)
        until_s = min(deadline_s, now_s + self.settings.wait_s_max)
        ticket = Ticket(_WAITING, now_s, until_s)
        if len(self._queue) >= self.settings.queue_max:
            _refuse(ticket, Overload.QUEUE_FULL)
        elif until_s <= now_s:
            _refuse(ticket, Overload.WAITED_TOO_LONG)
        else:
            self._queue[ticket] = None
        return ticket

    def give_up(self, ticket: Ticket) -> bool:
        """Remove a ticket from the queue, as its time is over.

        Returns:
            True if it was waiting and is refused now. False if it was admitted meanwhile (the call
            can then go on, or must leave), refused or given back.
        """
        if ticket.stage is not _WAITING:
            return False
        del self._queue[ticket]
        _refuse(ticket, Overload.WAITED_TOO_LONG)
        return True

    def stream(self, ticket: Ticket, now_s: float) -> list[Ticket]:
        """Move an admitted call to the streams, at most once. Return the same as `leave`."""
        if ticket.stage is not _ADMITTED:
            return []
        ticket.stage = _STREAMING
        self.streams_left -= 1
        self.in_flight -= 1
        return self._admit_waiting(now_s) if self._queue else []

    def leave(
        self, ticket: Ticket, sample: Sample, now_s: float, took_s: float | None = None
    ) -> list[Ticket]:
        """Give back a place, taken or waited for. A second time does nothing.

        Args:
            ticket: Ticket of the call that ended.
            sample: Result of the call for an adaptive limit.
            now_s: Monotonic time in seconds.
            took_s: Latency for an adaptive limit; None: the time since the admission.

        Returns:
            Tickets that no longer wait: each is admitted now, or refused as its time was over.
        """
        stage, ticket.stage = ticket.stage, _LEFT
        if stage is _WAITING:
            del self._queue[ticket]
        elif stage is _STREAMING:
            self.streams_left += 1
        if stage is not _ADMITTED:
            return []
        if self._adaptive is not None:
            took_s = now_s - ticket.since_s if took_s is None else took_s
            self._adaptive.observe(sample, took_s, self.in_flight, now_s)
            self._limit = self._adaptive.limit
        self.in_flight -= 1
        return self._admit_waiting(now_s) if self._queue else []

    def _admit_waiting(self, now_s: float) -> list[Ticket]:
        """Fill free places from the queue. Return the tickets that were removed from it."""
        called: list[Ticket] = []
        while self._queue and self.in_flight < self._limit:
            newest = 0 < self.settings.lifo_above < len(self._queue)
            ticket, _ = self._queue.popitem(last=newest)
            if ticket.until_s <= now_s:
                _refuse(ticket, Overload.WAITED_TOO_LONG)
            else:
                ticket.stage = _ADMITTED
                ticket.since_s = now_s
                self.in_flight += 1
            called.append(ticket)
        return called


def _refuse(ticket: Ticket, overload: Overload) -> None:
    ticket.stage = Stage.REFUSED
    ticket.overload = overload
