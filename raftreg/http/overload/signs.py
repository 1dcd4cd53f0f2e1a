"""Signs that a server is overloaded, so that it may have missed renewals of healthy hosts."""

import asyncio
import math
import re
from collections.abc import Callable
from typing import Final

from raftreg.errors import NotProposed
from raftreg.listening.turns import LATE_S

#: A sign counts for this time.
SIGN_S: Final = 3.0
_LOOK_EVERY_S: Final = 0.05
#: Value of `Retry-After` in a response for `Overloaded`.
RETRY_AFTER_S: Final = 1


class Overloaded(NotProposed):
    """A server refuses a request, which had no effect. Another server may answer.

    Args:
        reason: The sign of overload.
        role: "agent" if an agent refuses it.
    """

    http_status = 429

    def __init__(self, reason: str, role: str = "server") -> None:
        super().__init__(
            f"This {role} is overloaded: {reason}. The request had no effect: repeat it later"
        )


def reason_in(message: str) -> str:
    """Return the reason in the text of a server's `Overloaded`; "" for any other text."""
    found = re.match(r"This server is overloaded: (.+)\. The request had no effect", message)
    return found[1] if found else ""


class OverloadSigns:
    """The last sign of overload of this process.

    Args:
        now: Returns monotonic seconds.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._reason = ""
        self._until_s = -math.inf
        self._timer: asyncio.TimerHandle | None = None

    def watch_loop(self) -> None:
        """Report from now on when the event loop is late, until `stop`."""
        loop = asyncio.get_running_loop()
        self._timer = loop.call_later(_LOOK_EVERY_S, self._look, loop.time() + _LOOK_EVERY_S)

    def stop(self) -> None:
        """Stop watching the event loop."""
        if self._timer is not None:
            self._timer.cancel()

    def _look(self, due_s: float) -> None:
        if asyncio.get_running_loop().time() - due_s >= LATE_S:
            self.report("its event loop is late")
        self.watch_loop()

    def report(self, reason: str) -> None:
        """Record a sign, such as "its event loop is late"."""
        self._reason, self._until_s = reason, self._now() + SIGN_S

    @property
    def reason(self) -> str:
        """The last sign if it still counts; "" otherwise."""
        return self._reason if self._now() < self._until_s else ""
