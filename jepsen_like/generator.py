"""Start times of operations: a seeded Poisson process for each worker.

Intervals are exponentially distributed (Jepsen's `gen/stagger` draws them uniformly), so that
operations of different workers overlap in every way. The total rate is shared evenly. A worker that
was busy at some of its start times skips them: it does not catch up, because a burst after every
stall would measure the harness's queue instead of the cluster.
"""

from random import Random


class StartTimes:
    """Start times of the operations of one worker.

    Args:
        rng: Draws the intervals.
        rate: Operations per second of this worker.
        start_s: Begin of the first interval.

    Raises:
        ValueError: The rate is not positive.
    """

    def __init__(self, rng: Random, rate: float, start_s: float) -> None:
        if not rate > 0:
            raise ValueError(f"the rate must be positive, not {rate}")
        self._rng = rng
        self._rate = rate
        self._at_s = start_s
        self.skipped = 0  #: start times that passed while the worker was busy

    def after(self, now_s: float) -> float:
        """Return the next start time, not before `now_s`; skip the times that have passed."""
        self._at_s += self._rng.expovariate(self._rate)
        while self._at_s < now_s:
            self.skipped += 1
            self._at_s += self._rng.expovariate(self._rate)
        return self._at_s


def child(seed: int, name: str) -> Random:
    """Return a random generator for one part of the run, independent of the other parts."""
    return Random(f"{seed}/{name}")
