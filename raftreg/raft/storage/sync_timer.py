"""How long the syncs of the log take, and whether the disk has stalled. No I/O."""

from collections import deque


class SyncTimer:
    """Times one sync after the other. All times are in seconds.

    Args:
        stall_s: The disk has stalled when a sync takes longer, unless its syncs usually do.

    Attributes:
        usual_s: The shorter one of the last two syncs, since one slow sync says little.
        lasting_s: The shortest one of the last three.
    """

    def __init__(self, stall_s: float) -> None:
        self.usual_s = self.lasting_s = 0.0
        self._stall_s = stall_s
        self._last_s = deque((0.0, 0.0), maxlen=2)
        self._began_at: float | None = None

    def began(self, now: float) -> None:
        """Note that records wait for the disk. A sync in progress keeps its start."""
        if self._began_at is None:
            self._began_at = now

    def ended(self, now: float) -> float:
        """Note the end of a sync, and return its duration."""
        took_s, self._began_at = self._waited_s(now), None
        self.lasting_s = min(took_s, *self._last_s)
        self._last_s.append(took_s)
        self.usual_s = min(self._last_s)
        return took_s

    def sync_s(self, now: float) -> float:
        """Return the usual duration, or that of the sync in progress if it is longer."""
        return max(self.usual_s, self._waited_s(now))

    def is_stalled(self, now: float) -> bool:
        """Return True if the sync in progress may never end. A new segment takes three syncs."""
        return self._waited_s(now) > max(self._stall_s, 4 * self.usual_s)

    def _waited_s(self, now: float) -> float:
        return 0.0 if self._began_at is None else now - self._began_at
