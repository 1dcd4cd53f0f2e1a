"""Checks registers for linearizability, and their stale reads for weaker guarantees.

Operations, each with a key: f `read` (the invocation's value is the consistency level: "default",
"consistent" or "stale"; the result is the value, null if absent), `write` (a value), `cas`
([expected, new]). Each key is a compare-and-set register that is absent at first (see `linear`).

* A FAIL never took effect. A `cas` that failed with `MISMATCH` as its error saw another value than
  it expected, at some moment between invocation and completion; other failures are ignored.
* A read of level "stale" need not be linearizable. It must return absence, or a value whose write
  was invoked before the response. The stale reads of one process at one node must not go back:
  neither in their index nor in their value, if the order of the two writes is certain (all writes
  of one value had returned before any write of the other was invoked). A crash of that
  node, or the loss of its data, excuses this: the node forgets the last commits, or all of them.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import pairwise
from typing import Any, Final

import msgspec

from jepsen_like.checkers.findings import Fault, Faults
from jepsen_like.checkers.linear import Outcome, check
from jepsen_like.checkers.linear_search import Op
from jepsen_like.checkers.linear_shrink import explain, smallest_part
from jepsen_like.checkers.models import CAS_REGISTER, Action, Cas, Mismatch, Read, Write
from jepsen_like.checkers.verdict import Anomaly, Valid, Verdict
from jepsen_like.history import NEMESIS, Event, MalformedHistory, Type

MISMATCH: Final = "another value is there"
ANOMALIES_MAX: Final = 100
SHOWN_MAX: Final = 20  #: operations shown of a violation that could not be reduced
#: Starts of the names of faults that kill or empty a server. Orderly restarts are not among them.
_CRASHES: Final = (
    *("kill-", "power-loss-", "torn-write", "fsync-error", "disk-full", "flip-", "wipe-one"),
    *("membership", "snapshot-restart", "late-starter", "choked-leader"),
    *("replace-servers", "move-servers", "swap-servers"),
)
type Scalar = int | float | str | bool | None


class StaleRead(msgspec.Struct, frozen=True):
    """The result of a read of level "stale"."""

    key: str | None
    process: int
    node: str | None
    call: int
    ret: int
    value: Scalar
    index: int | None


class Gathered(msgspec.Struct):
    """A history grouped by key; positions are indexes of events.

    Attributes:
        parts: Operations by key, without stale reads.
        stale: Stale reads, in the order of their completions.
        operations: Number of invocations.
        acknowledged: Number of OK completions.
        unknown: Number of writes of unknown outcome.
    """

    parts: dict[str | None, list[Op]] = {}
    stale: list[StaleRead] = []
    operations: int = 0
    acknowledged: int = 0
    unknown: int = 0


def check_register(events: Sequence[Event], *, steps_max: int | None = None) -> Verdict:
    """Check a history of registers; see the module for operations and rules.

    Args:
        events: The history; event i has index i.
        steps_max: Budget of the search, in configurations; see `linear.check`.

    Raises:
        MalformedHistory: The history, or the value of an event, is malformed.
    """
    gathered = gather(events)
    outcome = check(gathered.parts, CAS_REGISTER.initial, steps_max=steps_max)
    anomalies = list(stale_anomalies(gathered, events))
    if outcome.linearizable is False:
        anomalies.insert(0, _violation(gathered, outcome, events))
    valid, why = _valid(gathered, outcome, anomalies)
    return Verdict(
        "register", valid, tuple(anomalies[:ANOMALIES_MAX]), why, _figures(gathered, outcome)
    )


def _valid(gathered: Gathered, outcome: Outcome, anomalies: Sequence[Anomaly]) -> tuple[Valid, str]:
    """Return the verdict, with the reason if it is unknown."""
    if anomalies:
        return Valid.FALSE, ""
    if outcome.linearizable is None:
        return Valid.UNKNOWN, f"key {outcome.key} was not decided within {outcome.steps} steps"
    if not gathered.acknowledged:
        return Valid.UNKNOWN, "nothing was acknowledged"
    return Valid.TRUE, ""


def _figures(gathered: Gathered, outcome: Outcome) -> dict[str, Any]:
    """Return the numbers for the report."""
    return {
        "operations": gathered.operations,
        "acknowledged": gathered.acknowledged,
        "unknown_writes": gathered.unknown,
        "stale_reads": len(gathered.stale),
        "keys": outcome.objects,
        "keys_searched": outcome.searched,
        "steps": outcome.steps,
    }


def gather(events: Iterable[Event]) -> Gathered:
    """Group events into operations by key, in one pass.

    Raises:
        MalformedHistory: See `check_register`.
    """
    gathered = Gathered()
    busy: dict[int, Event] = {}
    for event in events:
        if event.process == NEMESIS:
            continue
        if event.type is Type.INVOKE:
            if event.process in busy:
                raise MalformedHistory(f"event {event.index}: process {event.process} is busy")
            busy[event.process] = event
            gathered.operations += 1
            continue
        invoke = busy.pop(event.process, None)
        if invoke is None:
            raise MalformedHistory(f"event {event.index}: a completion without an invocation")
        _add(gathered, invoke, event)
    for invoke in busy.values():
        _add(gathered, invoke, None)
    return gathered


def _add(gathered: Gathered, invoke: Event, completion: Event | None) -> None:
    """Add an operation to the history of its key, or to the stale reads.

    Operations that had no effect and show nothing are left out. A failed compare-and-set counts as
    a read of another value.
    """
    kind = Type.INFO if completion is None else completion.type
    gathered.acknowledged += kind is Type.OK
    ops = gathered.parts.setdefault(invoke.key, [])
    if kind is Type.OK and completion is not None:
        if invoke.f == "read" and invoke.value == "stale":
            gathered.stale.append(_stale(invoke, completion))
            return
        action = _action(invoke, completion)
        ops.append(Op(action, invoke.index, completion.index, completion.raft_index))
    elif kind is Type.INFO:
        if invoke.f != "read":
            gathered.unknown += 1
            ops.append(Op(_action(invoke, None), invoke.index, None))
    elif completion is not None and invoke.f == "cas" and completion.error == MISMATCH:
        seen = Mismatch(_pair(invoke)[0])
        ops.append(Op(seen, invoke.index, completion.index, completion.raft_index))


def _stale(invoke: Event, completion: Event) -> StaleRead:
    return StaleRead(
        invoke.key,
        invoke.process,
        completion.node,
        invoke.index,
        completion.index,
        _scalar(completion, completion.value),
        completion.raft_index,
    )


def _action(invoke: Event, completion: Event | None) -> Action:
    """Return the model's action. Without a completion, a read has no result."""
    match invoke.f:
        case "read":
            shown = completion or invoke
            return Read(_scalar(shown, shown.value))
        case "write":
            return Write(_scalar(invoke, invoke.value))
        case "cas":
            return Cas(*_pair(invoke))
        case _:
            raise MalformedHistory(f"event {invoke.index}: no operation on a register: {invoke.f}")


