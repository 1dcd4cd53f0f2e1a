"""The checker of the list of problems."""

import pytest

from jepsen_like.checkers.problems import check_problems
from jepsen_like.checkers.verdict import Valid
from tests.jepsen.script import Script

SILENT = [["host_silent", "host a1"]]


def history(during, after, at_s=32):
    script = Script()
    script.nemesis("start-cut-agent", {"victims": ["a1"]})
    script.at(at_s)
    script.nemesis("problems", during)
    script.nemesis("stop-cut-agent")
    script.nemesis("ready", {})
    if after is not None:
        script.nemesis("problems", after)
    return script.events


@pytest.mark.parametrize(
    ("events", "kinds"),
    [
        (history(SILENT, []), []),
        (history([], [], at_s=20), []),
        (history([["host_silent", "host a2"]], []), ["not-listed"]),
        (history(SILENT, SILENT), ["still-listed"]),
    ],
)
def test_a_victim_is_listed_exactly_while_its_fault_lasts(events, kinds):
    assert [each.kind for each in check_problems(events).anomalies] == kinds


def test_no_list_at_the_end_proves_nothing():
    assert check_problems(history(SILENT, None)).valid is Valid.UNKNOWN
