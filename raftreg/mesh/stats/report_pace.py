"""Limits the rate at which the agents of a large fleet report calls to the leader. Pure.

A report costs the leader about a millisecond. So it gives each agent the time of its next report:
the first free one in a schedule with a constant rate (virtual scheduling, ITU-T I.371). That needs
no count of the agents, and spreads those that report together. In a small fleet the schedule is
never full, and agents report every `REPORT_EVERY_S`.
"""

import math
from typing import Final

REPORT_EVERY_S: Final = 2.0
#: End of the schedule, which would otherwise grow while agents report before their time.
PAUSE_MAX_S: Final = 120.0
#: Agents keep calls by version no longer: they could count for the next rollout of the service.
LEGS_S_MAX: Final = 10.0
ROUTINE_PER_S: Final = 150
#: Reports for a rollout or chaos experiment, or with a breaker that is not closed.
URGENT_PER_S: Final = 100


class ReportSchedule:
    """Times for reports at a constant rate.

    Args:
        per_s: The rate.
    """

    def __init__(self, per_s: float) -> None:
        self._step_s = 1 / per_s
        self._free_s = -math.inf

    def pause_s(self, now_s: float) -> float:
        """Return the seconds until the first free time."""
        return min(max(self._free_s - now_s, REPORT_EVERY_S), PAUSE_MAX_S)

    def book(self, now_s: float) -> float:
        """Take the first free time, and return the seconds until then."""
        pause_s = self.pause_s(now_s)
        self._free_s = now_s + pause_s + self._step_s
        return pause_s
