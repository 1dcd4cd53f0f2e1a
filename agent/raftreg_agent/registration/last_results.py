"""When each check last had a result, which decides whether its status counts after a restart. Pure.

The status of a TTL check counts until the TTL from its last heartbeat ends. That of a probed check
counts for its interval and `PROBE_GRACE_S`, so that it outlasts a restart of the agent but no
outage. Within one boot of the host the monotonic clock tells the age, since nobody can set it.
"""

import math
from typing import Final

import msgspec

from raftreg.runtime.clock import Clock
from raftreg.schema.catalog.checks import CheckDefinition

PROBE_GRACE_S: Final = 60.0
#: A result is not stored before this share of its lifetime has passed since the stored one.
STORE_AFTER_SHARE: Final = 0.05


class LastResult(msgspec.Struct, frozen=True, array_like=True):
    """Time of the last heartbeat or probe of a check that is not critical.

    Attributes:
        boot: Id of the host's boot to which `monotonic_s` belongs; "" if only `wall_s` is known.
    """

    check_id: str
    wall_s: float
    monotonic_s: float = 0.0
    boot: str = ""

    def age_s(self, clock: Clock, boot: str) -> float:
        """Return the seconds since then; infinity after a reboot, or if the clock went back."""
        if self.boot not in {"", boot}:
            return math.inf
        age_s = clock.monotonic() - self.monotonic_s if self.boot else clock.wall() - self.wall_s
        return age_s if age_s >= 0 else math.inf


def lifetime_s(check: CheckDefinition) -> float:
    """Return the seconds for which a result counts; infinity for alias and maintenance checks."""
    if check.interval_s:
        return check.interval_s + PROBE_GRACE_S
    return check.ttl_s or math.inf
