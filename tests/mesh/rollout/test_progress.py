"""The steps of a rollout, as reports, instances and time decide them."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from raftreg.core.config.entries.chaos import ObjectiveSettings
from raftreg.core.config.entries.rollout import Rollout, RolloutLimits, RolloutState
from raftreg.errors import InvalidRequest
from raftreg.mesh.rollout.legs import Leg
from raftreg.mesh.rollout.machine import Event, after
from raftreg.mesh.rollout.progress import WATCH_S, Progress, effective_limits
from raftreg.mesh.rollout.record import StepRecord, decode_record
from raftreg.mesh.rollout.verdict import compare
from raftreg.mesh.rollout.watch import MISSED_S
from raftreg.mesh.stats.call_statistics import CallStatistics
from raftreg.server.rollout.json import new_rollout
from tests.mesh.rollout.leg_rows import new, old, spread

FIRST = frozenset({"n1/api-v2"})


class Leader:
    """A leader that gets a report of one agent every two seconds."""

    def __init__(self, **given):
        self.rollout = Rollout(number=1, state=RolloutState.JUDGING, new="v2", **given)
        self.now_s = 100.0
        self.progress = Progress(self.rollout, None, self.now_s)

    def report(self, *rows, reports=1):
        """Take reports until there is a decision; return its event."""
        for _ in range(reports):
            self.now_s += 2
            self.progress.add("host", rows, self.now_s)
            decision = self.progress.decide(self.now_s)
            if decision is not None:
                self.rollout = after(self.rollout, decision.event, decision.reason, 0)
                self.progress.follow(self.rollout, self.now_s)
                return decision.event
        return None

    def see(self, instances=FIRST, healthy=True):
        """See instances of the new version."""
        self.progress.see_instances(instances, instances if healthy else frozenset(), self.now_s)

    def command(self, event):
        """Follow a person's command."""
        self.rollout = after(self.rollout, event, "", 0)
        self.progress.follow(self.rollout, self.now_s)


@pytest.fixture
def leader():
    leader = Leader()
    leader.see()
    return leader


def test_a_good_version_gets_all_calls(leader):
    events = [leader.report(old(80), new(20), reports=100) for _ in range(4)]
    assert events == [Event.ALIKE] * 4
    assert leader.rollout.state is RolloutState.WATCHING
    began_s = leader.now_s
    assert leader.report(new(100), reports=400) is Event.WATCHED
    assert leader.now_s - began_s == WATCH_S


def test_a_step_lasts_at_least_its_time(leader):
    began_s = leader.now_s
    assert leader.report(old(8000), new(2000), reports=100) is Event.ALIKE
    assert leader.now_s - began_s == leader.rollout.limits.step_min_s


def test_a_worse_version_is_undone_also_while_paused(leader):
    leader.command(Event.PAUSE)
    assert leader.report(old(80), new(20, bad=2), reports=50) is Event.WORSE
    assert leader.rollout.reason == "v2 is worse: 10 % errors, others 0 % (limit: 1 % more)"


@pytest.mark.parametrize(
    ("instances", "duration_s", "event", "reason"),
    [
        (4, 0.011, Event.ALIKE, "v2 is alike at 50 %"),
        (4, 0.0135, Event.WORSE, "v2 is worse: over 20 % slower (p90 19 ms, others 14 ms)"),
        (1, 0.0135, Event.UNCLEAR, "with 1 new and 1 other instances the hosts may be the cause"),
        (1, 0.02, Event.WORSE, "v2 is worse: over 20 % slower (p90 29 ms, others 14 ms)"),
    ],
)
def test_few_instances_must_be_slower_to_be_undone(instances, duration_s, event, reason):
    leader = Leader(steps=(50.0, 100.0))
    names = frozenset(map(str, range(instances)))
    leader.progress.see_instances(names, names, leader.now_s, instances)
    rows = spread(Leg.OLD, 0.01), spread(Leg.NEW, duration_s)
    assert leader.report(*rows, reports=100) is event
    assert reason in leader.rollout.reason


def test_errors_in_the_warm_up_do_not_count(leader):
    assert leader.report(old(80), new(20, bad=20), reports=4) is None
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE


