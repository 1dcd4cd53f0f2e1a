"""Forecasts of the calls that a step needs, compared with the simulation of the judge."""

import statistics

import pytest

from bench.rollouts import Case, Version, simulate
from raftreg.core.config.entries.rollout import Rollout, RolloutLimits, RolloutState
from raftreg.mesh.rollout.forecast import forecast, traffic_to
from raftreg.mesh.rollout.progress import effective_limits
from raftreg.mesh.stats.traffic import CodeClass, Key, Sums, Traffic
from raftreg.mesh.stats.traffic_view import TrafficSettings, TrafficView

#: As in the simulation: 0.1 % errors, and latency with sigma 0.5.
TRAFFIC = {
    "PerSecond": 5.0,
    "ErrorShare": 0.001,
    "P50Ms": 12.0,
    "P99Ms": 38.4,
    "UnjudgedShare": 0.0,
}


@pytest.mark.parametrize("share", [1.0, 50.0])
@pytest.mark.parametrize("field", ["Alike", "Errors", "Latency"])
def test_forecasts_are_near_the_simulated_median(share, field):
    steps, limits = (share, 100.0), RolloutLimits(step_min_s=1.0)
    rollout = Rollout(number=1, state=RolloutState.JUDGING, new="v2", steps=steps, limits=limits)
    per_s = 240.0 if share < 10 else 40.0
    found = forecast(rollout, TRAFFIC | {"PerSecond": per_s})
    new = {
        "Alike": Version(instances=2),
        "Errors": Version(instances=2, errors=0.021),
        "Latency": Version(instances=2, longer=2 * effective_limits(rollout).latency),
    }[field]
    runs = simulate(Case(new=new, per_s=per_s, steps=steps, limits=limits), 20, seed=3)
    calls = statistics.median(run.calls for run in runs)
    expected = (found[field] - rollout.limits.warm_up_s) * per_s * share / 100
    assert 0.5 < expected / calls < 2.0


def test_without_traffic_nothing_is_forecast():
    rollout = Rollout(number=1, state=RolloutState.JUDGING, new="v2")
    found = forecast(rollout, traffic_to("api", {"Edges": [], "Rows": []}, sticky=False))
    assert found == {"Share": 1.0, "Alike": None, "Errors": None, "Latency": None}


def test_calls_past_the_mesh_and_by_envoy_with_sticky_are_not_judged():
    view = TrafficView(TrafficSettings())
    calls = Traffic()
    for source, route, count in (("web", "/", 60), ("envoy", "", 30), ("", "/", 10)):
        sums = Sums()
        sums.count = count
        sums.latency.observe(0.01, count)
        calls.merge([(Key(source, "API", route, CodeClass.SUCCESSFUL), sums)])
    view.add("agent", calls.report(1, 2.0), 0.0)
    traffic = {"Edges": view.edges(1.0), "Rows": view.recent(1.0)}
    found = [traffic_to("api", traffic, sticky=sticky) for sticky in (False, True)]
    assert [each["UnjudgedShare"] for each in found] == [0.1, 0.4]
    rollout = Rollout(number=1, state=RolloutState.JUDGING, new="v2", steps=(50.0, 100.0))
    longer = forecast(rollout, TRAFFIC | {"UnjudgedShare": 0.5})["Alike"]
    warm_up_s = rollout.limits.warm_up_s
    assert longer - warm_up_s == pytest.approx(
        2 * (forecast(rollout, TRAFFIC)["Alike"] - warm_up_s), abs=0.2
    )
