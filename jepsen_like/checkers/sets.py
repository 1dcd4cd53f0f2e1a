"""Checks a growing set: after an element is acknowledged, every read has it.

Operations:

* `add`: value int, unique in the run. OK: added. FAIL: definitely not added. INFO: unknown.
* `read`: linearizable (default or consistent); result a list of ints in any order.

Rules: a read has only elements that were added, without those that definitely failed, and none
twice. It has every element whose add was acknowledged, or that another read had shown, before it
began. The workload reads at the end, after all adds, several times and at several servers; without
such a read nothing is known about the last adds, and the verdict is UNKNOWN.
"""

from bisect import bisect_left
from collections.abc import Sequence

from jepsen_like.checkers.findings import Findings, completed, end_of, outcomes, value_of
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event, MalformedHistory, Operation, Type, operations

#: Number of elements in one message.
_NAMED_MAX = 8


class _Read:
    """A successful read, with its result and the indexes of its events."""

    def __init__(self, operation: Operation) -> None:
        self.operation = operation
        self.completion = completed(operation)
        self.start = operation.invoke.index
        self.end = self.completion.index
        shown: list[int] = value_of(self.completion, list[int])
        self.shown = frozenset(shown)
        self.doubles = len(shown) - len(self.shown)


def check_set(events: Sequence[Event]) -> Verdict:
    """Check a set; see the module for operations and rules.

    Raises:
        MalformedHistory: An element is added twice, or a value has another type.
    """
    found = Findings("set")
    everything = operations(events)
    adds = _adds(everything)
    reads = sorted(
        (_Read(op) for op in everything if op.invoke.f == "read" and op.type is Type.OK),
        key=lambda read: read.end,
    )
    found.figures = outcomes(adds.values()) | {"reads": len(reads)}
    _check_shown(found, adds, reads, len(events))
    _check_missing(found, adds, reads)
    _say_unknown(found, adds, reads)
    return found.verdict()


def _adds(everything: Sequence[Operation]) -> dict[int, Operation]:
    """Return the adds by their elements. An element that is added twice is malformed."""
    adds: dict[int, Operation] = {}
    for operation in everything:
        if operation.invoke.f != "add":
            continue
        element: int = value_of(operation.invoke, int)
        if element in adds:
            raise MalformedHistory(f"event {operation.invoke.index}: {element} is added again")
        adds[element] = operation
    return adds


def _check_shown(
    found: Findings, adds: dict[int, Operation], reads: list[_Read], never: int
) -> None:
    """Check that each element of a read was added before the read ended."""
    begun = {
        element: add.invoke.index for element, add in adds.items() if add.type is not Type.FAIL
    }
    reported: set[int] = set()
    recovered: set[int] = set()
    for read in reads:
        if read.doubles:
            found.add("duplicate", f"a read shows {read.doubles} elements again", read.completion)
        for element in read.shown - reported:
            if begun.get(element, never) > read.end:
                reported.add(element)
                _report_phantom(found, adds.get(element), element, read)
            elif adds[element].type is Type.INFO:
                recovered.add(element)
    found.figures["recovered"] = len(recovered)


def _report_phantom(found: Findings, add: Operation | None, element: int, read: _Read) -> None:
    """Report an element that a read can't have: never added, failed, or added later."""
    if add is None:
        found.add("phantom", f"a read shows {element}, which was never added", read.completion)
    elif add.type is Type.FAIL:
        message = f"a read shows {element}, the add of which definitely failed"
        found.add("failed-add", message, add.completion, read.completion)
    else:
        message = f"a read shows {element} before its add began"
        found.add("phantom", message, add.invoke, read.completion)


def _check_missing(found: Findings, adds: dict[int, Operation], reads: list[_Read]) -> None:
    """Check that a read has all elements that were known to be in the set before it began."""
    proofs = _proofs(adds, reads)
    order = sorted(proofs, key=lambda element: proofs[element].index)
    known_at = [proofs[element].index for element in order]
    last = reads[-1].shown if reads else frozenset()
    lost: set[int] = set()
    for read in reads:
        due = bisect_left(known_at, read.start)
        known = read.shown & proofs.keys()
        there = sum(proofs[element].index < read.start for element in known)
        if there == due:
            continue
        missing = [element for element in order[:due] if element not in read.shown]
        for element in missing:
            if element not in last and element not in lost:
                lost.add(element)
                message = f"{element} was there for certain, then a read misses it for good"
                found.add(
                    "lost-element", message, proofs[element], read.operation.invoke, read.completion
                )
        late = [element for element in missing if element in last]
        if late:
            named = ", ".join(map(str, late[:_NAMED_MAX]))
            message = f"a read misses {len(late)} elements that were there: {named}"
            found.add(
                "stale-read", message, proofs[late[0]], read.operation.invoke, read.completion
            )


def _proofs(adds: dict[int, Operation], reads: list[_Read]) -> dict[int, Event]:
    """Return for each possible element the first event after which it is certainly in the set."""
    possible = {element for element, add in adds.items() if add.type is not Type.FAIL}
    proofs = {e: completed(add) for e, add in adds.items() if add.type is Type.OK}
    for read in reads:
        for element in read.shown & possible:
            if element not in proofs or proofs[element].index > read.end:
                proofs[element] = read.completion
    return proofs


def _say_unknown(found: Findings, adds: dict[int, Operation], reads: list[_Read]) -> None:
    ends = [end_of(add, -1) for add in adds.values() if add.type is Type.OK]
    if not ends:
        found.unknown("no add was acknowledged")
    elif not any(read.start > max(ends) for read in reads):
        found.unknown("no read followed the last acknowledged add")
