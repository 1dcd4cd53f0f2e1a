"""Peak EWMA: of two random instances the one that is expected to respond sooner.

As Finagle's `p2c.P2CPeakEwma`: the latency of an instance is a moving average that rises to a peak
at once and decays slowly. The load is this latency times the number of open calls.
https://twitter.github.io/finagle/guide/Clients.html#power-of-two-choices-p2c-least-loaded
"""

import math
from typing import Final

from raftreg.core.config.entries.mesh_settings import PeakEwmaSettings, SlowStart
from raftreg.mesh.balance.least_request import LeastCost, Load
from raftreg.mesh.types import Blame, Instance, Outcome, Randomness

#: Cost of an instance with open calls that has not responded yet: it gets no second call before.
_UNPROVEN: Final = 1e6
#: Least latency that is stored, as 0 means that nothing was measured.
_LATENCY_MIN_S: Final = 1e-9
_UNMEASURED: Final = (Blame.REQUEST, Blame.UPLOAD)


class LatencyLoad(Load):
    """Load of one instance with its latency.

    Args:
        instance: The instance.

    Attributes:
        latency_s: Moving average at the time `measured_s`; 0: nothing was measured.
        measured_s: End of the last call.
    """

    __slots__ = ("latency_s", "measured_s")

    def __init__(self, instance: Instance) -> None:
        super().__init__(instance)
        self.latency_s = 0.0
        self.measured_s = 0.0

    def observe(self, duration_s: float, now_s: float, decay_s: float) -> None:
        """Add the duration of a call to the moving average."""
        took_s = max(duration_s, _LATENCY_MIN_S)
        kept = math.exp(-max(now_s - self.measured_s, 0.0) / decay_s) if self.latency_s else 0.0
        self.latency_s = max(took_s, self.latency_s * kept + took_s * (1.0 - kept))
        self.measured_s = now_s


class PeakEwma(LeastCost[LatencyLoad]):
    """Chooses the instance that is expected to respond sooner, out of two random ones.

    Args:
        settings: Decay of latencies, and the cost of failures.
        slow_start: Increase of the weight of a new instance; None: full weight at once.
        rng: Source of random numbers.
    """

    def __init__(
        self, settings: PeakEwmaSettings, slow_start: SlowStart | None, rng: Randomness
    ) -> None:
        super().__init__(LatencyLoad, self._load, choices=2, slow_start=slow_start, rng=rng)
        self._settings = settings

    def _load(self, load: LatencyLoad, now_s: float) -> float:
        """Return the expected duration of one more call, in seconds.

        The latency of an idle instance decays, so that it is tried again.
        """
        if load.latency_s == 0.0:
            return _UNPROVEN + load.pending if load.pending else 0.0
        idle_s = max(now_s - load.measured_s, 0.0)
        latency_s = load.latency_s * math.exp(-idle_s / self._settings.decay_s)
        return latency_s * (1.0 + load.pending / load.share)

    def ended(self, instance: Instance, outcome: Outcome, now_s: float) -> None:
        """Remove a call that ended, and measure it if the instance is still in the set."""
        load = self._loads.ended(instance)
        if load is None or outcome.blame in _UNMEASURED:
            return
        duration_s = outcome.duration_s
        if outcome.failed and not (outcome.blame is Blame.DEADLINE and outcome.timed_out):
            duration_s = max(duration_s, self._settings.failure_cost_s)
        load.observe(duration_s, now_s, self._settings.decay_s)
