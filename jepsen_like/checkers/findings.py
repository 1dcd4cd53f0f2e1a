"""Common parts of the checkers: collecting anomalies, decoding values, and the times of faults."""

from bisect import bisect_right
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any, Final

import msgspec

from jepsen_like.checkers.verdict import Anomaly, Valid, Verdict
from jepsen_like.history import NEMESIS, Event, MalformedHistory, Operation, Type

ANOMALIES_MAX: Final = 100
#: Time after a healing in which slow responses are no anomaly: servers elect a leader and catch up.
RECOVERY_S: Final = 10.0
_NS: Final = 1_000_000_000


class Findings:
    """Collects anomalies: the first hundred in full, a count of the others.

    Args:
        checker: Name of the checker.
    """

    def __init__(self, checker: str) -> None:
        self._checker = checker
        self._anomalies: list[Anomaly] = []
        self._unknown: list[str] = []
        self.kinds: Counter[str] = Counter()
        self.figures: dict[str, Any] = {}

    def add(self, kind: str, message: str, *events: Event | None) -> None:
        """Add an anomaly.

        Args:
            kind: Its kind.
            message: What happened, with names and values.
            events: Events that show it; None is ignored.
        """
        self.kinds[kind] += 1
        if len(self._anomalies) < ANOMALIES_MAX:
            shown = sorted({event.index for event in events if event is not None})
            self._anomalies.append(Anomaly(kind, message, tuple(shown)))

    def unknown(self, why: str) -> None:
        """Add a reason why the history can't prove that it is valid."""
        self._unknown.append(why)

    def verdict(self) -> Verdict:
        """Return FALSE with an anomaly; else UNKNOWN with a reason for that; else TRUE."""
        valid = Valid.UNKNOWN if self._unknown else Valid.TRUE
        if self._anomalies:
            valid = Valid.FALSE
        return Verdict(
            checker=self._checker,
            valid=valid,
            anomalies=tuple(self._anomalies),
            why_unknown="; ".join(self._unknown) if valid is Valid.UNKNOWN else "",
            figures={**self.figures, **self.kinds},
        )


def outcomes(found: Iterable[Operation]) -> dict[str, int]:
    """Count operations by outcome, as figures."""
    counts = Counter(operation.type for operation in found)
    return {
        "operations": counts.total(),
        "acknowledged": counts[Type.OK],
        "failed": counts[Type.FAIL],
        "unknown": counts[Type.INFO],
    }


def malformed(event: Event, what: str) -> MalformedHistory:
    """Return the error for an invalid value of an event."""
    return MalformedHistory(f"event {event.index}: {event.f}: {what}")


def value_of(event: Event, type_: Any) -> Any:
    """Convert the value of an event to a type.

    Args:
        event: The event.
        type_: Any type that msgspec converts to.

    Raises:
        MalformedHistory: The value has another type; the text names the event.
    """
    try:
        return msgspec.convert(event.value, type_)
    except msgspec.ValidationError as error:
        raise malformed(event, str(error)) from error


def key_of(event: Event) -> str:
    """Return the key of an event.

    Raises:
        MalformedHistory: It has none.
    """
    if event.key is None:
        raise malformed(event, "the key is missing")
    return event.key


def completed(operation: Operation) -> Event:
    """Return the completion of an operation that has one."""
    assert operation.completion is not None
    return operation.completion


def end_of(operation: Operation, never: int) -> int:
    """Return the index of an operation's completion; `never` if its outcome is unknown."""
    completion = operation.completion
    return never if completion is None or completion.type is Type.INFO else completion.index


class Fault:
    """A fault with its times and facts.

    Attributes:
        name: Its name.
        start_ns, end_ns: Its period; `end_ns` is None if it was never healed.
        facts: Values of its events.
    """

    def __init__(self, name: str, start_ns: int, facts: Any) -> None:
        self.name = name
        self.start_ns = start_ns
        self.end_ns: int | None = None
        self.facts = [facts]

    def names(self, host: str) -> bool:
        """Return whether the fault's facts mention a host."""
        return _mentions(self.facts, host)


def _mentions(value: Any, name: str) -> bool:
    if isinstance(value, dict):
        return any(_mentions(part, name) for pair in value.items() for part in pair)
    if isinstance(value, list | tuple):
        return any(_mentions(part, name) for part in value)
    return bool(value == name)


class Faults:
    """The faults of a history: `start-<fault>` and `stop-<fault>` of the nemesis.

    Args:
        events: The history.
    """

    def __init__(self, events: Sequence[Event]) -> None:
        self.all: list[Fault] = []
        #: Time of the last injection or healing; 0 without any.
        self.last_ns = 0
        open_faults: dict[str, Fault] = {}
        for event in events:
            if event.process == NEMESIS:
                self._note(event, open_faults)
        self.all.sort(key=lambda fault: fault.start_ns)  # "busy" starts before its event
        self._ends = self._longest_ends()

    def _note(self, event: Event, open_faults: dict[str, Fault]) -> None:
        """Add an event of the nemesis.

        The second "start" of a fault has the result of its injection.
        """
        act, _, name = event.f.partition("-")
        if act in {"start", "stop"}:  # other events are notes of the runner
            self.last_ns = event.time_ns
        if act == "start" and name in open_faults:
            open_faults[name].facts.append(event.value)  # the injection is done
        elif act == "start":
            open_faults[name] = Fault(name, event.time_ns, event.value)
            self.all.append(open_faults[name])
        elif act == "stop" and name in open_faults:
            fault = open_faults.pop(name)
            fault.end_ns = event.time_ns
            fault.facts.append(event.value)

    def _longest_ends(self) -> list[float]:
        """Return for each fault the latest end among itself and the earlier ones."""
        latest, ends = 0.0, []
        for fault in self.all:
            latest = max(latest, float("inf") if fault.end_ns is None else fault.end_ns)
            ends.append(latest)
        return ends

    def quiet(self, start_ns: int, end_ns: int) -> bool:
        """Return whether no fault was active in a period, or shortly before it."""
        begun = bisect_right(self.all, end_ns, key=lambda fault: fault.start_ns)
        return not begun or self._ends[begun - 1] + RECOVERY_S * _NS < start_ns

    def hit(self, host: str, start_ns: int, end_ns: int) -> bool:
        """Return whether a fault that mentions a host was active in a period, or shortly
        before it.
        """
        slack_ns = int(RECOVERY_S * _NS)
        return any(
            fault.start_ns <= end_ns
            and (fault.end_ns is None or fault.end_ns + slack_ns >= start_ns)
            and fault.names(host)
            for fault in self.all
        )


def settled_ns(events: Sequence[Event], changes: Iterable[Operation], settle_s: float) -> int:
    """Return the time from which the registry must have settled: `settle_s` after the last fault
    and change.

    Args:
        events: The history.
        changes: Operations that change data. If the end of one is unknown, its beginning counts.
        settle_s: Time for settling, in seconds.
    """
    last_ns = Faults(events).last_ns
    for change in changes:
        last_ns = max(last_ns, (change.completion or change.invoke).time_ns)
    return last_ns + int(settle_s * _NS)