def _pair(invoke: Event) -> tuple[Scalar, Scalar]:
    if not isinstance(invoke.value, list) or len(invoke.value) != 2:
        raise MalformedHistory(f"event {invoke.index}: a cas needs [expected, new]")
    expected, new = invoke.value
    return _scalar(invoke, expected), _scalar(invoke, new)


def _scalar(event: Event, value: object) -> Scalar:
    if value is None or isinstance(value, (int, float, str)):
        return value
    raise MalformedHistory(f"event {event.index}: a register holds no {type(value).__name__}")


def _violation(gathered: Gathered, outcome: Outcome, events: Sequence[Event]) -> Anomaly:
    """Explain a key without a linearization by the smallest part that has none either.

    If that part is not found in time, the last operations before the contradiction are shown.
    """
    ops = gathered.parts[outcome.key]
    describe = _describer(events)
    part = smallest_part(ops, CAS_REGISTER.initial, farthest=outcome.farthest)
    if part is None:
        returns = sorted((op for op in ops if op.ret is not None), key=lambda op: op.ret or 0)
        part = returns[max(0, outcome.farthest + 1 - SHOWN_MAX) : outcome.farthest + 1]
        message = (
            f"{describe(part[-1])} can't be explained together with all before it; which of them"
            f" contradict it would take longer to find out, the last {len(part)} are shown"
        )
    else:
        message = explain(part, ops, CAS_REGISTER.initial, describe)
    shown = sorted(
        position for op in part for position in (op.call, op.ret) if position is not None
    )
    return Anomaly("not-linearizable", message, tuple(shown))


def _describer(events: Sequence[Event]) -> Callable[[Op], str]:
    """Return a function that describes an operation by its events."""

    def describe(op: Op) -> str:
        invoke = events[op.call]
        node = None if op.ret is None else events[op.ret].node
        at = f" at {node or invoke.node}" if node or invoke.node else ""
        by = f" (process {invoke.process})"
        match op.action:
            case Read(value):
                return f"read {invoke.key} -> {_shown(value)}{at}{by}"
            case Write(value):
                return f"write {invoke.key} = {_shown(value)}{at}{by}"
            case Cas(expected, new):
                return f"cas {invoke.key} {_shown(expected)} -> {_shown(new)}{at}{by}"
            case Mismatch(expected):
                return f"cas {invoke.key}, finding no {_shown(expected)},{at}{by}"
            case _:  # pragma: no cover - registers have no other actions
                return invoke.f

    return describe


