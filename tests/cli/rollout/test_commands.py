"""`raftreg rollout` against a running registry, and its texts."""

import json

import pytest

from raftreg_cli.rollout.text import forecast_lines, headline, started, status_lines

V2 = 'v2=Service.Meta.version == "v2"'


def shown(**changed):
    """Return a rollout as the API shows it."""
    given = {
        "Service": "api",
        "New": "v2",
        "State": "judging",
        "Reason": "",
        "Share": 5.0,
        "Step": 2,
        "Steps": [1.0, 5.0, 25.0, 50.0, 100.0],
        "StepSeconds": 40,
        "Revision": 812,
        "Comparison": None,
    }
    return given | changed


def calls(count, errors):
    return {"Calls": count, "ErrorShare": errors, "ClientErrorShare": 0, "P50Ms": 12, "P90Ms": 80}


@pytest.mark.parametrize(
    ("changed", "text"),
    [
        ({}, "api: v2 has 5 % of the calls (step 2 of 5)"),
        ({"State": "paused", "Reason": "too few calls"}, "api: paused at 5 %: too few calls"),
        (
            {"State": "undone", "Share": 0.0, "Reason": "v2 is worse: 3.1 % errors, others 0.1 %"},
            "api: undone at 5 %: v2 is worse: 3.1 % errors, others 0.1 %",
        ),
        ({"State": "done", "Share": 100.0}, "api: done: v2 has 100 % of the calls"),
        ({"New": "a\x1b[31m"}, "api: a�[31m has 5 % of the calls (step 2 of 5)"),
    ],
)
def test_headlines(changed, text):
    assert headline(shown(**changed)) == text


def test_status_shows_both_versions_and_the_calls_that_are_needed():
    comparison = {
        "Verdict": "unclear",
        "CallsNeeded": 170,
        "UnjudgedShare": 0.0,
        "Waiting": False,
        "Old": calls(6840, 0.0011),
        "New": calls(360, 0.0028),
    }
    assert status_lines(shown(Comparison=comparison)) == [
        "api: v2 has 5 % of the calls (step 2 of 5), for 40 s",
        "            calls   errors      4xx       p50       p90",
        "others      6,840    0.1 %      0 %     12 ms     80 ms",
        "v2            360    0.3 %      0 %     12 ms     80 ms",
        "verdict: unclear; about 170 more calls to v2 are needed",
    ]


def test_forecasts_say_when_there_is_too_little_traffic():
    step = {"Share": 1.0, "Alike": 180.0, "Errors": 240.0, "Latency": 300.0}
    forecast = {"Traffic": {"PerSecond": 240.0, "UnjudgedShare": 0.0}, "Steps": [step]}
    assert "At 240 calls a second this step takes about 180 s." in started(shown(), forecast)
    assert forecast_lines("api", "v2", forecast)[1].startswith("v2 at 1 %: alike after 180 s")
    forecast["Traffic"]["PerSecond"] = 20.0
    assert "a larger first step is quicker" in started(shown(), forecast)
    nothing = {
        "Traffic": {"PerSecond": 0.0, "UnjudgedShare": 0.0},
        "Steps": [step | {"Alike": None}],
    }
    assert "There are no calls" in started(shown(), nothing)
    assert "gets no calls" in forecast_lines("api", "v2", nothing)[0]


def test_a_restore_names_the_rollouts_that_go_on(raftreg_here, tmp_path):
    entry = {"Kind": "service-defaults", "Name": "revived", "Protocol": "http"}
    raftreg_here("config", "write", "-", stdin=json.dumps(entry).encode())
    raftreg_here("rollout", "start", "revived", "v2", "--subset", V2)
    raftreg_here("snapshot", "save", str(tmp_path / "during"))
    assert raftreg_here("rollout", "undo", "revived").code == 0
    raftreg_here("snapshot", "save", str(tmp_path / "after"))
    for name, goes_on in (("during", True), ("after", False)):
        ran = raftreg_here("snapshot", "restore", str(tmp_path / name))
        assert (ran.code, "raftreg rollout undo revived" in ran.out) == (0, goes_on)


