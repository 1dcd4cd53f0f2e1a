"""Finds the services whose calls keep failing, from the reports of proxies. Pure.

Calls to a service are judged in several scopes: all together, by calling service, by calling
service and host, and by called instance. A scope has a record only while a third or more of its
recent calls fail, so a healthy mesh costs no memory. Counts decay exponentially, which works alike
for one call in ten seconds and for thousands a second.
"""

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple

from raftreg.mesh.stats.report import MeshReport
from raftreg.mesh.stats.report_pace import REPORT_EVERY_S
from raftreg.mesh.stats.traffic import OTHERS, CodeClass, Row
from raftreg.mesh.types import Cause
from raftreg.problems import SETTLE_S

#: Time from the first report of a failure to the one that makes it a problem.
LASTING_S: Final = SETTLE_S - REPORT_EVERY_S
#: A record ends after this time without a failure. It exceeds the default timeout of a call.
QUIET_S: Final = 20.0
HALF_LIFE_S: Final = 5.0
#: Failed share of the recent calls above which a problem begins, and below which it ends.
SHARE_BEGINS: Final = 1 / 2
SHARE_ENDS: Final = 1 / 3
#: Failures that a problem needs. A service has many parts, so chance would soon hit one of them.
FAILURES_MIN: Final = 3
FAILURES_OF_PART_MIN: Final = 5
RECORDS_MAX: Final = 5000
#: Share of 4xx responses that is a symptom, if most calls succeeded at most `_WORKED_S` before.
SHARE_REJECTED: Final = 0.9
_WORKED_S: Final = 300.0
_REFRESH_S: Final = 1.0
_CAUSES: Final = {each.value: each for each in Cause}


class Scope(NamedTuple):
    """Calls to a service. "" stands for all callers, calling hosts or called instances."""

    service: str
    caller: str = ""
    host: str = ""
    instance: str = ""


class Failing(NamedTuple):
    """A scope in which most calls fail.

    Attributes:
        cause: The most frequent one of late; None: no proxy has reported one.
        instance: Key of the last instance with this cause; "": unknown.
        breaker_open: Breakers refuse calls, too.
        is_avoided: No call has failed of late, as callers have ejected the instance.
        until_s: Monotonic time at which this ends without a further report.
    """

    scope: Scope
    cause: Cause | None
    instance: str
    breaker_open: bool
    is_avoided: bool
    until_s: float


class _Record:
    """Recent calls of one scope."""

    def __init__(self, now_s: float) -> None:
        self.began_s = self.counted_s = self.failed_s = self.until_s = now_s
        self.calls = self.failed = 0.0
        self.failures = 0  # without decay
        self.is_lasting = False
        self.causes: dict[Cause, float] = {}
        self.instances: dict[Cause, str] = {}

    def add(self, calls: int, failed: int, now_s: float) -> None:
        kept = 0.5 ** (max(now_s - self.counted_s, 0.0) / HALF_LIFE_S)
        self.counted_s = now_s
        self.calls = self.calls * kept + calls
        self.failed = self.failed * kept + failed
        self.failures += failed
        for cause in self.causes:
            self.causes[cause] *= kept

    def main_cause(self) -> Cause | None:
        """Return the most frequent cause. An open breaker is the effect of any other one."""
        return max(
            self.causes, key=lambda c: (c is not Cause.BREAKER, self.causes[c]), default=None
        )


