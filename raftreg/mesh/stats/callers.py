"""The pairs of services with recent calls, from the reports of all proxies. Pure."""

import math
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from raftreg.mesh.stats.traffic import OTHERS, Row

PAIRS_MAX: Final = 10_000
#: A caller is forgotten after this time without a call.
KEPT_S: Final = 300.0
#: A failure counts for this time: too short for a single one to become a problem.
FAILING_S: Final = 12.0
#: The called sidecar may report a denied connection this much later than the caller.
_DENIAL_S: Final = 5.0
#: A rate is a moving average over this time, and over about five reports with calls at least.
_RATE_S: Final = 15.0


class Called(msgspec.Struct, frozen=True, array_like=True):
    """Recent calls of a service.

    Attributes:
        upstream: The name that it calls.
        is_failing: Calls have just failed or been denied.
        was_allowed: Its first calls were not denied.
        has_failed: Some of its last calls have failed, however long ago.
        per_s: Calls a second; 0 until they have been seen for `FAILING_S`.
    """

    caller: str
    upstream: str
    is_failing: bool = False
    was_allowed: bool = True
    has_failed: bool = False
    per_s: float = 0.0


class _Times(msgspec.Struct):
    """Times of the first and the last call, of the last failure, and of the first denial."""

    first_s: float
    last_s: float
    failed_s: float = -math.inf
    denied_s: float = math.inf
    calls: float = 0.0  #: in `span_s`, without the first report; both sums decay
    span_s: float = 0.0


class RecentCallers:
    """The recent calls. One thread may `add` while another one reads.

    Attributes:
        pause_s: Reporters are told to pause for this time, which is added to `FAILING_S`.
    """

    def __init__(self) -> None:
        self.pause_s = 0.0
        self._pairs: dict[tuple[str, str], _Times] = {}
        self._swept_s = -math.inf

    def add(self, rows: Iterable[Row], now_s: float) -> None:
        """Add the rows of a report. Pairs beyond `PAIRS_MAX` are left out."""
        if now_s - self._swept_s > FAILING_S:
            self._pairs = {k: v for k, v in self._pairs.items() if now_s - v.last_s <= KEPT_S}
            self._swept_s = now_s
        for row in rows:
            pair = row.key.caller, row.key.destination
            has_room = pair in self._pairs or len(self._pairs) < PAIRS_MAX
            if has_room and all(pair) and OTHERS not in pair and (row.count or row.denied):
                times = self._pairs.setdefault(pair, _Times(now_s, now_s))
                kept = max(0.8, math.exp((times.last_s - now_s) / _RATE_S))
                times.calls = kept * times.calls + (row.count if now_s > times.first_s else 0)
                times.span_s, times.last_s = kept * times.span_s + now_s - times.last_s, now_s
                if row.errors or row.denied:
                    times.failed_s = now_s
                if row.denied:
                    times.denied_s = min(times.denied_s, now_s)

    def recent(self, now_s: float) -> Iterator[Called]:
        """Yield the pairs."""
        for (caller, upstream), times in self._pairs.copy().items():
            if now_s - times.last_s <= KEPT_S:
                is_failing = now_s - times.failed_s <= FAILING_S + self.pause_s
                was_allowed = times.denied_s - times.first_s > _DENIAL_S + self.pause_s
                has_failed = times.failed_s == times.last_s
                is_known = times.last_s - times.first_s >= FAILING_S + self.pause_s
                per_s = times.calls / max(times.span_s, now_s - times.last_s) if is_known else 0.0
                yield Called(caller, upstream, is_failing, was_allowed, has_failed, per_s)
