"""Checks calls through the mesh: which instances executed them, how often, and the responses.

Operations. Callers and instances are named "what@host": "shop@a1", "api@a2".

* `call` (node: the caller): value `{"call": N, "to": service, "method": …, "answer": BYTES}`; N is
  unique; calls before the load have 0. "to" is "api", or "edition", which is "api" split by
  version. "hasty": true if the caller does not wait for the response. OK: `{"call", "by",
  "version", "bytes", "intact"}` from the response: number of the call, instance and its version,
  length of the body, and whether the body is that of the call it names; or `{"denied": true}`.
  FAIL: no response to a GET; a POST that was not sent.
* `intend`: value `{"caller": service, "allow": true|false}`; always the same caller.
* `split`: value `{version: weight}` of `edition`.
* `member` (key: the instance): value `{"there": true|false}`: it is registered or deregistered. At
  first all are registered.
* `executed` (node: the instance): OK: `[[N, PROBLEM], …]`, its journal.

Intentions and splits are written one after the other by check-and-set, so one of unknown outcome
can't take effect after the next acknowledged one. A change is *settled* at a host when `SETTLE_S`
have passed since its acknowledgement without a fault that could delay it.

Rules:

* executed-twice: a POST is executed at most once. (A client that repeats it uses a new number.)
* executed-though-refused: a POST that ended FAIL is not executed.
* not-executed: a response comes from an instance that executed the call.
* phantom, garbled: an instance executes only calls that were made, with complete bodies.
* wrong-answer: a response belongs to its call, and is complete and unchanged.
* let-in: after a denial is settled, no call of this caller is executed, whatever fails later.
* kept-out: a caller is not denied after its permission is settled.
* wrong-version: calls to `edition` go to versions that have a weight.
* called-though-gone: an instance is not called after its deregistration is settled.
* failed: a GET gets a response unless a fault affects callers, instances or the network between
  them. A fault of the registry is no excuse.
* many-failed: while a fault affects some of the instances, at most `FAILED_MAX` of the GETs fail.

UNKNOWN without an answered call, or if an instance's journal was not read after the last call.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Any, Final

import msgspec

from jepsen_like.checkers.findings import Findings, completed, outcomes, value_of
from jepsen_like.checkers.latest import NEVER
from jepsen_like.checkers.mesh_faults import FaultEffects, host_of
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event, Operation, Type, operations

SETTLE_S: Final = 5.0
RECOVERY_S: Final = 10.0
FAILED_MAX: Final = 0.1
#: Number of failures that is always accepted.
FAILED_FEW: Final = 5
EDITION: Final = "edition"
_GET: Final = "GET"
_CHANGES: Final = ("intend", "split", "member")


class _Asked(msgspec.Struct, frozen=True):
    """Value of the invocation of a call."""

    call: int
    to: str
    method: str
    answer: int = 0
    hasty: bool = False


class _Answer(msgspec.Struct, frozen=True):
    """Value of the completion of a call."""

    denied: bool = False
    call: int = 0
    by: str = ""
    version: str = ""
    bytes: int = 0
    intact: bool = False


class _Call(msgspec.Struct):
    """A call, with the instances that executed it."""

    operation: Operation
    asked: _Asked
    answer: _Answer | None
    executed: list[str] = []

    @property
    def caller(self) -> str:
        return self.operation.invoke.node or "?"

    @property
    def start_ns(self) -> int:
        return self.operation.invoke.time_ns

    @property
    def end_ns(self) -> int:
        return (self.operation.completion or self.operation.invoke).time_ns

    @property
    def end(self) -> int:
        """Index of its completion; `NEVER` without one."""
        return NEVER if self.operation.completion is None else self.operation.completion.index

    def end_at(self, instance: str) -> int:
        """Return the index of the last event before which an instance may have executed the call:
        its end if this instance responded, else `NEVER`, because an abandoned attempt may be
        executed at any time.
        """
        answered = self.answer is not None and self.answer.by == instance
        return self.end if answered else NEVER

    @property
    def events(self) -> tuple[Event, Event | None]:
        return self.operation.invoke, self.operation.completion

    def __str__(self) -> str:
        return f"{self.asked.method} {self.asked.call} of {self.caller} to {self.asked.to}"


class _Setting:
    """Values of a setting over time, with the delay until a host knows them.

    Args:
        changes: Operations that set it, in the order of their beginnings.
        effects: Knows the faults that delay changes.
        first: Value before the first change.
    """

    def __init__(self, changes: Sequence[Operation], effects: FaultEffects, first: Any) -> None:
        self._changes = [change for change in changes if change.type is not Type.FAIL]
        self._effects = effects
        self._first = first

    def at(self, call: _Call, host: str, end: int) -> list[Any]:
        """Return all values that a host may have used between the beginning of a call and
        an event.
        """
        found = []
        for change in reversed(self._changes):
            if change.invoke.index > end:
                continue
            found.append(change.invoke.value)
            if change.type is Type.OK and self._effects.has_reached(
                host, completed(change).time_ns, call.start_ns, SETTLE_S
            ):
                return found
        return [*found, self._first]


class _Run:
    """A history, grouped into calls, settings and journals."""

    def __init__(self, events: Sequence[Event]) -> None:
        everything = operations(events)
        self.effects = FaultEffects(events, RECOVERY_S)
        self.calls = {
            call.asked.call: call
            for op in everything
            if op.invoke.f == "call"
            for call in [_call(op)]
        }
        changes: dict[tuple[str, str | None], list[Operation]] = defaultdict(list)
        for op in everything:
            if op.invoke.f in _CHANGES:
                changes[op.invoke.f, op.invoke.key].append(op)
        self.intentions = _Setting(changes["intend", None], self.effects, {"allow": True})
        self.splits = _Setting(changes["split", None], self.effects, None)
        self.members = {
            key: _Setting(found, self.effects, {"there": True})
            for (_, key), found in changes.items()
            if key
        }
        #: Version of each instance, from its responses.
        self.versions = {
            call.answer.by: call.answer.version
            for call in self.calls.values()
            if call.answer is not None and call.answer.by
        }
        #: Last journal that was read of each instance.
        self.journals = {
            op.invoke.node or "?": op
            for op in everything
            if op.invoke.f == "executed" and op.type is Type.OK
        }

    def shown(self, instance: str, call: _Call) -> bool:
        """Return whether an instance's journal was read after a call."""
        journal = self.journals.get(instance)
        return journal is not None and journal.invoke.index > completed(call.operation).index

    def presence(self, instance: str, call: _Call, end: int) -> list[bool]:
        """Return the registration states of an instance that the caller may have known."""
        member = self.members.get(instance)
        if member is None:
            return [True]
        return [value["there"] for value in member.at(call, host_of(call.caller), end)]