class FailingCalls:
    """The records of all scopes."""

    def __init__(self) -> None:
        self._records: dict[Scope, _Record] = {}
        self._found: tuple[Failing, ...] = ()
        self._refreshed_s = -math.inf

    def present(self, now_s: float) -> list[Failing]:
        """Return the scopes in which calls keep failing, sorted. Any thread may call this."""
        return [each for each in self._found if now_s < each.until_s]

    def add(self, report: MeshReport, host: str, now_s: float, pause_s: float) -> None:
        """Count the report of a host's agent, whose next report comes within `pause_s`."""
        quiet_s = QUIET_S + pause_s
        sums: defaultdict[Scope, list[int]] = defaultdict(lambda: [0, 0])
        for scope, calls, failed in _counts(report, host):
            sums[scope][0] += calls
            sums[scope][1] += failed
        for scope, (calls, failed) in sums.items():
            if (failed or scope in self._records) and OTHERS not in scope:
                self._count(scope, calls, failed, now_s, quiet_s)
        self._explain(report, host, now_s + quiet_s)
        if now_s - self._refreshed_s >= _REFRESH_S:
            self._refresh(now_s, quiet_s)

    def _explain(self, report: MeshReport, host: str, until_s: float) -> None:
        """Add causes to the records, and keep those of ejected instances until a time."""
        for scope, cause, instance, count in _causes(report, host):
            if record := self._records.get(scope):
                record.causes[cause] = record.causes.get(cause, 0.0) + count
                record.instances[cause] = instance or record.instances.get(cause, "")
        for row in report.breakers:
            for key in row.ejected_keys:  # it gets no calls, so their absence proves nothing
                if record := self._records.get(Scope(row.service, instance=key)):
                    record.until_s = until_s

    def _count(self, scope: Scope, calls: int, failed: int, now_s: float, quiet_s: float) -> None:
        record = self._records.pop(scope, None)
        if record is None or now_s >= record.until_s:
            record = _Record(now_s)
        record.add(calls, failed, now_s)
        is_part = any(scope[1:])
        if failed:
            record.failed_s, record.until_s = now_s, now_s + quiet_s
            record.is_lasting |= (
                now_s - record.began_s >= LASTING_S
                and record.failures >= (FAILURES_OF_PART_MIN if is_part else FAILURES_MIN)
                and record.failed > record.calls * SHARE_BEGINS
            )
        # The parts of one large service must leave room for other services.
        has_room = len(self._records) < (RECORDS_MAX // 2 if is_part else RECORDS_MAX)
        if has_room and record.failed >= record.calls * SHARE_ENDS:
            self._records[scope] = record

    def _refresh(self, now_s: float, quiet_s: float) -> None:
        """Drop the records that have ended, and publish the lasting ones."""
        self._refreshed_s = now_s
        self._records = {key: each for key, each in self._records.items() if now_s < each.until_s}
        self._found = tuple(
            Failing(
                scope,
                cause := record.main_cause(),
                record.instances[cause] if cause else "",
                record.causes.get(Cause.BREAKER, 0.0) >= 1 / 2,
                now_s - record.failed_s > quiet_s,
                record.until_s,
            )
            for scope, record in sorted(self._records.items())
            if record.is_lasting
        )


class RejectedCalls:
    """Finds the services at which nearly all calls get 4xx, although most succeeded before."""

    def __init__(self) -> None:
        #: Records that count successes, and 4xx responses, in place of failures.
        self._good: dict[str, _Record] = {}
        self._bad: dict[str, _Record] = {}
        self._swept_s = -math.inf

    def present(self, now_s: float) -> list[str]:
        """Return these services, sorted. Any thread may call this."""
        found = self._bad.copy().items()
        return sorted(name for name, it in found if it.is_lasting and now_s < it.until_s)

    def add(self, rows: Iterable[Row], now_s: float, pause_s: float) -> None:
        """Count the rows of a report. Calls that the mesh has blocked are not rejected."""
        if now_s - self._swept_s >= _REFRESH_S:
            self._swept_s = now_s
            self._good = {name: it for name, it in self._good.items() if now_s < it.until_s}
            self._bad = {name: it for name, it in self._bad.items() if now_s < it.until_s}
        sums: defaultdict[str, list[int]] = defaultdict(lambda: [0, 0, 0])
        for row in (it for it in rows if it.count and it.key.destination != OTHERS):
            answered = max(row.count - row.errors - row.denied - row.limited, 0)
            sums[row.key.destination][0] += row.count
            sums[row.key.destination][1 + (row.key.code is CodeClass.CLIENT_ERROR)] += answered
        for name, (calls, succeeded, rejected) in sums.items():
            good = self._good.get(name) or _Record(now_s)
            good.add(calls, succeeded, now_s)
            if good.failed > good.calls * SHARE_BEGINS and len(self._good) < RECORDS_MAX:
                self._good[name], good.until_s = good, now_s + _WORKED_S
            bad = self._bad.get(name) or _Record(now_s)
            bad.add(calls, rejected, now_s)
            has_worked = name in self._bad or good.failures >= FAILURES_OF_PART_MIN
            if has_worked and bad.failed >= bad.calls * SHARE_REJECTED:
                self._bad[name], bad.until_s = bad, now_s + QUIET_S + pause_s
                bad.is_lasting = now_s - bad.began_s >= LASTING_S and bad.failures >= FAILURES_MIN
            else:
                self._bad.pop(name, None)


def _scopes(service: str, caller: str, host: str) -> Iterator[Scope]:
    yield Scope(service)
    if caller:
        yield Scope(service, caller)
        if host:
            yield Scope(service, caller, host)


def _counts(report: MeshReport, host: str) -> Iterator[tuple[Scope, int, int]]:
    """Yield scopes with numbers of calls and of failed calls. A scope may come repeatedly."""
    for row in report.traffic.rows:
        blocked = row.denied + row.limited
        if row.key.caller or not blocked:  # to block strangers is no failure
            # A row without calls comes from the host of the called service.
            for scope in _scopes(row.key.destination, row.key.caller, host if row.count else ""):
                yield scope, row.count, max(row.errors, blocked)
    for each in report.instances:
        yield Scope(each.service, instance=each.instance), each.calls, each.errors
    for left in report.causes:
        if left.cause == Cause.ABANDONED.value:  # the rows of instances lack these attempts
            yield Scope(left.service, instance=left.instance), left.count, left.count


def _causes(report: MeshReport, host: str) -> Iterator[tuple[Scope, Cause, str, int]]:
    """Yield scopes with a cause, the instance that had it or "", and its count."""
    for row in report.traffic.rows:
        if row.key.caller and (row.denied or row.limited):
            blocked = Cause.DENIED if row.denied > row.limited else Cause.RATE_LIMIT
            for scope in _scopes(row.key.destination, row.key.caller, host):
                yield scope, blocked, "", row.denied + row.limited
    for each in report.causes:
        if cause := _CAUSES.get(each.cause):
            called = Scope(each.service, instance=each.instance)
            for scope in {called, *_scopes(each.service, each.caller, host)}:
                yield scope, cause, each.instance, each.count
