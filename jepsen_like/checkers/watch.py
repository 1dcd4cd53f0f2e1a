"""Checks watches: each watcher sees all changes, in order, and none twice.

Operations. `modify_index` is the registry's index of a write.

* `write`: key, value int, unique for its key; OK has `raft_index`, the key's ModifyIndex. Under a
  prefix each write creates a new key. For feeds it registers a service instance: the key is its id,
  and the value is in its metadata.
* `watch-prefix` (key: the prefix), `watch-key` (key: the key): one blocking query. The invocation's
  value is `{"watcher": name, "since": index, "wait_s": seconds}`. The watcher is a logical client:
  it stays when its process number changes, and it always watches the same key in the same way.
  `since` is the index of its last response, 0 at first. OK: the value is a list of `[key, value,
  modify_index]`, those with a modify_index above `since`, by modify_index; `[]` if the wait ended
  without a change. `raft_index` is the X-Consul-Index of the response, the next `since`. Any server
  may be asked. FAIL: no response; the watcher repeats with the same `since`.
* `watch-feed` (key null): one connection to the stream /v1/internal/view, from `since` on, of which
  some frames are read. The value is a list of `[key, value, modify_index]` of this workload's
  service rows, in the order of their arrival. `raft_index` is the index of the last complete frame
  (deltas or beat, not a reset, whose content follows), the next `since`. After a "reset" the whole
  content is sent in the order of its table; the value has its rows with a modify_index above
  `since`, sorted by it.

At the end each watcher continues (`final`) until it has reached the index of the last write, or a
response has no new rows.

Rules, for each watcher, over its OK responses in order:

* index-backwards: the index of a response is never below `since`.
* watch-order: modify_index rises strictly over all responses.
* watch-twice: no write is returned twice.
* watch-phantom: each returned row was written, with the index of the acknowledgement, if any, and
  its write did not definitely fail.
* watch-lost: a response of index `i` has every acknowledged write to the watched keys with `since`
  < modify_index <= `i`. For a single key, a later write is enough, since overwritten values may be
  omitted.
* watch-late: no response comes more than `LATE_S` after the acknowledgement of a write that ends
  the wait, while no fault was active and `wait_s` was longer. (Only this rule detects a lost
  wake-up.)
* watch-behind: with its final responses, each watcher has reached the last acknowledged write.
"""

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Sequence
from typing import Final

import msgspec

from jepsen_like.checkers.findings import (
    Faults,
    Findings,
    completed,
    key_of,
    malformed,
    outcomes,
    value_of,
)
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event, MalformedHistory, Operation, Type, operations

LATE_S: Final = 5.0
_NS: Final = 1_000_000_000
_KINDS: Final = ("watch-prefix", "watch-key", "watch-feed")

#: A row in the result of a watch: key, value, modify_index.
_Row = tuple[str, int, int]


class _Question(msgspec.Struct, frozen=True):
    """Value of the invocation of a watch."""

    watcher: str
    since: int
    wait_s: float = 0.0


class _Answer(msgspec.Struct, frozen=True):
    """A successful watch."""

    operation: Operation
    question: _Question
    rows: tuple[_Row, ...]
    index: int

    @property
    def event(self) -> Event:
        return completed(self.operation)


class _Target:
    """A watched key, prefix or feed, with the writes to it whose index is known.

    Args:
        kind: The `f` of the watch.
        key: The key or prefix; None for a feed.
    """

    def __init__(self, kind: str, key: str | None) -> None:
        self.kind = kind
        self.key = key
        self.indexes: list[int] = []
        self.writes: list[Operation] = []
        #: For each position, the earliest completion of an acknowledged write from there on.
        self._soonest: list[Event | None] = []

    def covers(self, key: str) -> bool:
        """Return whether writes to a key belong to it."""
        if self.kind == "watch-key":
            return key == self.key
        return self.key is None or key.startswith(self.key)

    def take(self, known: Sequence[tuple[int, Operation]]) -> None:
        """Store its writes, given all writes with a known index, by index."""
        mine = [(index, op) for index, op in known if self.covers(key_of(op.invoke))]
        self.indexes = [index for index, _ in mine]
        self.writes = [op for _, op in mine]
        soonest: Event | None = None
        for write in reversed(self.writes):
            if write.type is Type.OK:
                end = completed(write)
                soonest = end if soonest is None or end.index < soonest.index else soonest
            self._soonest.append(soonest)
        self._soonest.reverse()

    def between(self, since: int, index: int) -> tuple[int, int]:
        """Return the range of positions of the writes with `since` < index <= `index`."""
        return bisect_right(self.indexes, since), bisect_right(self.indexes, index)

    def soonest_after(self, since: int) -> Event | None:
        """Return the first acknowledgement of a write above an index; None without one."""
        at = bisect_right(self.indexes, since)
        return self._soonest[at] if at < len(self._soonest) else None

    def last_acknowledged(self) -> tuple[int, Event] | None:
        """Return index and completion of the newest acknowledged write; None without one."""
        for index, write in zip(reversed(self.indexes), reversed(self.writes), strict=True):
            if write.type is Type.OK:
                return index, completed(write)
        return None