def check_mesh(events: Sequence[Event]) -> Verdict:
    """Check calls through the mesh; see the module for operations and rules.

    Raises:
        MalformedHistory: A value has another type.
    """
    found, run = Findings("mesh"), _Run(events)
    calls = list(run.calls.values())
    found.figures = outcomes(call.operation for call in calls)
    for name, journal in run.journals.items():
        _read(found, run, name, journal)
    for call in calls:
        _check_effect(found, call)
        _check_answer(found, run, call)
        _check_settings(found, run, call)
    _check_failures(found, run)
    _say_unknown(found, run)
    return found.verdict()


def _call(operation: Operation) -> _Call:
    answer = None
    if operation.type is Type.OK:
        answer = value_of(completed(operation), _Answer)
    return _Call(operation, value_of(operation.invoke, _Asked), answer)


def _read(found: Findings, run: _Run, name: str, journal: Operation) -> None:
    """Process an instance's journal."""
    rows: list[tuple[int, str]] = value_of(completed(journal), list[tuple[int, str]])
    for number, problem in rows:
        call = run.calls.get(number)
        shown = call.events if call is not None else ()
        if problem:
            found.add("garbled", f"{name} got call {number}: {problem}", *shown)
        if call is not None:
            call.executed.append(name)
        elif number > 0:
            found.add(
                "phantom", f"{name} executed {number}, which was never called", journal.invoke
            )


def _check_effect(found: Findings, call: _Call) -> None:
    """Check that a POST was executed at most once, and not if it was refused."""
    times, where = len(call.executed), ", ".join(call.executed)
    if call.asked.method != _GET:
        if times > 1:
            found.add("executed-twice", f"{call} was executed {times} times: {where}", *call.events)
        if times and call.operation.type is Type.FAIL:
            message = f"{call} was refused, and executed by {where}"
            found.add("executed-though-refused", message, *call.events)


