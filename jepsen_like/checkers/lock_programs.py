"""Checks that no more programs run under a lock than it admits.

Operation `run`: one `raftreg lock`; the key is the lock. OK: its program ran, and the value is a
`Run`. FAIL: the program did not start.

Rule (overlap): at no time do more than `limit` programs of a lock run.
"""

from collections.abc import Sequence

import msgspec

from jepsen_like.checkers.findings import Findings, completed, outcomes, value_of
from jepsen_like.checkers.verdict import Verdict
from jepsen_like.history import Event, Type, operations


class Run(msgspec.Struct, frozen=True):
    """The life of a program, as it reported it.

    Attributes:
        limit: Number of holders that its lock admits.
        first_s, last_s: Its first and last sign of life, by the machine's monotonic clock.
        lost: It was ended before its time.
    """

    limit: int
    first_s: float
    last_s: float
    lost: bool = False


def check_lock_programs(events: Sequence[Event]) -> Verdict:
    """Check the runs. UNKNOWN if no program ran, or if the life of one is unknown.

    Raises:
        MalformedHistory: An event has an invalid value.
    """
    findings, found = Findings("lock-programs"), operations(events)
    ends = [completed(each) for each in found if each.type is Type.OK]
    runs: list[tuple[Event, Run]] = [(event, value_of(event, Run)) for event in ends]
    running: list[tuple[Event, Run]] = []
    for event, run in sorted(runs, key=lambda pair: pair[1].first_s):
        running = [*(pair for pair in running if pair[1].last_s > run.first_s), (event, run)]
        holders = [pair for pair in running if pair[0].key == event.key]
        if len(holders) > run.limit:
            overlap_s = min(each.last_s for _, each in holders) - run.first_s
            message = (
                f"{len(holders)} programs ran under the lock {event.key} for {overlap_s:.1f} s"
            )
            findings.add("overlap", message, *(each for each, _ in holders))
    findings.figures |= outcomes(found) | {"lost": sum(run.lost for _, run in runs)}
    if not runs:
        findings.unknown("no program ran")
    if findings.figures["unknown"]:
        findings.unknown("a command or its program did not end")
    return findings.verdict()