class _Writes:
    """All writes, by key and value.

    Raises:
        MalformedHistory: A value is written to its key twice.
    """

    def __init__(self, everything: Sequence[Operation]) -> None:
        self.by_value: dict[tuple[str, int], Operation] = {}
        #: Known index of each write, with the event that showed it (completion or first watch).
        self.index_of: dict[tuple[str, int], tuple[int, Event]] = {}
        for operation in everything:
            if operation.invoke.f == "write":
                self._add(operation)

    def _add(self, operation: Operation) -> None:
        """Add a write. Values are unique for each key; a repeated one is malformed."""
        written = (key_of(operation.invoke), int(value_of(operation.invoke, int)))
        if written in self.by_value:
            raise MalformedHistory(
                f"event {operation.invoke.index}: {written[1]} is written to {written[0]} again"
            )
        self.by_value[written] = operation
        index = operation.raft_index
        if operation.type is Type.OK and index is not None:
            self.index_of[written] = (index, completed(operation))

    def known(self) -> list[tuple[int, Operation]]:
        """Return the writes whose index is known, by index."""
        known = [(index, self.by_value[w]) for w, (index, _) in self.index_of.items()]
        known.sort(key=lambda pair: (pair[0], pair[1].invoke.index))
        return known


def check_watch(events: Sequence[Event]) -> Verdict:
    """Check watches; see the module for operations and rules.

    Raises:
        MalformedHistory: A value has another type.
    """
    found = Findings("watch")
    everything = operations(events)
    writes = _Writes(everything)
    found.figures = outcomes(writes.by_value.values())
    answers = _answers(everything)
    for watched in answers.values():
        for answer in watched:
            _check_rows(found, answer, writes)
    targets = _targets(everything, writes)
    for watched in answers.values():
        _check_order(found, watched)
        for answer in watched:
            _check_complete(found, answer, targets[_target_of(answer.operation)])
    _check_late(found, everything, targets, Faults(events))
    _check_end(found, answers, targets)
    found.figures["answers"] = sum(map(len, answers.values()))
    if not writes.known():
        found.unknown("no write was acknowledged with its index")
    if not any(answer.rows for watched in answers.values() for answer in watched):
        found.unknown("no watch showed anything")
    return found.verdict()


def _target_of(operation: Operation) -> tuple[str, str | None]:
    return operation.invoke.f, operation.invoke.key


def _answers(everything: Sequence[Operation]) -> dict[str, list[_Answer]]:
    """Return the successful watches of each watcher, in order."""
    answers: dict[str, list[_Answer]] = defaultdict(list)
    for operation in everything:
        if operation.invoke.f not in _KINDS or operation.type is not Type.OK:
            continue
        event = completed(operation)
        if event.raft_index is None:
            raise malformed(event, "an answer without index")
        question: _Question = value_of(operation.invoke, _Question)
        rows: tuple[_Row, ...] = value_of(event, tuple[_Row, ...])
        answers[question.watcher].append(_Answer(operation, question, rows, event.raft_index))
    return answers


def _targets(
    everything: Sequence[Operation], writes: _Writes
) -> dict[tuple[str, str | None], _Target]:
    """Return the watched keys and prefixes, with the writes that belong to each."""
    targets: dict[tuple[str, str | None], _Target] = {}
    known = writes.known()
    for operation in everything:
        place = _target_of(operation)
        if operation.invoke.f in _KINDS and place not in targets:
            targets[place] = _Target(*place)
            targets[place].take(known)
    return targets