def _check_answer(found: Findings, run: _Run, call: _Call) -> None:
    """Check that a response belongs to its call, and that its instance has executed the call."""
    answer, asked = call.answer, call.asked
    if answer is None or answer.denied:
        return
    if (answer.call, answer.bytes, answer.intact) != (asked.call, asked.answer, True):
        message = (
            f"{call} asked for {asked.answer} bytes and got {answer.bytes} of call {answer.call}"
            f"{'' if answer.intact else ', which are not its own'}"
        )
        found.add("wrong-answer", message, *call.events)
    elif answer.by not in call.executed and run.shown(answer.by, call):
        found.add("not-executed", f"{call}: {answer.by} answered without it", *call.events)


def _check_settings(found: Findings, run: _Run, call: _Call) -> None:
    """Check that a call followed intentions, registrations and splits."""
    for name in set(call.executed):
        end = call.end_at(name)
        if all(_denies(value, call) for value in run.intentions.at(call, host_of(name), end)):
            found.add("let-in", f"{call} was executed by {name}, though denied", *call.events)
        if not any(run.presence(name, call, end)):
            found.add("called-though-gone", f"{call} was executed by {name}", *call.events)
    if call.answer is not None and call.answer.denied:
        _check_denied(found, run, call)
    elif call.answer is not None and call.asked.to == EDITION:
        _check_version(found, run, call, call.answer)


def _check_version(found: Findings, run: _Run, call: _Call, answer: _Answer) -> None:
    splits = run.splits.at(call, host_of(call.caller), call.end_at(answer.by))
    if not any(split is None or split.get(answer.version) for split in splits):
        message = f"{call} went to {answer.version}, which has no weight"
        found.add("wrong-version", message, *call.events)


def _check_denied(found: Findings, run: _Run, call: _Call) -> None:
    """Check a denial: it must have been possible at one instance at least, since any may have
    denied the call.
    """
    values = [v for name in run.journals for v in run.intentions.at(call, host_of(name), call.end)]
    if values and not any(_denies(value, call) for value in values):
        found.add("kept-out", f"{call} was denied, though allowed", *call.events)


def _denies(intention: dict[str, Any], call: _Call) -> bool:
    return not intention["allow"] and call.caller.startswith(f"{intention['caller']}@")


def _check_failures(found: Findings, run: _Run) -> None:
    """Check that GETs get a response while an instance can give one."""
    instances = set(run.journals)
    disturbed: list[_Call] = []
    calm = 0
    for call in _awaited(run):
        away = run.effects.unreachable(call.caller, instances, call.start_ns, call.end_ns)
        if not _served(run, call, instances - away):
            continue
        if away:
            disturbed.append(call)
            continue
        calm += 1
        if call.operation.type is not Type.OK:
            error = completed(call.operation).error if call.operation.completion else ""
            found.add("failed", f"{call} has no answer: {error}", *call.events)
    failures = [call for call in disturbed if call.operation.type is not Type.OK]
    found.figures |= {
        "calm_gets": calm,
        "disturbed_gets": len(disturbed),
        "disturbed_failed": len(failures),
    }
    if len(failures) > max(FAILED_FEW, FAILED_MAX * len(disturbed)):
        message = f"{len(failures)} of {len(disturbed)} GETs failed while some instance was well"
        found.add("many-failed", message, *(call.operation.invoke for call in failures[:8]))


def _served(run: _Run, call: _Call, well: set[str]) -> bool:
    """Return whether an unaffected instance was registered for a call, for every version that a
    split may have chosen.
    """
    here = {name for name in well if all(run.presence(name, call, call.end))}
    if call.asked.to != EDITION:
        return bool(here)
    splits = run.splits.at(call, host_of(call.caller), call.end)
    every = dict.fromkeys(run.versions.values(), 1)
    wanted = {version for split in splits for version, weight in (split or every).items() if weight}
    return wanted <= {run.versions.get(name) for name in here}


def _awaited(run: _Run) -> Iterator[_Call]:
    """Yield the GETs that must get a response if an instance can give one."""
    for call in run.calls.values():
        awaited = call.asked.method == _GET and not call.asked.hasty
        if awaited and not run.effects.hit(call.caller, call.start_ns, call.end_ns):
            yield call


def _say_unknown(found: Findings, run: _Run) -> None:
    if not any(call.answer is not None for call in run.calls.values()):
        found.unknown("no call was answered")
    last = max((call.operation.invoke.index for call in run.calls.values()), default=-1)
    if not run.journals or min(op.invoke.index for op in run.journals.values()) < last:
        found.unknown("no journals of instances after the last call")
