"""Queue of TLS handshakes. Each costs as much CPU time as some hundred renewals."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from typing import Final, Protocol

from raftreg.http.overload.signs import OverloadSigns
from raftreg.listening.turns import LATE_S, TurnBudget

#: About as many as a server completes while an agent waits. The oldest one is dropped above it.
WAITING_MAX: Final = 10_000


class Handshake(Protocol):
    """A connection with bytes of its handshake that have not been processed."""

    def proceed(self) -> None:
        """Process the bytes."""
        ...

    def abort(self) -> None:
        """Close the connection at once."""
        ...


class HandshakeQueue:
    """Gives handshakes a limited time in each turn of the loop.

    Handshakes that have begun come first, and then the newest: its client is least likely to give
    up before the end.

    Args:
        now: Returns monotonic seconds.
        signs: Learns that handshakes have waited long.
    """

    def __init__(self, now: Callable[[], float], signs: OverloadSigns) -> None:
        self._now = now
        self._signs = signs
        self._budget = TurnBudget(now)
        self._begun: OrderedDict[Handshake, None] = OrderedDict()
        self._new: OrderedDict[Handshake, None] = OrderedDict()
        self._since_s: float | None = None  # None while `_run` is not scheduled

    def __len__(self) -> int:
        return len(self._begun) + len(self._new)

    def admits(self, handshake: Handshake, *, has_begun: bool) -> bool:
        """Return whether a handshake may proceed now. Otherwise it is queued."""
        if self._since_s is None:
            if self._budget.has_time():
                return True
            self._since_s = self._now()
            asyncio.get_running_loop().call_soon(self._run)
        (self._begun if has_begun else self._new)[handshake] = None
        if len(self._new) > WAITING_MAX:
            self._new.popitem(last=False)[0].abort()
        return False

    def discard(self, handshake: Handshake) -> None:
        """Remove a handshake if it is queued."""
        self._begun.pop(handshake, None)
        self._new.pop(handshake, None)

    def _run(self) -> None:
        """Let handshakes proceed for the time of this turn."""
        assert self._since_s is not None
        if self._now() - self._since_s >= LATE_S:
            self._signs.report("TLS handshakes wait for their turn")
        try:
            while self and self._budget.has_time():
                handshake, _ = self._begun.popitem(False) if self._begun else self._new.popitem()
                handshake.proceed()
        finally:
            if self:
                asyncio.get_running_loop().call_soon(self._run)
            else:
                self._since_s = None