def test_a_rollout_by_hand(raftreg_here):
    """Each command shows the state after it; `status` waits and ends with its code."""
    entry = {"Kind": "service-defaults", "Name": "rolled", "Protocol": "http"}
    assert raftreg_here("config", "write", "-", stdin=json.dumps(entry).encode()).code == 0
    start = ("rollout", "start", "rolled", "v2", "--subset", V2, "--steps", "10/50")
    assert "gets no calls" in raftreg_here(*start, "--dry-run").out
    ran = raftreg_here(*start, "--errors", "2%", "--step-min", "30s")
    assert ran.out.startswith("rolled: 10 % of the calls go to v2 (revision ")
    assert 'waiting for healthy instances of "v2" (Service.Meta.version == "v2")' in ran.err
    ran = raftreg_here("rollout", "status", "rolled", "--watch=false", "--json")
    assert not ran.err
    found = ran.json()
    assert found["Steps"] == [10, 50, 100]
    assert (found["Limits"]["Errors"], found["Limits"]["StepMin"]) == (0.02, "30s")
    assert raftreg_here("rollout", "status", "rolled", "--wait", "100ms").code == 7
    assert "rolled: paused at 10 %" in raftreg_here("rollout", "pause", "rolled").out
    assert raftreg_here("rollout", "status", "rolled").code == 6
    assert raftreg_here("rollout", "pause", "rolled").code == 5
    assert "has 50 %" in raftreg_here("rollout", "promote", "rolled").out
    assert "done" in raftreg_here("rollout", "promote", "rolled", "--full").out
    assert raftreg_here("rollout", "status", "rolled").code == 0
    ran, remaining = raftreg_here("rollout", "abort", "rolled"), "v2 still gets the calls that no"
    assert "undone at 100 %" in ran.out
    assert remaining in ran.out
    assert remaining in raftreg_here("rollout", "status", "rolled", "--watch=false").out
    ran = raftreg_here("rollout", "status", "rolled")
    assert ran.code == 5
    assert remaining in ran.err
    history = json.loads(raftreg_here("rollout", "history", "rolled", "--json").out)
    states = [row["State"] for row in history]
    assert states == ["undone", "done", "judging", "paused", "judging"]
    revision = str(history[2]["Revision"])
    ran = raftreg_here("rollout", "undo", "rolled", "--to-revision", revision)
    assert f"revision {revision} was restored" in ran.out
    assert remaining not in ran.out
    assert raftreg_here("rollout", "status", "unknown").code == 4
    assert [raftreg_here("rollout", "delete", "rolled").code for _ in range(2)] == [0, 4]


@pytest.mark.parametrize(
    "arguments",
    [
        ("--subset", "v3=x"),
        ("--subset", "v2"),
        ("--steps", "a/b"),
        ("--errors", "few"),
    ],
)
def test_wrong_arguments_are_usage_errors(raftreg, arguments):
    assert raftreg("rollout", "start", "api", "v2", *arguments).code == 2


def test_what_is_not_compared_is_told():
    step = {"Share": 1.0, "Alike": 180.0, "Errors": 240.0, "Latency": 300.0}
    traffic = {"PerSecond": 240.0, "UnjudgedShare": 0.4}
    forecast = {"Traffic": traffic, "Steps": [step], "Sticky": True}
    comparison = {"Verdict": "alike", "CallsNeeded": 0, "Waiting": False, "UnjudgedShare": 0.4}
    comparison |= {"Old": calls(1, 0), "New": calls(1, 0)}
    line = "40 % of the calls are not compared: they come past the mesh, or by Envoy."
    assert line in started(shown(), forecast)
    assert line in forecast_lines("api", "v2", forecast)
    assert line in status_lines(shown(Comparison=comparison))
    assert "Each value of Sticky counts once" in started(shown(), forecast)
