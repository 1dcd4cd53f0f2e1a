"""What a request causes by itself keeps no other request from the service."""

import pytest

from raftreg.mesh.events import BreakerChanged, Ejected
from raftreg.mesh.resilience.bulkhead import STREAMS_MAX
from raftreg.mesh.settings_reader import service_settings, with_upstream_config
from raftreg.mesh.steps import Done, Refusal, Send, Wait
from raftreg.mesh.types import Call, Failure, Instance, Outcome, Reason
from tests.mesh.decide_rig import BAD, GET, OK, RESET, Rig, refusal

BROKEN = Outcome(status=500)
SWITCH = Outcome(status=101)
TIMEOUT = Outcome(failure=Failure.TIMEOUT)
REFUSED = Outcome(failure=Failure.CONNECT)
UPGRADE = Call(method="GET", upgrade=True)
SIDECAR = [Instance(key="a", address="127.0.0.1", port=1, secure=True)]
WRITTEN = {"Breaker": {}, "InstanceBreaker": {}}


def rig_of(keys=("a",), **block):
    return Rig(service_settings({"Retry": {"RetriesMax": 0}, **block}), keys=keys)


def within(ms):
    return Call(method="GET", headers={"x-raftreg-deadline": str(ms)})


def unbegun(reason):
    return {"x-raftreg-unbegun": "1", "x-raftreg-reason": reason}


def sent(rig, outcome, call=GET, now_s=1.0, **report):
    """Make 50 calls with a result; return how many were sent."""
    count = 0
    for _ in range(50):
        machine = rig.begin(call, now_s)
        if isinstance(machine.step, Send):
            count += 1
            machine.finished(outcome, now_s, **report)
            machine.close(now_s)
    return count


@pytest.mark.parametrize("status", [501, 505, 508])
def test_refused_requests_count_nowhere(status):
    rig = rig_of(("a", "b"), **WRITTEN)
    assert sent(rig, Outcome(status=status)) == 50
    assert not rig.told(Ejected)


@pytest.mark.parametrize(
    ("block", "count"),
    [
        ({}, 50),
        ({"Breaker": {}}, 5),
        ({"InstanceBreaker": {}}, 5),
        ({"Fallback": {"Steps": [{"Answer": {}}]}}, 5),
    ],
)
def test_500_opens_only_a_written_breaker(block, count):
    assert sent(rig_of(**block), BROKEN) == count


@pytest.mark.parametrize("call", [GET, within(14_000), within(200)])
@pytest.mark.parametrize("outcome", [BAD, RESET, TIMEOUT, REFUSED, Outcome(status=502)])
def test_a_failing_service_gets_five_calls_whatever_their_deadline(outcome, call):
    rig = rig_of()
    assert sent(rig, outcome, call) == 5
    assert refusal(rig.begin(call)).reason is Reason.CIRCUIT_OPEN
    assert sent(rig, OK, call, now_s=3.0) == 50
    rig.at_rest()


@pytest.mark.parametrize("ms", [1, 50, 2000])
@pytest.mark.parametrize(
    "outcome", [TIMEOUT, BAD, Outcome(status=504), Outcome(failure=Failure.CONNECT, duration_s=2)]
)
def test_a_short_deadline_stops_only_calls_like_it(ms, outcome):
    rig = rig_of(**WRITTEN)
    assert sent(rig, outcome, within(ms)) == 5
    assert sent(rig, OK) == sent(rig, OK, within(2 * ms)) == 50
    assert not rig.told(BreakerChanged)


@pytest.mark.parametrize("report", [{"call": within(200)}, {"uploading": True}])
def test_any_call_finds_a_dead_service_for_all(report):
    rig = rig_of()
    assert (sent(rig, REFUSED, **report), sent(rig, OK)) == (5, 0)


def test_a_deadline_that_is_only_passed_on_is_short_too():
    rig = rig_of(Timeouts={"Request": "0s", "HeedCaller": False})
    assert (sent(rig, Outcome(status=504), within(1)), sent(rig, OK)) == (5, 50)


