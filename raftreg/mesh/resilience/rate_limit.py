"""Rate limit: a token bucket for each source of calls, in a bounded table.

A bucket holds `burst` tokens and gains `per_s` tokens a second; a call takes one. It is stored as
one number, the time when it is full again. This is the generic cell rate algorithm in its virtual
scheduling form (ITU-T I.371, 2004, Annex A; equal to the continuous-state leaky bucket).

Only full buckets are dropped from the table, as a full bucket is the same as none. If there is no
room for a new source, it shares a bucket with all others like it. So inventing names gains nothing,
and no source exceeds its share.
"""

from collections import OrderedDict
from collections.abc import Mapping

from raftreg.core.changes import fold
from raftreg.core.config.entries.mesh_settings import By, Rate, RateLimitSettings
from raftreg.mesh.types import Call

_KEY_CHARACTERS_MAX = 256
_ROUNDING_S = 1e-6  # Shorter waits are rounding errors. They do not add up.
_SWEPT_A_SOURCE = 2  # More than one, so that a full table can shrink.


class RateLimit:
    """Buckets of all sources of one upstream. Services are compared in any letter case.

    Args:
        settings: Limits.
    """

    __slots__ = ("_full_s", "_rates", "_shared_full_s", "settings")

    def __init__(self, settings: RateLimitSettings) -> None:
        self.settings = settings
        self._rates = named_rates(settings)
        #: Time when the bucket of each source is full again, in the order of the sweep.
        self._full_s: OrderedDict[str, float] = OrderedDict()
        self._shared_full_s = 0.0

    def __len__(self) -> int:
        return len(self._full_s)

    def take(self, call: Call, now_s: float) -> float:
        """Take a token for a call.

        Returns:
            0.0 if the call can go on; otherwise the seconds until such a call can.
        """
        key = self._key(call)
        rate = self._rates.get(key, self.settings.rate)
        full_s = self._full_s.get(key)
        if full_s is None:
            self._sweep(now_s)
            if len(self._full_s) >= self.settings.sources_max and key not in self._rates:
                wait_s, self._shared_full_s = _drawn(rate, self._shared_full_s, now_s)
                return wait_s
            full_s = now_s
        wait_s, self._full_s[key] = _drawn(rate, full_s, now_s)
        return wait_s

    def _key(self, call: Call) -> str:
        """Return the source whose bucket counts a call; "" for all calls without one."""
        match self.settings.by:
            case By.SOURCE:
                key = fold(call.source)
            case By.ADDRESS:
                key = call.source_address
            case By.HEADER:
                key = call.headers.get(self.settings.header, "")
        return key[:_KEY_CHARACTERS_MAX]

    def _sweep(self, now_s: float) -> None:
        """Check the next few buckets in turn, and drop the full ones."""
        for _ in range(min(_SWEPT_A_SOURCE, len(self._full_s))):
            key = next(iter(self._full_s))
            if self._full_s[key] <= now_s:
                del self._full_s[key]
            else:
                self._full_s.move_to_end(key)


def named_rates(settings: RateLimitSettings) -> Mapping[str, Rate]:
    """Return the rates of named sources. Names of services are in lower case."""
    if settings.by is not By.SOURCE:
        return settings.rates
    return {fold(name): rate for name, rate in settings.rates.items()}


def _drawn(rate: Rate, full_s: float, now_s: float) -> tuple[float, float]:
    """Take a token from a bucket.

    Args:
        rate: Rate of the bucket.
        full_s: Time when it is full.
        now_s: Monotonic time in seconds.

    Returns:
        The wait until a token is there, 0 if it was taken; and the new time when the bucket is
        full.
    """
    token_s = 1.0 / rate.per_s
    filled_s = max(full_s, now_s) + token_s
    wait_s = filled_s - rate.burst * token_s - now_s
    return (0.0, filled_s) if wait_s <= _ROUNDING_S else (wait_s, full_s)