def _check_rows(found: Findings, answer: _Answer, writes: _Writes) -> None:
    """Check that each returned row was written, with the known index."""
    for key, value, index in answer.rows:
        write = writes.by_value.get((key, value))
        if write is None or write.type is Type.FAIL:
            how = "which was never written" if write is None else "the write of which failed"
            message = f"watcher {answer.question.watcher} saw {key} = {value}, {how}"
            failed = None if write is None else write.completion
            found.add("watch-phantom", message, failed, answer.event)
            continue
        known, told_by = writes.index_of.setdefault((key, value), (index, answer.event))
        if known != index:
            message = (
                f"watcher {answer.question.watcher} saw {key} = {value} under index {index}, "
                f"not {known}"
            )
            found.add("watch-phantom", message, told_by, answer.event)


def _check_order(found: Findings, watched: Sequence[_Answer]) -> None:
    """Check that indexes rise over all responses of a watcher, and that no write is
    returned twice.
    """
    highest, highest_in = -1, None
    shown: dict[tuple[str, int], Event] = {}
    for answer in watched:
        who = answer.question.watcher
        if answer.index < answer.question.since:
            message = f"watcher {who} asked from {answer.question.since}, got {answer.index}"
            found.add("index-backwards", message, answer.operation.invoke, answer.event)
        for key, value, index in answer.rows:
            before = shown.get((key, value))
            shown[key, value] = answer.event
            if before is not None:
                message = f"watcher {who} saw {key} = {value} twice"
                found.add("watch-twice", message, before, answer.event)
            elif index <= highest:
                message = f"watcher {who} saw {key} = {value} (index {index}) after {highest}"
                found.add("watch-order", message, highest_in, answer.event)
            if index > highest:
                highest, highest_in = index, answer.event


def _check_complete(found: Findings, answer: _Answer, target: _Target) -> None:
    """Check that a response has all writes between the last index and its own."""
    low, high = target.between(answer.question.since, answer.index)
    if low == high:
        return
    who, event = answer.question.watcher, answer.event
    if target.kind == "watch-key":
        newest = max((index for _, _, index in answer.rows), default=0)
        if newest < target.indexes[high - 1]:
            write = target.writes[high - 1]
            message = (
                f"watcher {who} got index {answer.index} of {target.key} without the write of "
                f"{write.invoke.value} at {target.indexes[high - 1]}"
            )
            found.add("watch-lost", message, write.completion or write.invoke, event)
        return
    shown = {(key, value) for key, value, _ in answer.rows}
    for at in range(low, high):
        write = target.writes[at]
        if (write.invoke.key, write.invoke.value) not in shown:
            message = (
                f"watcher {who} got from {answer.question.since} to {answer.index} without "
                f"{write.invoke.key} = {write.invoke.value} at {target.indexes[at]}"
            )
            found.add("watch-lost", message, write.completion or write.invoke, event)


def _check_late(
    found: Findings,
    everything: Sequence[Operation],
    targets: dict[tuple[str, str | None], _Target],
    faults: Faults,
) -> None:
    """Check that without faults a watch ends soon after a write that it covers."""
    for operation in everything:
        if operation.invoke.f not in _KINDS[:2] or operation.completion is None:
            continue
        question: _Question = value_of(operation.invoke, _Question)
        written = targets[_target_of(operation)].soonest_after(question.since)
        if written is None or question.wait_s <= LATE_S:
            continue
        from_ns = max(written.time_ns, operation.invoke.time_ns)
        late_s = (operation.completion.time_ns - from_ns) / _NS
        if late_s > LATE_S and faults.quiet(from_ns, operation.completion.time_ns):
            message = f"watcher {question.watcher} heard of a write {late_s:.1f} s after it"
            found.add("watch-late", message, written, operation.invoke, operation.completion)


def _check_end(
    found: Findings,
    answers: dict[str, list[_Answer]],
    targets: dict[tuple[str, str | None], _Target],
) -> None:
    """Check that at the end each watcher has reached the last acknowledged write."""
    for who, watched in sorted(answers.items()):
        last = watched[-1]
        newest = targets[_target_of(last.operation)].last_acknowledged()
        if newest is None or last.index >= newest[0]:
            continue
        index, written = newest
        if last.operation.invoke.index < written.index:
            found.unknown(f"watcher {who} did not watch after the last write")
            continue
        message = f"watcher {who} ended at index {last.index}, the last write is at {index}"
        found.add("watch-behind", message, written, last.operation.invoke, last.event)