@pytest.mark.parametrize("is_replaced", [False, True])
def test_calls_from_before_the_instances_do_not_count_without_a_warm_up(is_replaced):
    """Such calls found no instance, and their reports are still on the way."""
    leader = Leader(limits=RolloutLimits(warm_up_s=0.0))
    leader.see(frozenset({"gone"} if is_replaced else ()))
    leader.progress.report_age_s = CallStatistics(0.0).legs_age_s(0.0)
    leader.see()
    assert leader.report(old(80), new(20, bad=20), reports=2) is None
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE


COLD = old(80), new(20, duration_s=1.0)


def test_a_cold_start_undoes_nothing_also_under_a_new_leader(leader):
    assert leader.report(*COLD, reports=8) is None
    record = decode_record(leader.progress.record.encode())
    leader.progress = Progress(leader.rollout, record, leader.now_s)
    leader.see()
    assert leader.report(*COLD, reports=20) is None
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE


def test_a_version_that_stays_slow_is_undone_after_its_first_minute(leader):
    assert leader.report(*COLD, reports=30) is None
    assert leader.report(*COLD, reports=10) is Event.WORSE


def test_errors_count_during_a_cold_start(leader):
    assert leader.report(old(80), new(20, bad=10, duration_s=1.0), reports=12) is Event.WORSE
    assert "errors" in leader.rollout.reason


@pytest.mark.parametrize("steps", [(25.0, 50.0, 100.0), (50.0, 100.0)])
def test_the_first_minute_of_a_later_instance_begins_when_it_is_healthy(steps):
    leader, both = Leader(steps=steps), FIRST | {"n2/api-v2"}
    leader.progress.objective = ObjectiveSettings(p99_s=0.1)
    leader.progress.see_instances(both, FIRST, leader.now_s)
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE
    leader.see(both)
    assert leader.report(*COLD, reports=29) is None
    leader.progress.see_instances(both, FIRST, leader.now_s)
    leader.see(both)  # a flapping check gives it no second minute
    assert leader.report(*COLD, reports=20) in (Event.WORSE, Event.MISSED)


def test_a_given_warm_up_replaces_the_first_minute():
    given = new_rollout({"New": "v2", "Limits": {"WarmUp": "10s"}})
    leader = Leader(cold_start_s=given.cold_start_s)
    leader.see()
    assert leader.report(*COLD, reports=15) is Event.WORSE
    assert new_rollout({"New": "v2"}).cold_start_s == 60


def test_without_instances_nothing_is_judged():
    leader = Leader()
    assert leader.report(old(80), new(20, bad=20), reports=3000) is None
    leader.see(healthy=False)
    assert leader.report(old(80), new(20, bad=20), reports=50) is None
    leader.see()
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE


def test_failed_instances_are_worse(leader):
    assert leader.report(old(80), new(20), reports=10) is None
    leader.see(healthy=False)
    assert leader.report(old(80), new(20, bad=20), reports=10) is Event.WORSE


def test_replaced_instances_begin_a_new_comparison(leader):
    assert leader.report(old(80), new(20, client_errors=1), reports=8) is None
    leader.see(frozenset({"n2/api-v2", "n3/api-v2"}))
    assert leader.progress.record.sums.errors.new == 0


def test_a_single_replaced_instance_does_not(leader):
    leader.see(FIRST | {"n2/api-v2"})
    leader.report(old(80), new(20), reports=10)
    leader.see(FIRST)
    assert leader.progress.record.sums.errors.new > 0


def test_without_calls_it_waits_then_asks(leader):
    began_s = leader.now_s
    assert leader.report(reports=5000) is Event.UNCLEAR
    assert leader.now_s - began_s == leader.rollout.limits.unclear_max_s
    assert leader.rollout.reason == "no verdict after 0 calls to v2"
    leader.command(Event.RESUME)
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE


def test_errors_at_100_percent_undo_it():
    leader = Leader(steps=(50.0, 100.0))
    leader.see()
    assert leader.report(old(50, bad=5), new(50, bad=5), reports=1000) is Event.ALIKE
    assert leader.report(new(100, bad=14), reports=100) is None
    assert leader.report(new(100, bad=30), reports=10) is None
    assert leader.report(new(100), reports=10) is None
    assert leader.report(new(100, bad=30), reports=100) is Event.MISSED
    assert leader.rollout.reason == "30 % errors at 100 %, 15 % are allowed"


