"""Adaptive concurrency limit: Netflix's Gradient2.

If calls take longer than in the long run, they queue somewhere, and the limit shrinks. Otherwise it
grows by a few calls. The formula (Netflix concurrency-limits, `Gradient2Limit`; E. Landau et al.,
"Performance Under Load", 2018) runs once for each window of samples:

    gradient  = max(0.5, min(1, tolerance * long_s / short_s))
    limit     = (1 - smoothing) * limit + smoothing * (limit * gradient + queue)

`short_s` is the mean duration in the window, and `long_s` an exponential mean of those. Two more
rules: the limit does not grow while less than half of it is used, and the long-term mean is reduced
by a tenth in each window in which it is more than twice the short one (after a long overload).

One rule is an addition: after a window with dropped calls (the service said that it is overloaded,
or a call timed out), the limit is at most `drop_factor` of the old one, as in AIMD. Gradient2 only
looks at durations, and a service that refuses quickly would look healthy to it.

Known weakness: the normal duration is learned from measurements. If the limit starts high and the
service is overloaded already, the queue counts as normal. So `limit_initial` should be low.
"""

import enum

from raftreg.core.config.entries.mesh_settings import AdaptiveSettings

_GRADIENT_MIN = 0.5
_WARMUP_WINDOWS = (
    10  # They have a plain mean: an exponential one would depend too much on the first.
)
_LONG_DECAY = 0.9


class Sample(enum.Enum):
    """Results of a call for the estimate of capacity."""

    MEASURED = "measured"  #: its duration counts
    DROPPED = "dropped"  #: refused for overload, or timed out
    IGNORED = "ignored"  #: not sent, failed quickly, or the caller left


class AdaptiveLimit:
    """Present limit, with the measurements behind it.

    Args:
        settings: Settings of the estimate.

    Attributes:
        limit: Present limit.
        long_s: Long-term mean duration of calls in seconds; 0 before the first window.
    """

    __slots__ = (
        "_dropped",
        "_estimate",
        "_in_flight_max",
        "_samples",
        "_sum_s",
        "_window_began_s",
        "_windows",
        "limit",
        "long_s",
        "settings",
    )

    def __init__(self, settings: AdaptiveSettings) -> None:
        self.settings = settings
        self.limit = settings.limit_initial
        self._estimate = float(settings.limit_initial)
        self.long_s = 0.0
        self._windows = 0
        self._window_began_s: float | None = None
        self._samples = self._dropped = self._in_flight_max = 0
        self._sum_s = 0.0

    def observe(self, sample: Sample, duration_s: float, in_flight: int, now_s: float) -> None:
        """Add the end of a call. At the end of a window, compute a new limit.

        Args:
            sample: Result of the call.
            duration_s: Duration of the call; only used if `MEASURED`.
            in_flight: Open calls when it ended, including this one.
            now_s: Monotonic time in seconds.
        """
        if self._window_began_s is None:
            self._window_began_s = now_s
        self._in_flight_max = max(self._in_flight_max, in_flight)
        if sample is Sample.MEASURED:
            self._samples += 1
            self._sum_s += duration_s
        elif sample is Sample.DROPPED:
            self._dropped += 1
        if now_s - self._window_began_s >= self.settings.window_s and (
            self._samples + self._dropped >= self.settings.window_samples_min
        ):
            self._estimate_anew()
            self._window_began_s = now_s
            self._samples = self._dropped = self._in_flight_max = 0
            self._sum_s = 0.0

    def _estimate_anew(self) -> None:
        """Compute the limit from the calls of the window that ends now."""
        settings, old = self.settings, self._estimate
        new = old
        gradient = self._gradient() if self._samples else 1.0
        # With few open calls the capacity is unknown.
        if self._in_flight_max >= old / 2 and self._samples:
            wanted = old * gradient + settings.queue
            new = old * (1 - settings.smoothing) + wanted * settings.smoothing
        if self._dropped:
            new = min(new, old * settings.drop_factor)
        self._estimate = max(settings.limit_min, min(settings.limit_max, new))
        self.limit = int(self._estimate)

    def _gradient(self) -> float:
        """Update the long-term mean of durations with this window; at least one call was measured.

        Returns:
            Factor by which the limit should shrink, at most 1.
        """
        short_s = self._sum_s / self._samples
        self._windows += 1
        warm = self._windows > _WARMUP_WINDOWS
        weight = 2 / (self.settings.long_windows + 1) if warm else 1 / self._windows
        self.long_s += (short_s - self.long_s) * weight
        if self.long_s > 2 * short_s:
            self.long_s *= _LONG_DECAY
        if short_s <= 0.0:
            return 1.0
        return max(_GRADIENT_MIN, min(1.0, self.settings.tolerance * self.long_s / short_s))
