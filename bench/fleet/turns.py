"""Limits the agents of a process that connect at the same time.

Thousands of agents without a connection would use the simulator's processor for attempts that fail,
and their handshakes would time out before the simulator gets to them. So only some of them run, and
the others are suspended. The servers never get a queue of thousands of handshakes.
"""

from __future__ import annotations

import asyncio
from typing import Final

from bench.fleet.orders import Period
from raftreg.clock import SystemClock

CONNECTING_MAX: Final = 32
#: Handshakes in progress from which on an agent that has a link gets no further one.
SPARE_HANDSHAKES_MAX: Final = 16
_LONG_WAIT_S: Final = 0.25


class Turns:
    """Gives hosts without a connection their turns, in the order in which they ask.

    Attributes:
        handshakes: Number of handshakes in progress. The hosts count them.
        waits: The long periods in which a host has waited for the simulator.
    """

    def __init__(self) -> None:
        self.handshakes = 0
        self.waits: list[Period] = []
        self._connecting: set[object] = set()
        self._waiting: dict[object, tuple[asyncio.Event, float]] = {}

    @property
    def is_busy(self) -> bool:
        """True if there is no time for a link that is not needed at once."""
        return bool(self._waiting) or self.handshakes >= SPARE_HANDSHAKES_MAX

    async def take(self, host: object) -> None:
        """Wait for the turn of a host. It lasts until `end`."""
        if host in self._connecting:
            return
        if len(self._connecting) < CONNECTING_MAX:
            self._connecting.add(host)
            return
        begun, _ = self._waiting.setdefault(host, (asyncio.Event(), SystemClock.monotonic()))
        await begun.wait()

    def end(self, host: object) -> None:
        """End the turn of a host, or its wait."""
        self._connecting.discard(host)
        self._wake(host)
        if self._waiting and len(self._connecting) < CONNECTING_MAX:
            following = next(iter(self._waiting))
            self._connecting.add(following)
            self._wake(following)

    def _wake(self, host: object) -> None:
        if waiting := self._waiting.pop(host, None):
            waiting[0].set()
            self.waited(waiting[1])

    def waited(self, since_s: float) -> None:
        """Note that a host has waited for the simulator until now."""
        if (now_s := SystemClock.monotonic()) - since_s > _LONG_WAIT_S:
            self.waits.append((since_s, now_s))
