"""Cluster time: the clock by which the leader stamps entries (ADR 6). No I/O."""

from collections.abc import Callable


class ClusterClock:
    """The leader's clock, or a follower's estimate of it. An estimate is never ahead.

    Args:
        clock: Monotonic seconds.

    Attributes:
        stamp_ms: Highest stamp that was applied. This is the time of the replicated state.
    """

    def __init__(self, clock: Callable[[], float]) -> None:
        self.stamp_ms = 0
        self._clock = clock
        #: Cluster time minus this server's clock.
        self._offset_ms = -self._local_ms()

    def _local_ms(self) -> int:
        return int(self._clock() * 1000)

    def now_ms(self) -> int:
        """Return the cluster time."""
        return self._local_ms() + self._offset_ms

    def applied(self, stamp_ms: int) -> None:
        """Note the stamp of an entry or snapshot. It is old, so it never sets the clock back."""
        if stamp_ms > self.stamp_ms:
            self.stamp_ms = stamp_ms
            self._offset_ms = max(self._offset_ms, stamp_ms - self._local_ms())

    def follow(self, leader_ms: int) -> None:
        """Take over the leader's time, also an earlier one: a successor must not jump ahead."""
        self._offset_ms = max(leader_ms, self.stamp_ms) - self._local_ms()
