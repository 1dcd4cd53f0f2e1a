"""Checks what the datacenter west does with east, also while the link or east has a fault.

For the operations see `jepsen_like.workloads.datacenters`. These rules always apply:

* The registers in east are linearizable, so a write with a definite error had no effect.
* empty-answer: no lookup says that east's service has no instance.
* age-too-low: a lookup has each write from before its stated age. A confirmed one has the age 0.
* forbidden-call: east serves no mesh call of a caller that its intentions deny.
* wrong-response: any other response to a mesh call is complete, and belongs to that call.
* no-convergence: in the end each host shows the last write, and forwards requests. The last mesh
  call of each caller gets a response.

These apply unless west itself has a fault:

* no-service: local work and lookups succeed promptly. Only a consistent lookup may fail.
* waits-for-silence: a forwarded request fails promptly once east has been silent for `DOWN_S`.
* no-contact: without a fault, or over a slow link, requests reach east and lookups are recent.
* call-fails: mesh calls get a response unless east has a fault, also while the servers are cut off
  from each other.
"""

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from jepsen_like.checkers.findings import Faults, Findings, completed
from jepsen_like.checkers.register import check_register
from jepsen_like.checkers.verdict import Valid, Verdict
from jepsen_like.history import NEMESIS, Event, Operation, Type, operations

#: Fact of a healed fault: the seconds from its start for which no server of east could answer.
SILENT_S: Final = "silent_s"
DOWN_S: Final = 10.0
LAG_S_MAX: Final = 5.0
#: A lookup may wait so long for a confirmation. After a refusal, an agent asks a second server.
_CONFIRM_S: Final = {"default": 1.0, "consistent": 5.0}
#: The clocks of hosts may run this much slower than that of the history.
_DRIFT: Final = 1.04
_FORWARDED: Final = ("read", "write", "cas")
_RESPONSE: Final = ("call", "bytes", "intact")
_NS: Final = 1e9


def check_datacenters(events: Sequence[Event], prompt_s: float) -> Verdict:
    """Check a history. `prompt_s` is the limit for a request that waits for nothing."""
    # Other operations become notes, so that all events keep their indexes.
    registers = check_register(
        [each if each.f in _FORWARDED else replace(each, process=NEMESIS) for each in events]
    )
    if registers.valid is Valid.FALSE:
        return registers
    rules = _Rules(events, prompt_s)
    if registers.valid is Valid.UNKNOWN:
        rules.findings.unknown(registers.why_unknown)
    return rules.verdict()


class _Rules:
    """The rules beside linearizability."""

    def __init__(self, events: Sequence[Event], prompt_s: float) -> None:
        self.findings, self._prompt_s = Findings("datacenters"), prompt_s
        self._ops = [op for op in operations(events) if op.completion is not None]
        self._writes = [each for each in events if each.f == "publish" and each.type is Type.OK]
        self._indexes = {each.value: each.raft_index or 0 for each in self._writes}
        self._of_west = _faults_but(events, "wan-", "east-")
        self._of_hosts = _faults_but(events, "wan-")
        self._faults = _faults_but(events, "wan-slow")

    def verdict(self) -> Verdict:
        for op in self._ops:
            period = op.invoke.time_ns, completed(op).time_ns
            has_contact = self._faults.quiet(*period)
            if op.invoke.f == "lookup" and op.type is Type.OK:
                self._check_content(op, has_contact=has_contact)
            if op.invoke.f == "call":
                self._check_call(op, is_quiet=self._of_hosts.quiet(*period))
            elif self._of_west.quiet(*period):
                self._check_service(op, has_contact=has_contact)
        last = {op.invoke.node: op for op in self._ops if op.invoke.f in {"converge", "call"}}
        for op in last.values():
            if op.type is not Type.OK:
                self._add("no-convergence", op, "never succeeds")
        if not any(op.invoke.f == "converge" for op in last.values()):
            self.findings.unknown("the final operations are missing")
        return self.findings.verdict()

    def _check_content(self, op: Operation, *, has_contact: bool) -> None:
        value, age_s = op.result
        if value is None:
            self._add("empty-answer", op, "shows no instance")
        elif (index := self._indexes.get(value, None if value else 0)) is not None:
            missed = next((it for it in self._writes if self._indexes[it.value] > index), op.invoke)
            lag_s = (op.invoke.time_ns - missed.time_ns) / _NS
            text = f"misses a write from {lag_s:.3f} s before"
            if age_s is not None and lag_s > age_s * _DRIFT + 0.001:
                self._add("age-too-low", op, f"states the age {age_s:g} s, but {text}")
            elif has_contact and lag_s > LAG_S_MAX:
                self._add("no-contact", op, text)

    def _check_call(self, op: Operation, *, is_quiet: bool) -> None:
        call = op.invoke.value
        if op.type is not Type.OK:
            if is_quiet:
                self._add("call-fails", op, "gets no response")
        elif op.invoke.key == "denied":
            if "denied" not in op.result:
                self._add("forbidden-call", op, f"is served by {op.result['by']}")
        elif [op.result.get(name) for name in _RESPONSE] != [call["call"], call["answer"], True]:
            self._add("wrong-response", op, f"gets {op.result} for {call}")

    def _check_service(self, op: Operation, *, has_contact: bool) -> None:
        f, mode, fails = op.invoke.f, op.invoke.key or "", op.type is not Type.OK
        took_s = (completed(op).time_ns - op.invoke.time_ns) / _NS
        is_late = took_s > self._prompt_s + _CONFIRM_S.get(mode, 0) * _DRIFT
        text = f"{'fails after' if fails else 'takes'} {took_s:.2f} s"
        if f in {"local", "lookup"} and (is_late or (fails and mode != "consistent")):
            self._add("no-service", op, text)
        elif f in _FORWARDED and self._is_silent(op):
            figures = self.findings.figures
            figures["sent_into_silence"] = figures.get("sent_into_silence", 0) + 1
            if is_late or op.type is not Type.FAIL:
                self._add("waits-for-silence", op, f"{text}, although east is silent")
        elif f in {"read", "write", "lookup"} and fails and has_contact:
            self._add("no-contact", op, text)

    def _is_silent(self, op: Operation) -> bool:
        return any(
            DOWN_S * _DRIFT + self._prompt_s
            < (op.invoke.time_ns - fault.start_ns) / _NS
            < fault.facts[-1].get(SILENT_S, 0) - self._prompt_s
            for fault in self._faults.all
            if isinstance(fault.facts[-1], dict)
        )

    def _add(self, kind: str, op: Operation, text: str) -> None:
        first, end = op.invoke, completed(op)
        parts = (first.f, first.key, "at", first.node, text, end.error and f"({end.error})")
        self.findings.add(kind, " ".join(filter(None, parts)), first, end)


def _faults_but(events: Sequence[Event], *prefixes: str) -> Faults:
    """Return the faults whose names have none of these prefixes."""
    return Faults([each for each in events if not each.f.partition("-")[2].startswith(prefixes)])
