"""Counters of the calls of one direction; counting a call takes about a microsecond.

Each combination of source, destination, route and status has a cell. A cell counts since the last
call of `take`, which adds the counts to the cell's total: Prometheus needs totals since the start,
the registry needs windows. Clients can choose some of the names, so there are at most `CELLS_MAX`
cells. Further combinations are counted under "*". Idle counters end.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Container, Iterator, Mapping
from typing import Final, cast

from raftreg.mesh.events import (
    AttemptBegan,
    AttemptEnded,
    BreakerChanged,
    CallEnded,
    Ejected,
    Event,
    NotRepeated,
    Repeated,
    Result,
    VersionCalled,
)
from raftreg.mesh.histogram import BUCKETS, GREATEST_S, Histogram, upper_bound_s
from raftreg.mesh.rollout.leg_counts import LegCounts
from raftreg.mesh.rollout.legs import LegRow
from raftreg.mesh.stats.causes import OF_REASON, CauseCounts, of_attempt
from raftreg.mesh.stats.instance_calls import PROXY_KEYS_MAX, InstanceCalls, InstanceRow
from raftreg.mesh.stats.path_calls import PathMeter
from raftreg.mesh.stats.traffic import (
    NAME_CHARS_MAX,
    OTHERS,
    Key,
    Sums,
    Traffic,
    code_class,
    remote_source,
)
from raftreg.mesh.types import Failure, Outcome

CELLS_MAX: Final = 2000
#: Limit on the combinations of names in one `Tally`.
TALLY_MAX: Final = 1000
#: A counter ends when it has not changed for this time.
IDLE_S: Final = 600.0
#: The same while its names are configured: `rate()` misses the first count of a new series.
CONFIGURED_IDLE_S: Final = 8 * 86_400.0
_NS_PER_S: Final = 1_000_000_000
#: Upper bounds of all histogram buckets except the last one, which has none.
_BOUNDS_S: Final = tuple(upper_bound_s(bucket) for bucket in range(BUCKETS - 1))
#: Codes of calls without an HTTP status.
NO_RESPONSE: Final = 0
TCP: Final = -1


_Names = tuple[str, ...]


class _IdleTimes:
    """The times at which counters have last changed."""

    def __init__(self) -> None:
        self._since_s: dict[tuple[_Names, int], float] = {}

    def ended(
        self, counts: Mapping[_Names, int], now_s: float, is_configured: Callable[[_Names], bool]
    ) -> set[_Names]:
        """Note the present counts, and return the counters that end now."""
        before, self._since_s, ended = self._since_s, {}, set()
        for names, count in counts.items():
            since_s = before.get((names, count), now_s)
            if now_s - since_s < (CONFIGURED_IDLE_S if is_configured(names) else IDLE_S):
                self._since_s[names, count] = since_s
            else:
                ended.add(names)
        return ended


class Tally(dict[_Names, int]):
    """Counters by names. Beyond `TALLY_MAX` combinations, new ones are counted under "*"."""

    def __init__(self) -> None:
        self._idle = _IdleTimes()

    def end_idle(self, now_s: float, is_configured: Callable[[_Names], bool]) -> None:
        """Remove the counters that have been idle for too long."""
        for names in self._idle.ended(self, now_s, is_configured):
            del self[names]

    def add(self, *names: str) -> None:
        """Add 1 to the counter of these names."""
        if names not in self and len(self) >= TALLY_MAX:
            names = (OTHERS,) * len(names)
        self[names] = self.get(names, 0) + 1


class Cell:
    """Statistics of the calls of one source, destination, route and status.

    Attributes:
        key: Key in the registry's statistics, which have a class of statuses instead of a status.
        label: Status for Prometheus; the class of statuses if the cell has several or none.
        total: Everything that `take` has returned so far.
        count, retries: Number of calls and of their retries since then.
        sum_s, max_s, buckets: Durations of these calls; `buckets` is a histogram.
        fresh: Has the number of those that were blocked; `take` adds the rest.
    """

    __slots__ = (
        "_failed",
        "buckets",
        "count",
        "fresh",
        "key",
        "label",
        "max_s",
        "retries",
        "sum_s",
        "total",
    )

    def __init__(self, source: str, destination: str, route: str, code: int) -> None:
        outcome = _outcome(code)
        self._failed = outcome.failed
        self.key = Key(
            source[:NAME_CHARS_MAX],
            destination[:NAME_CHARS_MAX],
            route[:NAME_CHARS_MAX],
            code_class(outcome),
        )
        exact = code > 0 and route != OTHERS
        self.label = str(code) if exact else self.key.code.value
        self.total = Sums()
        self._clear()

    def _clear(self) -> None:
        self.fresh = Sums()
        self.count = 0
        self.retries = 0
        self.sum_s = 0.0
        self.max_s = 0.0
        self.buckets: defaultdict[int, int] = defaultdict(int)

    def take(self) -> Sums:
        """Return the statistics since the last call of this method, and add them to `total`."""
        found = self.fresh
        found.count = self.count
        found.errors = self.count if self._failed else 0
        found.retries = self.retries
        found.latency = _histogram(self.buckets, self.count, self.sum_s, self.max_s)
        self.total.merge(found)
        self._clear()
        return found


def _outcome(code: int, duration_s: float = 0.0) -> Outcome:
    if code == NO_RESPONSE:
        return Outcome(failure=Failure.RESET, duration_s=duration_s)
    return Outcome(status=max(code, 0), duration_s=duration_s)


def remote_call(event: CallEnded) -> tuple[Key, Sums]:
    """Return the row of one call from another datacenter."""
    code = event.status or (TCP if event.result is Result.ANSWERED else NO_RESPONSE)
    outcome, sums = _outcome(code, event.duration_s), Sums()
    sums.add(outcome, 0)
    sums.block(event.reason)
    names = remote_source(event.datacenter, event.source), event.upstream, event.route
    source, destination, route = (name[:NAME_CHARS_MAX] for name in names)
    return Key(source, destination, route, code_class(outcome)), sums


def _histogram(buckets: dict[int, int], count: int, sum_s: float, max_s: float) -> Histogram:
    found = Histogram()
    found.counts = dict(buckets)
    found.count = count
    found.max_ns = int(min(max_s, GREATEST_S) * _NS_PER_S + 0.5)  # as `Histogram.observe`
    # The registry checks these bounds, which rounding errors of the float sum can exceed.
    found.sum_ns = min(max(round(sum_s * _NS_PER_S), found.max_ns), found.max_ns * count)
    return found


class CallMeter:
    """Counts the events of all calls of one direction.

    Attributes:
        refusals: Calls that the mesh refused, by destination and reason.
        fallbacks: Calls that got a fallback response, by destination and reason.
        retries: Retries, by destination.
        forbidden_retries: Failed attempts that were not retried, by destination and reason.
        failures: Attempts without a response, by destination, target and kind of failure.
        transitions: State changes of circuit breakers, by destination, target, scope ("target" or
            "instance"), new state and cause.
        ejections: Ejected instances, by destination, target and cause.
        causes: Failed attempts, and calls that were refused without one, for the registry.
        paths: Attempts at slow paths, for the registry.
    """

    def __init__(self) -> None:
        self._cells: dict[tuple[str, str, str, int], Cell] = {}
        self._idle = _IdleTimes()
        self.refusals = Tally()
        self.fallbacks = Tally()
        self.retries = Tally()
        self.forbidden_retries = Tally()
        self.failures = Tally()
        self.transitions = Tally()
        self.ejections = Tally()
        self.causes = CauseCounts()
        self.paths = PathMeter()
        self._remote = Traffic()
        self._legs = LegCounts()
        self._instances = InstanceCalls(PROXY_KEYS_MAX)

    def __len__(self) -> int:
        return len(self._cells)

    def __iter__(self) -> Iterator[Cell]:
        return iter(self._cells.values())

    @property
    def ended(self) -> int:
        """Number of calls in all cells; it shrinks when unused cells are removed."""
        return sum(cell.total.count + cell.count for cell in self)

    def tell(self, event: Event) -> None:
        """Count an event.

        Each call has three events, so this compares types first: a failing `isinstance` takes three
        times as long.
        """
        kind = type(event)
        if kind is AttemptBegan:
            return
        if kind is CallEnded:
            self._count_call(cast(CallEnded, event))
        elif isinstance(event, AttemptEnded):
            self._instances.count(event)
            self.paths.count(event)
            outcome = event.outcome
            if outcome is None or outcome.failed:
                self.causes.count(event.upstream, event.instance, of_attempt(outcome))
                if outcome is not None and outcome.failure is not None:
                    self.failures.add(event.upstream, event.target, outcome.failure.value)
        else:
            self._count_rare(event)

    def _count_call(self, event: CallEnded) -> None:
        status = event.status or (TCP if event.result is Result.ANSWERED else NO_RESPONSE)
        cell = self._cells.get((event.source, event.upstream, event.route, status))
        if cell is None:
            cell = self._new_cell(event.source, event.upstream, event.route, status)
        duration_s = event.duration_s
        cell.count += 1
        cell.sum_s += duration_s
        cell.buckets[bisect_left(_BOUNDS_S, duration_s)] += 1
        if duration_s > cell.max_s:  # noqa: PLR1730 - a call of `max` takes longer than the rest
            cell.max_s = duration_s
        if event.attempts > 1:
            cell.retries += event.attempts - 1
        if event.reason is not None:
            tally = self.refusals if event.result is Result.REFUSED else self.fallbacks
            tally.add(event.upstream, event.reason.value)
            cell.fresh.block(None if event.datacenter else event.reason)
            if not event.attempts and (cause := OF_REASON.get(event.reason.value)):
                self.causes.count(event.upstream, "", cause)
        if event.datacenter:
            self._remote.merge([remote_call(event)])

    def _new_cell(self, source: str, destination: str, route: str, code: int) -> Cell:
        """Create a cell; with `CELLS_MAX` cells, return the shared one of the class of statuses."""
        key = (source, destination, route, code)
        if len(self._cells) >= CELLS_MAX:
            hundreds = code // 100 * 100 if code > 0 else code
            key = (OTHERS, OTHERS, OTHERS, min(hundreds, 600))
        found = self._cells.get(key)
        if found is None:
            found = self._cells[key] = Cell(*key)
        return found

    def _count_rare(self, event: Event) -> None:
        match event:
            case VersionCalled():
                self._legs.count(event)
            case Repeated():
                self.retries.add(event.upstream)
            case NotRepeated():
                self.forbidden_retries.add(event.upstream, event.why.value)
            case BreakerChanged():
                change = event.transition
                scope = "target" if change.breaker == event.target else "instance"
                names = (change.after.value, change.cause.value)
                self.transitions.add(event.upstream, event.target, scope, *names)
            case Ejected():
                cause = event.ejection.cause.value
                self.ejections.add(event.upstream, event.target, cause)
            case _:
                pass

    def take(self) -> list[tuple[Key, Sums]]:
        """Return the statistics since the last call of this method; keys may appear repeatedly."""
        return [(cell.key, cell.take()) for cell in self if cell.count]

    def take_remote(self) -> Traffic:
        """Return the calls from other datacenters since the last call of this method.

        `take` has them too, under the plain name of the caller, and never as blocked.
        """
        remote, self._remote = self._remote, Traffic()
        return remote

    def take_legs(self) -> tuple[LegRow, ...]:
        """Return the calls to services in a rollout since the last call of this method."""
        legs, self._legs = self._legs, LegCounts()
        return legs.rows()

    def take_instances(self) -> tuple[InstanceRow, ...]:
        """Return the calls by instance since the last call of this method."""
        instances, self._instances = self._instances, InstanceCalls(PROXY_KEYS_MAX)
        return instances.rows()

    def end_idle(self, now_s: float, targets: Mapping[str, Container[str]], source: str) -> None:
        """Remove the counters that have been idle for too long. Call this about every minute.

        A cell stays while another status of its route is in use: their common histogram would
        shrink, which Prometheus takes for a restart.

        Args:
            now_s: Monotonic time.
            targets: The targets of each configured destination.
            source: The only source that is known to exist.
        """
        counts: Counter[_Names] = Counter()
        for key, cell in self._cells.items():
            counts[key[:3]] += cell.total.count + cell.count
        has_room = len(self._cells) <= CELLS_MAX // 2
        ended = self._idle.ended(
            counts, now_s, lambda names: has_room and names[0] == source and names[1] in targets
        )
        self._cells = {key: cell for key, cell in self._cells.items() if key[:3] not in ended}
        for tally in (self.refusals, self.fallbacks, self.retries, self.forbidden_retries):
            tally.end_idle(now_s, lambda names: names[0] in targets)
        for tally in (self.failures, self.transitions, self.ejections):
            tally.end_idle(now_s, lambda names: names[1] in targets.get(names[0], ()))