def test_the_objective_of_the_service_counts_at_100_percent():
    leader = Leader(steps=(50.0, 100.0))
    leader.progress.objective = ObjectiveSettings(error_rate=0.02)
    leader.see()
    assert leader.report(old(50), new(50), reports=1000) is Event.ALIKE
    assert leader.report(new(100, bad=2), reports=100) is None
    assert leader.report(new(100, bad=3), reports=100) is Event.MISSED


def test_a_long_p99_at_100_percent_undoes_it():
    leader = Leader(steps=(50.0, 100.0))
    leader.progress.objective = ObjectiveSettings(p99_s=0.1)
    leader.see()
    assert leader.report(old(50), new(50), reports=1000) is Event.ALIKE
    assert leader.report(new(50, duration_s=0.09), reports=100) is None
    assert leader.report(new(50, duration_s=0.5), reports=10) is None
    assert leader.report(new(50), reports=10) is None
    began_s = leader.now_s
    assert leader.report(new(50, duration_s=0.5), reports=100) is Event.MISSED
    assert leader.now_s - began_s >= MISSED_S
    assert leader.rollout.reason == "p99 500 ms at 100 %, 100 ms are allowed"


def test_a_pause_at_100_percent_does_not_raise_what_is_allowed():
    leader = Leader(steps=(50.0, 100.0))
    leader.see()
    assert leader.report(old(50), new(50), reports=1000) is Event.ALIKE
    for _ in range(3):
        leader.report(new(100, bad=4), reports=20)
        leader.command(Event.PAUSE)
        leader.command(Event.RESUME)
    assert leader.report(new(100, bad=7), reports=100) is Event.MISSED


def test_a_leader_that_was_stopped_for_an_hour_goes_on():
    """Its clock went on, but it has seen no calls."""
    leader = Leader()
    leader.see()
    leader.report(old(80), new(20), reports=10)
    leader.now_s += 3600
    assert leader.report(old(80), new(20)) is None
    assert leader.report(old(80), new(20), reports=100) is Event.ALIKE


def test_a_service_that_has_always_missed_its_objective_may_go_on():
    leader = Leader(steps=(50.0, 100.0))
    leader.progress.objective = ObjectiveSettings(p99_s=0.1)
    leader.see()
    slow = {"duration_s": 0.5}
    assert leader.report(old(50, **slow), new(50, **slow), reports=1000) is Event.ALIKE
    assert leader.report(new(100, **slow), reports=100) is None
    assert leader.report(new(100, duration_s=0.7), reports=100) is Event.MISSED


def test_without_an_objective_latency_at_100_percent_is_not_watched():
    leader = Leader(steps=(50.0, 100.0))
    leader.see()
    assert leader.report(old(50), new(50), reports=1000) is Event.ALIKE
    assert leader.report(new(100, duration_s=60.0), reports=200) is None


def test_a_new_leader_goes_on_at_the_same_step(leader):
    leader.report(old(80), new(20), reports=20)
    record = decode_record(leader.progress.record.encode())
    assert record == leader.progress.record
    leader.progress = Progress(leader.rollout, record, leader.now_s)
    leader.see()
    assert leader.progress.record.sums.errors.new == record.sums.errors.new > 0
    leader.progress = Progress(replace(leader.rollout, step=1), record, leader.now_s)
    assert leader.progress.record.sums.errors.new == 0


#: A record of release 0.2, at 40 s of the first step. It has evidence against v2, 9 % slower.
RELEASED = b"""
{"number": 1, "step": 0, "lasted_s": 40.0, "waiting": false, "usual_errors": 0.0, "usual_p99_s":
0.0, "unjudged_share": 0.0, "sums": {"errors": {"old": 3200, "new": 3200, "old_hits": 0,
"new_hits": 0, "hits_at_limit": 32.0, "log_products": [0.0, 0.0, 0.0, 0.0, 0.0, 0.0]},
"outage_errors": {"old": 0, "new": 0, "old_hits": 0, "new_hits": 0, "hits_at_limit": 0.0,
"log_products": [0.0, 0.0, 0.0, 0.0, 0.0, 0.0]}, "client_errors": {"old": 3200, "new": 3200,
"old_hits": 0, "new_hits": 0, "hits_at_limit": 32.0, "log_products": [0.0, 0.0, 0.0, 0.0, 0.0,
0.0]}, "p50": {"old": 3200, "new": 3200, "old_hits": 1184, "new_hits": 1552, "hits_at_limit":
2510.0, "log_products": [24.1, 18.8, -33.6, -355.4, -1090.6, -2220.3]}, "p90": {"old": 3200,
"new": 3200, "old_hits": 288, "new_hits": 480, "hits_at_limit": 1340.3, "log_products": [16.7,
23.2, 21.3, -38.3, -204.0, -472.4]}, "old": [1, 33462127168, 23212600, [61, 16, 1, 16, 1, 32, 1,
80, 1, 144, 1, 208, 1, 304, 1, 368, 1, 416, 1, 432, 1, 368, 1, 304, 1, 224, 1, 128, 1, 80, 1, 48,
1, 16, 1, 16]], "new": [1, 36473718496, 25301734, [62, 16, 1, 16, 1, 48, 1, 80, 1, 160, 1, 224, 1,
304, 1, 384, 1, 416, 1, 416, 1, 368, 1, 288, 1, 208, 1, 128, 1, 80, 1, 32, 1, 16, 1, 16]],
"worse_at": 400}, "course": []}
"""