def _shown(value: object) -> str:
    return "absent" if value is None else str(value)


class _Writes(msgspec.Struct):
    """All writes of one value of one key."""

    first_call: int
    last_ret: float


def stale_anomalies(gathered: Gathered, events: Sequence[Event]) -> Iterator[Anomaly]:
    """Yield the anomalies of stale reads; see the module for the rules."""
    if not gathered.stale:
        return
    writes = {key: _writes(ops) for key, ops in gathered.parts.items()}
    sequences: dict[tuple[int, str | None, str | None], list[StaleRead]] = {}
    for read in gathered.stale:
        sequences.setdefault((read.process, read.node, read.key), []).append(read)
        source = writes.get(read.key, {}).get(read.value)
        if read.value is not None and (source is None or source.first_call > read.ret):
            text = (
                f"stale read {read.key} -> {read.value} at {read.node}: no write of this value had "
                "begun"
            )
            yield Anomaly("stale-read-of-nothing", text, (read.call, read.ret))
    crashes = [fault for fault in Faults(events).all if fault.name.startswith(_CRASHES)]
    for (_, node, key), reads in sequences.items():
        own = [fault for fault in crashes if fault.names(node or "")]
        for part in _between_crashes(reads, own, events):
            yield from _backwards(part, writes.get(key, {}))


def _between_crashes(
    reads: Sequence[StaleRead], crashes: Sequence[Fault], events: Sequence[Event]
) -> list[list[StaleRead]]:
    """Split the reads at one node wherever one of these faults was active between two of them."""
    parts = [[reads[0]]]
    for before, read in pairwise(reads):
        start_ns, end_ns = events[before.call].time_ns, events[read.ret].time_ns
        if any(one.start_ns <= end_ns and (one.end_ns or end_ns) >= start_ns for one in crashes):
            parts.append([])
        parts[-1].append(read)
    return parts


def _writes(ops: Sequence[Op]) -> dict[Scalar, _Writes]:
    """Return for each value when its first write began, and when its last one had ended."""
    found: dict[Scalar, _Writes] = {}
    for op in ops:
        if not isinstance(op.action, (Write, Cas)):
            continue
        ret = float("inf") if op.ret is None else op.ret
        value: Any = op.action.gives
        known = found.setdefault(value, _Writes(op.call, ret))
        known.first_call = min(known.first_call, op.call)
        known.last_ret = max(known.last_ret, ret)
    return found


def _backwards(reads: Sequence[StaleRead], writes: Mapping[Scalar, _Writes]) -> Iterator[Anomaly]:
    """Yield an anomaly where the reads of one process at one node went back.

    Each read is compared with the newest one before it, by index and by value separately: the order
    of two values may be certain even if the order between them and a value read in between is not.
    """
    by_index = by_value = reads[0]
    for read in reads[1:]:
        where = f"stale reads of {read.key} by process {read.process} at {read.node} went back"
        if (read.index or 0) < (by_index.index or 0) and read.index is not None:
            text = f"{where} from index {by_index.index} to {read.index}"
            yield Anomaly("stale-read-went-back", text, _events(by_index, read))
        elif _is_older(read.value, by_value.value, writes):
            shown = f"from {_shown(by_value.value)} to {_shown(read.value)}"
            text = f"{where} {shown}, which had been overwritten"
            yield Anomaly("stale-read-went-back", text, _events(by_value, read))
        by_index = max(by_index, read, key=lambda one: one.index or 0)
        by_value = max(by_value, read, key=lambda one: _first_call(one.value, writes))


def _events(earlier: StaleRead, later: StaleRead) -> tuple[int, ...]:
    return (earlier.call, earlier.ret, later.call, later.ret)


def _first_call(value: Scalar, writes: Mapping[Scalar, _Writes]) -> int:
    return writes[value].first_call if value in writes else -1


def _is_older(value: Scalar, than: Scalar, writes: Mapping[Scalar, _Writes]) -> bool:
    """Return whether every write of a value certainly came before any of another one; absence comes
    first.
    """
    if value in writes:
        return writes[value].last_ret < _first_call(than, writes)
    return value is None and than in writes