def test_uploads_hold_no_trial_and_still_close_the_breaker():
    rig = rig_of(**WRITTEN)
    sent(rig, BAD)
    uploads = []
    for _ in range(10):
        uploads.append(rig.begin(now_s=3.0))
        uploads[-1].uploads(3.0)
    for each in uploads:
        each.finished(OK, 4.0)
    assert [each.transition.after.value for each in rig.told(BreakerChanged)[-2:]] == ["closed"] * 2


def test_upgrades_have_a_limit_of_their_own():
    rig = rig_of(Bulkhead={"ConcurrentMax": 2})
    for _ in range(STREAMS_MAX):
        last = rig.begin(UPGRADE)
        last.finished(SWITCH, 1.0)
    assert refusal(rig.begin(UPGRADE)).detail == "too-many-streams"
    assert sent(rig, OK) == 50
    last.close(1.0)
    assert sent(rig, SWITCH, UPGRADE) == 50


def test_an_upgrade_wakes_a_waiting_call():
    rig, woken = rig_of(Bulkhead={"ConcurrentMax": 1}), []
    first = rig.begin(UPGRADE)
    second = rig.begin(wake=lambda: woken.append(1))
    first.finished(SWITCH, 1.0)
    assert woken
    assert isinstance(second.resume(1.0), Send)


@pytest.mark.parametrize(("call", "count"), [(UPGRADE, 50), (GET, 5)])
def test_the_limit_on_upgrades_of_the_called_sidecar_is_no_overload(call, count):
    rig = rig_of()
    rig.mesh.update("api", SIDECAR, 0.0)
    assert sent(rig, BAD, call, headers=unbegun("overload")) == count


@pytest.mark.parametrize(
    ("settings", "step"),
    [
        (service_settings(), Send),
        (service_settings({"Bulkhead": {"ConcurrentMax": 1024, "QueueMax": 0}}), Refusal),
        (with_upstream_config(service_settings(), {"Limits": {"MaxConnections": 1024}}), Wait),
    ],
)
def test_only_a_written_limit_counts_open_tcp_connections(settings, step):
    rig = Rig(settings)
    for _ in range(1024):
        rig.begin(Call()).finished(Outcome(), 1.0)
    assert isinstance(rig.begin(Call()).step, step)


@pytest.mark.parametrize(
    ("outcome", "report", "shrinks"),
    [
        (TIMEOUT, {}, True),
        (TIMEOUT, {"call": within(1)}, False),
        (TIMEOUT, {"uploading": True}, False),
        (Outcome(status=429), {"headers": unbegun("rate-limit")}, False),
    ],
)
def test_no_caller_shrinks_an_adaptive_limit(outcome, report, shrinks):
    rig = rig_of(Breaker={"Enabled": False}, Bulkhead={"Adaptive": {}})
    rig.mesh.update("api", SIDECAR, 0.0)
    for second in range(1, 6):
        sent(rig, outcome, now_s=second, **report)
    assert (next(rig.mesh.targets()).bulkhead.limit < 20) is shrinks


def test_an_aborted_upload_is_no_latency_of_its_instance():
    rig = rig_of(("a", "b"), Balance={"Policy": "peak_ewma"})
    sent(rig, OK)
    rig.begin().abandon(30.0, uploading=True)
    assert {rig.begin(now_s=30.0).step.instance.key for _ in range(20)} == {"a", "b"}


def test_a_spent_budget_still_lets_calls_leave_a_stopped_program():
    rig = rig_of(Retry={}, Budget={"Ratio": 0, "PerSecondMin": 0})
    rig.mesh.update("api", SIDECAR, 0.0)
    gone = Outcome(status=502)
    assert isinstance(rig.begin().finished(gone, 1.0), Done)
    assert isinstance(rig.begin().finished(gone, 1.0, headers=unbegun("upstream-failed")), Wait)
