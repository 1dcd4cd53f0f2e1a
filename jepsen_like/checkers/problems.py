"""Checks that the cluster's list of problems is true, in both directions.

The evidence is in notes `problems`, each with the codes and subjects of one list.

* not-listed: after `LISTED_S` of a lasting fault, no list names one of its victims.
* still-listed: the last list of the healed cluster has a problem of a server, agent or the mesh.
"""

from collections.abc import Sequence
from typing import Final

from jepsen_like.checkers.findings import Findings, value_of
from jepsen_like.checkers.progress import VICTIMS, lasting_faults
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import NEMESIS, Event

PROBLEMS: Final = "problems"
LISTED_S: Final = 30

Listed = list[tuple[str, str]]


def of_hosts(found: Listed) -> Listed:
    """Return the problems without those of the services and nodes that workloads make up.

    Calls and sidecars are real, so their problems stay.
    """
    return [
        (code, subject)
        for code, subject in found
        if code.startswith(("calls_failing", "sidecar_"))
        or not subject.startswith(("service ", "host jepsen-"))
    ]


def check_problems(events: Sequence[Event]) -> Verdict:
    """Check all lasting faults, and the end. UNKNOWN if the healed cluster gave no list.

    Raises:
        MalformedHistory: A note has an invalid value.
    """
    findings = Findings(PROBLEMS)
    for start, *during in lasting_faults(events):
        due_ns = start.time_ns + LISTED_S * 10**9
        late = [note for note in during if note.f == PROBLEMS and note.time_ns >= due_ns]
        named = {subject.split()[-1] for note in late for _, subject in value_of(note, Listed)}
        for victim in sorted(set(start.value[VICTIMS]) - named) if late else ():
            text = f"{LISTED_S} s after {start.f}, the list of problems lacks {victim}"
            findings.add("not-listed", text, start, late[0])
    notes = [each for each in events if each.process == NEMESIS and each.f in {PROBLEMS, "ready"}]
    if notes and notes[-1].f == "ready":
        findings.unknown("the healed cluster gave no list of problems")
    elif any(note.f == "ready" for note in notes):
        for code, subject in of_hosts(value_of(notes[-1], Listed)):
            findings.add("still-listed", f"{code} of {subject} outlasts all faults", notes[-1])
    return findings.verdict()
