"""Calls by instance: each attempt counts, and memory is bounded."""

from raftreg.mesh.events import AttemptEnded
from raftreg.mesh.stats.instance_calls import ROWS_MAX, InstanceCalls, InstanceRow
from raftreg.mesh.stats.instance_view import InstanceCallsView
from raftreg.mesh.types import Outcome
from tests.mesh.report_stand import BAD, OK


def attempt(instance: str, outcome: Outcome | None = OK, target: str = "api") -> AttemptEnded:
    """Return the end of an attempt at an instance of "api"."""
    return AttemptEnded("api", target, instance, outcome)


def test_each_attempt_counts() -> None:
    """Except those whose callers left. All callers are added up."""
    calls = InstanceCalls(10)
    for outcome in (OK, BAD, None):
        calls.count(attempt("n1/a", outcome))
    calls.count(attempt("n2/a"))
    view = InstanceCallsView(5.0, 4)
    for _ in range(2):
        view.add(calls.rows(), 100.0)
    first, second = view.recent(100.0, 10)
    assert (first["Instance"], first["Count"], first["ErrorShare"]) == ("n1/a", 4, 0.5)
    assert (first["MeanMs"], second["MeanMs"]) == (255.0, 10.0)
    assert first["PerSecond"] == 0.8
    assert view.recent(100.0, 10, "other") == []
    assert len(view.recent(100.0, 1, "api")) == 1
    assert view.recent(200.0, 10) == []


def test_a_flood_of_names_is_bounded() -> None:
    """Calls beyond the limit are counted by target, and then together. None is lost."""
    calls = InstanceCalls(100)
    for number in range(1000):
        calls.count(attempt(f"n{number}/a", target="v1"))
    rows = {(row.target, row.instance): row.calls for row in calls.rows()}
    assert (len(rows), rows["v1", "*"]) == (101, 900)
    for number in range(1000):
        calls.count(attempt("n/a", target=f"t{number}"))
    assert len(calls.rows()) == 201 < ROWS_MAX
    assert sum(row.calls for row in calls.rows()) == 2000
    assert calls.rows()[-1] == InstanceRow(
        service="*", target="*", instance="*", calls=901, errors=0, busy_us=9_010_000
    )
