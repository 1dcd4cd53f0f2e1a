"""Checks the servers' history of changes: an acknowledged write appears once, or lies in a gap.

Operations:

* `write`: creates a key that is unique in the run. OK has the index of the write.
* `timeline`: reads all records of these keys at one server; the result is a `Timeline`.

Rules: a timeline has each write that was acknowledged before it was read, at the index of the
write, unless that index lies in a gap of this timeline. No key has two records, and no record is
of a write that definitely failed or was never invoked. The verdict is UNKNOWN if a server never
returned its timeline, or if gaps hide all writes.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

import msgspec

from jepsen_like.checkers.findings import Findings, completed, key_of, outcomes, value_of
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event, Operation, Type, operations


class Timeline(msgspec.Struct, frozen=True):
    """The history of one server.

    Attributes:
        records: Key and index of each change.
        gaps: For each gap, the index before it and its last index.
    """

    records: list[tuple[str, int]]
    gaps: list[tuple[int, int]]


def check_timeline(events: Sequence[Event]) -> Verdict:
    """Check timelines; see the module for operations and rules.

    The figures `recorded` and `in_gaps` count acknowledged writes, summed over all timelines.

    Raises:
        MalformedHistory: A write has no key, or a result has another type.
    """
    found = Findings("timeline")
    everything = operations(events)
    writes = {key_of(op.invoke): op for op in everything if op.invoke.f == "write"}
    acknowledged = [completed(op) for op in writes.values() if op.type is Type.OK]
    attempts = [op for op in everything if op.invoke.f == "timeline"]
    reads = [op for op in attempts if op.type is Type.OK]
    found.figures = outcomes(writes.values())
    found.figures |= {"timelines": len(reads), "recorded": 0, "in_gaps": 0}
    for read in reads:
        timeline: Timeline = value_of(completed(read), Timeline)
        due = [write for write in acknowledged if write.index < read.invoke.index]
        _check_records(found, writes, timeline, completed(read))
        _check_writes(found, due, timeline, completed(read))
    if silent := {op.invoke.node for op in attempts} - {op.invoke.node for op in reads}:
        found.unknown(f"no timeline from {', '.join(sorted(map(str, silent)))}")
    if not found.figures["recorded"]:
        found.unknown("no timeline has an acknowledged write")
    return found.verdict()


def _check_records(
    found: Findings, writes: Mapping[str, Operation], timeline: Timeline, read: Event
) -> None:
    """Check that each record is the only record of a write that may have happened."""
    for key, count in Counter(key for key, _ in timeline.records).items():
        write = writes.get(key)
        if write is None:
            found.add("invented-record", f"{read.node} lists {key}, which was never written", read)
        elif write.type is Type.FAIL:
            message = f"{read.node} lists {key}, whose write definitely failed"
            found.add("invented-record", message, write.completion, read)
        elif count > 1:
            found.add("record-twice", f"{read.node} lists {key} {count} times", write.invoke, read)


def _check_writes(found: Findings, due: Sequence[Event], timeline: Timeline, read: Event) -> None:
    """Check that each acknowledged write has a record at its index, or lies in a gap."""
    indexes = dict(timeline.records)
    for write in due:
        key, index = key_of(write), write.raft_index or 0
        if indexes.get(key) == index:
            found.figures["recorded"] += 1
        elif key in indexes:
            message = f"{read.node} lists {key} at index {indexes[key]}, not at {index}"
            found.add("wrong-index", message, write, read)
        elif any(after < index <= last for after, last in timeline.gaps):
            found.figures["in_gaps"] += 1
        else:
            message = f"{read.node} has neither a record nor a gap for {key} at index {index}"
            found.add("lost-record", message, write, read)
