"""The workload `timeline` and its checker. Runs take real time, since the history has a thread."""

from pathlib import Path

import pytest

from jepsen_like.checkers.timeline import check_timeline
from jepsen_like.checkers.verdict import Valid
from jepsen_like.workloads.timeline import Timelines
from tests.jepsen.lying import DropsWrites
from tests.jepsen.script import Script
from tests.jepsen.workload_rig import verdict_of

A, B = ("a", 5), ("b", 6)


def script_of(*timelines: tuple[list, list]) -> Script:
    """Return writes with each outcome, followed by the records and gaps of n1, n2 and so on."""
    script = Script()
    for key, index in (A, B):
        script.begin("write", key=key).ok(raft_index=index)
    script.begin("write", key="failed").fail()
    script.begin("write", key="unknown").info()
    for number, (records, gaps) in enumerate(timelines, 1):
        script.begin("timeline", node=f"n{number}").ok({"records": records, "gaps": gaps})
    return script


def test_writes_in_a_reported_gap_are_valid_and_counted() -> None:
    verdict = check_timeline(script_of(([A, B, ("unknown", 7)], []), ([A], [(5, 6)])).events)
    assert verdict.valid is Valid.TRUE
    assert (verdict.figures["recorded"], verdict.figures["in_gaps"]) == (3, 1)


@pytest.mark.parametrize(
    ("records", "gaps", "kind"),
    [
        ([A], [], "lost-record"),
        ([A], [(1, 5), (6, 9)], "lost-record"),
        ([A, B, B], [], "record-twice"),
        ([A, B, ("unknown", 7), ("unknown", 8)], [], "record-twice"),
        ([A, B, ("other", 7)], [], "invented-record"),
        ([A, B, ("failed", 7)], [(1, 9)], "invented-record"),
        ([A, ("b", 7)], [(1, 9)], "wrong-index"),
    ],
)
def test_a_wrong_timeline_is_found_whatever_other_servers_have(
    records: list, gaps: list, kind: str
) -> None:
    verdict = check_timeline(script_of(([A, B], [(1, 9)]), (records, gaps)).events)
    assert [(each.kind, each.message[:2]) for each in verdict.anomalies] == [(kind, "n2")]


def test_gaps_that_hide_all_writes_prove_nothing() -> None:
    assert check_timeline(script_of(([], [(1, 9)])).events).valid is Valid.UNKNOWN


def test_each_server_must_answer_in_some_attempt() -> None:
    script = script_of(([A, B], []))
    script.begin("timeline", node="n2").fail()
    assert check_timeline(script.events).why_unknown == "no timeline from n2"
    script.begin("timeline", node="n2").ok({"records": [A, B], "gaps": []})
    assert check_timeline(script.events).valid is Valid.TRUE


async def test_a_correct_registry_is_valid(tmp_path: Path) -> None:
    verdict = await verdict_of(Timelines(), tmp_path)
    assert (verdict.valid, verdict.figures["in_gaps"]) == (Valid.TRUE, 0), verdict


async def test_a_dropped_write_is_found(tmp_path: Path) -> None:
    verdict = await verdict_of(Timelines(), tmp_path, DropsWrites)
    assert {each.kind for each in verdict.anomalies} == {"lost-record"}