def test_a_step_that_release_0_2_has_begun_goes_on(leader):
    record = decode_record(RELEASED)
    calls = record.sums.errors.new
    leader.progress = Progress(leader.rollout, record, leader.now_s)
    leader.see()
    assert leader.report(spread(Leg.OLD, 0.01), spread(Leg.NEW, 0.0109), reports=6) is None
    assert record.sums.errors.new > calls > 0
    assert leader.report(spread(Leg.OLD, 0.01), spread(Leg.NEW, 0.0109), reports=6) is Event.ALIKE


def test_release_0_2_finds_whole_numbers_in_its_sums(leader):
    leader.report(spread(Leg.OLD, 0.01), spread(Leg.NEW, 0.0109), old(9, bad=1), reports=10)
    sums = msgspec.json.decode(decode_record(leader.progress.record.encode()).encode())["sums"]
    for name in ("errors", "outage_errors", "client_errors", "p50", "p90"):
        assert {type(sums[name][field]) for field in ("old_hits", "new_hits")} == {int}


GOOD = msgspec.json.decode(StepRecord(number=1, step=0).encode())


def changed(**sums):
    """Return a record with other sums."""
    return msgspec.json.encode(GOOD | {"sums": GOOD["sums"] | sums})


@pytest.mark.parametrize(
    "data",
    [
        b"",
        b"\xff",
        b'{"number": 1}',
        b'{"number": 1, "step": 0, "more": ' + b"[" * 100_000,
        b'{"number": 1, "step": 0, "lasted_s": 1e999}',
        b'{"number": 1, "step": 0, "lasted_s": -5}',
        b'{"number": 1, "step": 0, "lasted_s": ' + b"9" * 5000 + b"}",
        changed(worse_at=0),
        changed(old=[1, 0, 0, [-5, 3]]),
        changed(errors={"old": 10**30, "new": 10**30}),
        changed(errors={"old": 5, "old_hits": 7}),
        changed(errors={"old": 5, "new": -7}),
        changed(p50={"old": 5, "hits_at_limit": 1e300}),
        changed(p50={"log_products": [1.0]}),
        changed(p90_over={"log_products": [1.0]}),
        changed(moments={"errors": {"before": {}, "worst": [{"log_products": []}]}}),
        changed(p50={"log_products": [1e308] * 6}),
    ],
)
def test_damaged_records_are_refused(data):
    with pytest.raises(InvalidRequest, match=r"record of a rollout|histogram"):
        decode_record(data)


@given(
    st.fixed_dictionaries(
        {},
        optional={
            "old": st.integers(0, 10**16),
            "new": st.integers(0, 10**16),
            "old_hits": st.integers(0, 10**16),
            "new_hits": st.integers(0, 10**16),
            "hits_at_limit": st.floats(0, 1e16),
            "log_products": st.lists(st.floats(-1e16, 1e16), min_size=6, max_size=6),
        },
    )
)
def test_any_record_that_is_accepted_can_be_compared(measure):
    try:
        moments = {"errors": {"before": measure, "worst": [measure] * 2}}
        record = decode_record(changed(errors=measure, p50=measure, moments=moments))
    except InvalidRequest:
        return
    compare(record.sums)


def test_latency_has_a_wider_limit_at_small_shares():
    rollout = Rollout(number=1, state=RolloutState.JUDGING, new="v2", limits=RolloutLimits())
    assert effective_limits(rollout).latency == 0.4
    assert effective_limits(replace(rollout, step=2)).latency == 0.2
