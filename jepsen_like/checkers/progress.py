"""Checks that the cluster makes progress while a fault lasts.

The evidence is in notes `probe` (`Probe`): every server and agent writes a key and an instance, and
has watches of both. The rules apply during each fault that names its `victims`:

* no-write: each other host acknowledges a write in every `WRITE_S`.
* watch-stalled: each watch shows an acknowledged write within `NOTICE_S`. At a victim it may fail
  instead, and a stale one may stay silent.
* empty-answer: no host says that the key or the instance does not exist.
* not-declared-dead: an agent among the victims is critical within `NOTICE_S`.

A period is not judged if a fault "busy" covers more than half of it (`jepsen_like.decide`).
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Final, Literal

import msgspec

from jepsen_like.checkers.findings import Fault, Faults, Findings, value_of
from jepsen_like.checkers.liveness import LIVENESS, Reading
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import NEMESIS, Event

PROGRESS: Final = "progress"
PROBE: Final = "probe"
VICTIMS: Final = "victims"
WRITE_S: Final = 25  #: with syncs of 2 s, an election and a write fit in
NOTICE_S: Final = 15  #: the usual lock delay
_NS: Final = 1_000_000_000

Topic = Literal["key", "instance"]
Mode = Literal["write", "default", "consistent", "stale"]
#: The watches of each host.
WATCHES: Final[tuple[tuple[Topic, Mode], ...]] = (
    ("key", "consistent"),
    ("key", "stale"),
    ("instance", "default"),
    ("instance", "stale"),
)


class Probe(msgspec.Struct, frozen=True):
    """Outcome of a write or of a blocking query.

    Attributes:
        index: Index of the write, or ModifyIndex of the row; 0: no such row; None: it failed.
    """

    host: str
    topic: Topic
    mode: Mode
    index: int | None


def check_progress(events: Sequence[Event]) -> Verdict:
    """Check all lasting faults. UNKNOWN if there is one, but no probe.

    Raises:
        MalformedHistory: A note has an invalid value.
    """
    findings, faults = Findings(PROGRESS), Faults(events).all
    notes = [event for event in events if event.process == NEMESIS]
    hosts = sorted({value_of(note, Probe).host for note in notes if note.f == PROBE})
    busy = [fault for fault in faults if fault.name == "busy"]
    for during in lasting_faults(notes):
        if not hosts:
            findings.unknown("no host was probed")
        period = _Period(during, busy, findings)
        period.check_deaths([note for note in notes if note.f == LIVENESS])
        for host in hosts:
            period.check_host(host)
    return findings.verdict()


def lasting_faults(events: Sequence[Event]) -> Iterator[list[Event]]:
    """Yield the notes of each lasting fault, from the end of its injection to its healing."""
    during: list[Event] = []
    for note in (event for event in events if event.process == NEMESIS):
        if during or (note.f.startswith("start-") and VICTIMS in (note.value or ())):
            during.append(note)
            if note.f == during[0].f.replace("start-", "stop-", 1):
                yield during
                during = []


class _Period:
    """The time of one lasting fault.

    Args:
        notes: The notes from the end of its injection to its healing.
        busy: Shortages of processors.
        findings: Gets the anomalies.
    """

    def __init__(self, notes: list[Event], busy: list[Fault], findings: Findings) -> None:
        self._start, self._end = notes[0], notes[-1]
        self._victims: list[str] = self._start.value[VICTIMS]
        self._probes: list[tuple[Event, Probe]] = [
            (note, value_of(note, Probe)) for note in notes if note.f == PROBE
        ]
        self._writes = [(note, p) for note, p in self._probes if p.mode == "write" and p.index]
        self._busy = busy
        self._findings = findings

    def check_host(self, host: str) -> None:
        """Check the writes and watches of a host."""
        if host not in self._victims:
            written = [note for note, probe in self._writes if probe.host == host]
            for last, following in pairwise([self._start, *written, self._end]):
                if following.time_ns - last.time_ns > WRITE_S * _NS:
                    self._late("no-write", f"{host} acknowledged no write", last, WRITE_S)
        for topic, mode in WATCHES:
            self._check_watch(host, topic, mode)

    def _check_watch(self, host: str, topic: Topic, mode: Mode) -> None:
        what, is_victim = f"the {mode} watch of the {topic} at {host}", host in self._victims
        seen = [(n, p.index) for n, p in self._probes if p == Probe(host, topic, mode, p.index)]
        if empty := next((note for note, index in seen if index == 0), None):
            self._findings.add("empty-answer", f"{what} said that it does not exist", empty)
        if is_victim and mode == "stale":
            return
        for written, write in self._writes:
            is_told = write.topic != topic or any(
                is_victim and note.time_ns > written.time_ns
                if index is None
                else index >= (write.index or 0)
                for note, index in seen
                if note.time_ns <= written.time_ns + NOTICE_S * _NS
            )
            if not is_told and self._late(
                "watch-stalled", f"{what} missed a write", written, NOTICE_S
            ):
                return

    def check_deaths(self, readings: Sequence[Event]) -> None:
        """Check the victims by the run's notes `liveness`."""
        due_ns = self._start.time_ns + NOTICE_S * _NS
        for note in [note for note in readings if note.time_ns <= due_ns][-1:]:
            for host, health in value_of(note, Reading).hosts.items():
                if health.alive and host in self._victims:
                    self._late("not-declared-dead", f"{host} stayed alive", self._start, NOTICE_S)

    def _late(self, kind: str, what: str, since: Event, limit_s: int) -> bool:
        """Add an anomaly; return False if the fault ended earlier, or the machine was busy."""
        start_ns, end_ns = since.time_ns, since.time_ns + limit_s * _NS
        busy_ns = sum(
            max(0, min(end_ns, each.end_ns or end_ns) - max(start_ns, each.start_ns))
            for each in self._busy
        )
        if end_ns > self._end.time_ns or 2 * busy_ns > end_ns - start_ns:
            return False
        fault = self._start.f.removeprefix("start-")
        message = f"during {fault}, {what} for {limit_s} s after {start_ns / _NS:.1f} s"
        self._findings.add(kind, message, self._start, since)
        return True
