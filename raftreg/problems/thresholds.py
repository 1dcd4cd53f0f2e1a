"""Decides when a count, a date or a repeated failure becomes a warning or a problem. Pure."""

import dataclasses
import datetime
from collections.abc import Callable, Hashable
from typing import Final, NamedTuple

#: Share of a limit or quota from which it is reported.
WARNING_SHARE: Final = 0.8
#: Time before an expiry from which it is reported.
NOTICE_S: Final = 30 * 86_400.0
#: Work keeps failing after this many failures without a success, spread over this time.
FAILURES_MIN: Final = 3
LASTING_S: Final = 15.0
#: Failures that a client may have caused count once this many clients have them.
CLIENTS_MIN: Final = 2
#: In place of a cause: an attempt has run for `LASTING_S` without a failure, and goes on.
RUNS_WELL: Final = "runs well"
#: The time between two failures in a row may grow by this much.
_JITTER_S: Final = 10.0
KEYS_MAX: Final = 256
_CAUSE_CHARS_MAX: Final = 400


def is_near(count: int, limit: int) -> bool:
    """Return whether a count is close enough to its limit for a warning, or above it."""
    return count >= WARNING_SHARE * limit


class LimitUse(NamedTuple):
    """The use of a limit of a process. `name` is a plural, such as "open files"."""

    name: str
    used: int
    limit: int
    remedy: str


class Expiry(NamedTuple):
    """An end that is near or past. `text` is the predicate of a sentence: "expires on …"."""

    text: str
    is_ahead: bool


def notice_for(life_s: float) -> float:
    """Return the notice for a thing whose owner has chosen its lifetime, and may renew it."""
    return min(NOTICE_S, life_s / 4)


def expiry(ends_s: float | None, now_s: float, notice_s: float = NOTICE_S) -> Expiry | None:
    """Describe an end in seconds since the Unix epoch; None if it is far away or unknown."""
    if ends_s is None or ends_s - now_s >= notice_s:
        return None
    end, is_ahead = datetime.datetime.fromtimestamp(max(ends_s, 0), datetime.UTC), now_s < ends_s
    return Expiry(f"{'expires' if is_ahead else 'expired'} on {end:%Y-%m-%d %H:%M} UTC", is_ahead)


@dataclasses.dataclass(slots=True)
class _Series:
    first_s: float
    quiet_s: float
    last_s: float = 0.0
    gap_s: float = 0.0
    ends_s: float = 0.0
    count: int = 0
    cause: str = ""
    about: str = ""
    #: Time of the last failure of the most recent clients. None stands for this process.
    clients: dict[str | None, float] = dataclasses.field(default_factory=dict)


class Failures[K: Hashable]:
    """Finds work that keeps failing. Each kind of work has a key; the newest `keys_max` are kept.

    Args:
        now: Returns monotonic seconds.
        quiet_s: A series of failures ends after this time without a further one.
    """

    def __init__(
        self, now: Callable[[], float], quiet_s: float = 60.0, keys_max: int = KEYS_MAX
    ) -> None:
        self._now, self._keys_max = now, keys_max
        self._quiet_s = quiet_s
        self._series: dict[K, _Series] = {}

    def note(
        self, key: K, cause: str, client: str | None = None, *, quiet_s: float = 0, about: str = ""
    ) -> None:
        """Record the result of an attempt.

        Args:
            key: The kind of work.
            cause: Reason of the failure, without secrets; "" for a success, which ends the series.
                `RUNS_WELL` ends a lasting series as soon as its next failure is overdue.
            client: The client, if its own request may be at fault.
            quiet_s: Replaces that of the object for a new series.
            about: The thing whose changes may explain the failure; see `Problem.about`.
        """
        if cause == RUNS_WELL:
            if (series := self._series.get(key)) and self._lasts(series):
                series.ends_s = min(series.ends_s, series.last_s + series.gap_s + _JITTER_S)
            return
        series, now_s = self._series.pop(key, None), self._now()
        if not cause:
            return
        if series is None or now_s > series.ends_s:
            series = _Series(now_s, quiet_s or self._quiet_s)
        series.gap_s, series.ends_s = now_s - series.last_s, now_s + series.quiet_s
        series.last_s, series.cause = now_s, cause[:_CAUSE_CHARS_MAX].rstrip(".")
        series.count, series.about = series.count + 1, about
        series.clients.pop(client, None)
        series.clients = dict([*series.clients.items(), (client, now_s)][-CLIENTS_MIN:])
        self._series[key] = series
        if len(self._series) > self._keys_max:
            del self._series[next(iter(self._series))]

    def lasting(self) -> dict[K, str]:
        """Return the last cause of each kind of work that keeps failing."""
        now_s, known = self._now(), self._series.items()
        self._series = {key: each for key, each in known if now_s <= each.ends_s}
        return {key: each.cause for key, each in self._series.items() if self._lasts(each)}

    def about(self, key: K) -> str:
        """Return `about` of the last failure of work that `lasting` has returned."""
        return self._series[key].about

    def _lasts(self, series: _Series) -> bool:
        since_s = self._now() - series.quiet_s
        clients = [client for client, at_s in series.clients.items() if at_s >= since_s]
        return (
            series.count >= FAILURES_MIN
            and series.last_s - series.first_s >= LASTING_S
            and (None in clients or len(clients) >= CLIENTS_MIN)
        )
