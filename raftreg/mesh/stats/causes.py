"""Counts of failed attempts and refused calls by cause, which proxies report. Pure."""

from collections.abc import Iterable, Mapping
from typing import Final

import msgspec

from raftreg.mesh.histogram import COUNT_MAX
from raftreg.mesh.stats.breaker_rows import Count, Name
from raftreg.mesh.stats.traffic import NAME_CHARS_MAX
from raftreg.mesh.types import Cause, Failure, Outcome, Reason

#: Rows of a report. Further failures are reported without their cause.
CAUSES_MAX: Final = 200
#: Start of the detail of a refusal because the response was not valid HTTP.
INVALID_RESPONSE: Final = "the answer can't be passed on"
#: Refusals that are a cause of their own, not the result of failed attempts.
OF_REASON: Final[Mapping[str, Cause]] = {
    Reason.NO_INSTANCE.value: Cause.NO_INSTANCE,
    Reason.CIRCUIT_OPEN.value: Cause.BREAKER,
    Reason.OVERLOAD.value: Cause.BULKHEAD,
    Reason.DEADLINE.value: Cause.TIMEOUT,
    Reason.FAULT.value: Cause.FAULT,
}
_OF_FAILURE: Final[Mapping[str, Cause]] = {
    Failure.CONNECT.value: Cause.CONNECT,
    Failure.RESET.value: Cause.RESET,
    Failure.TIMEOUT.value: Cause.TIMEOUT,
    Failure.REFUSED_STREAM.value: Cause.RESET,
}


class CauseRow(msgspec.Struct, frozen=True, array_like=True):
    """Failures with one cause since the last report.

    Attributes:
        caller: Calling service. The agent sets it.
        service: Called service.
        instance: Key of the instance; "": none was chosen, or it is not known.
        cause: Value of a `Cause`. Those of later versions are ignored.
        count: Number of failures; 0: an earlier cause, since which a breaker refuses the calls.
    """

    caller: Name
    service: Name
    instance: Name
    cause: Name
    count: Count


class CauseCounts:
    """Sums of at most `CAUSES_MAX` different rows."""

    def __init__(self) -> None:
        self._counts: dict[tuple[str, str, str, str], int] = {}
        #: Most frequent failure in the last sums, by caller and service: instance and cause.
        self._last: dict[tuple[str, str], tuple[str, str]] = {}

    def count(self, service: str, instance: str, cause: Cause, count: int = 1) -> None:
        """Count failures of this proxy's calls."""
        self._add(("", service[:NAME_CHARS_MAX], instance[:NAME_CHARS_MAX], cause.value), count)

    def merge(self, rows: Iterable[CauseRow]) -> None:
        """Add the rows of a report."""
        for row in rows:
            self._add((row.caller, row.service, row.instance, row.cause), row.count)

    def take(self) -> tuple[CauseRow, ...]:
        """Return the sums, and begin new ones.

        While a breaker refuses calls, the failure before that is repeated: the leader may be new,
        or have ignored the first failures as too few.
        """
        breaker = Cause.BREAKER.value
        for caller, service, _, cause in list(self._counts):
            if cause == breaker and (last := self._last.get((caller, service))):
                self._add((caller, service, *last), 0)
        counts, self._counts = self._counts, {}
        rarest_first = sorted(counts, key=counts.__getitem__)
        self._last = {key[:2]: key[2:] for key in rarest_first if key[3] != breaker}
        return tuple(CauseRow(*key, min(count, COUNT_MAX)) for key, count in counts.items())

    def _add(self, key: tuple[str, str, str, str], count: int) -> None:
        if key in self._counts or len(self._counts) < CAUSES_MAX:
            self._counts[key] = self._counts.get(key, 0) + count


def of_attempt(outcome: Outcome | None) -> Cause:
    """Return the cause of a failed attempt. `outcome` is None if the caller left first."""
    if outcome is None:
        return Cause.ABANDONED
    return outcome.cause or (
        _OF_FAILURE[outcome.failure.value] if outcome.failure else Cause.STATUS
    )


def of_sidecar(headers: Mapping[str, str], *, unbegun: bool) -> Cause | None:
    """Return the cause that the called sidecar gives for a 5xx response; None if it gives none.

    Args:
        headers: Headers of the response.
        unbegun: The sidecar did not pass the request on.
    """
    reason, detail = headers.get("x-raftreg-reason", ""), headers.get("x-raftreg-detail", "")
    if reason == Reason.UPSTREAM_FAILED.value and unbegun:
        return Cause.NOT_LISTENING
    if detail.startswith(INVALID_RESPONSE):
        return Cause.PROTOCOL
    found = OF_REASON.get(reason) or _OF_FAILURE.get(detail)
    # Only these can follow the start of a request. The program has forwarded any other one.
    return found if unbegun or found in (Cause.TIMEOUT, Cause.RESET) else None
