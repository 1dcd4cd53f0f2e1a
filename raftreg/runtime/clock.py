"""Access to time, random ids and sleep.

All other code takes a `Clock`, or plain `now` values, as an argument. The same code then runs in
the deterministic simulator.
"""

import time
import uuid
from random import Random
from typing import Protocol


class Clock(Protocol):
    """A source of time. All values are in seconds."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary start. The value never decreases."""
        ...

    def wall(self) -> float:
        """Return the seconds since the Unix epoch.

        The value may jump. Use it for output to people, never for decisions.
        """
        ...


class SystemClock:
    """The clocks of this host."""

    #: `time.monotonic` itself, without a wrapper: proxies call it several times a request.
    monotonic = staticmethod(time.monotonic)

    def wall(self) -> float:
        """Return `time.time()`."""
        return time.time()


class ManualClock:
    """A clock for tests and the simulator: it moves only when told to.

    Args:
        start_s: First value of both clocks, in seconds.
    """

    def __init__(self, start_s: float = 1_000.0) -> None:
        self._monotonic_s = start_s
        self._wall_offset_s = 0.0

    def monotonic(self) -> float:
        """Return the time that `advance` has set."""
        return self._monotonic_s

    def wall(self) -> float:
        """Return the monotonic time plus all jumps of `jump_wall`."""
        return self._monotonic_s + self._wall_offset_s

    def advance(self, seconds: float) -> None:
        """Move both clocks forward.

        Raises:
            ValueError: `seconds` is negative.
        """
        if seconds < 0:
            raise ValueError(f"time can't go back: {seconds}")
        self._monotonic_s += seconds

    def jump_wall(self, seconds: float) -> None:
        """Move only the wall clock, forward or (with a negative value) back."""
        self._wall_offset_s += seconds


def new_id(rng: Random | None = None) -> str:
    """Return a new random UUID (RFC 9562, version 4) as text.

    Args:
        rng: Source of the 122 random bits; None for that of the operating system.
    """
    if rng is None:
        return str(uuid.uuid4())
    return str(uuid.UUID(int=rng.getrandbits(128), version=4))


def pause(seconds: float) -> None:
    """Sleep in a worker thread, so that other threads can run. Never call it on an event loop."""
    time.sleep(seconds)
