"""Failing instances get no calls, and all others do."""

from collections import Counter

import msgspec
import pytest
from msgspec.structs import replace

from raftreg.core.config.entries.mesh_settings import (
    BreakerSettings,
    OutlierSettings,
    RetrySettings,
)
from raftreg.mesh.call_machine import CallMachine
from raftreg.mesh.events import (
    BreakerChanged,
    Ejected,
)
from raftreg.mesh.settings import ServiceSettings
from raftreg.mesh.steps import Done, Refusal, Send, Wait
from raftreg.mesh.types import Failure, Outcome, Reason
from tests.mesh.decide_rig import (
    BAD,
    OK,
    PLAIN,
    RESET,
    Rig,
    instances,
    refusal,
)

RECOVERED_S = 10.0
BREAKING = msgspec.structs.replace(PLAIN, breaker=BreakerSettings())


def test_breaker_opens_and_recovers() -> None:
    """After failures in a row calls fail at once, told for how long; later one is let through."""
    breaker = BreakerSettings(consecutive_failures_max=2, open_s=5.0, open_jitter=0.0)
    settings = msgspec.structs.replace(PLAIN, breaker=breaker, retry=RetrySettings(retries_max=0))
    rig = Rig(settings, keys=("a",))
    for _ in range(2):
        rig.done(BAD)
    assert refusal(rig.begin(now_s=2.0)) == Refusal(Reason.CIRCUIT_OPEN, 503, 4.0, "api")
    assert len(rig.told(BreakerChanged)) == 1
    rig.done(OK, now_s=6.5)
    rig.at_rest()


def test_instance_breaker_spares_the_others() -> None:
    """An instance that fails is passed over, while the others go on."""
    breaker = BreakerSettings(consecutive_failures_max=1, open_s=5.0, open_jitter=0.0)
    rig = Rig(
        msgspec.structs.replace(
            PLAIN, instance_breaker=breaker, retry=RetrySettings(retries_max=0)
        ),
        keys=("a", "b", "c"),
    )
    machine = rig.begin()
    assert isinstance(machine.step, Send)
    failed = machine.step.instance.key
    machine.finished(BAD, 1.0)
    machine.close(1.0)
    used: Counter[str] = Counter()
    for _ in range(30):
        machine = rig.begin(now_s=2.0)
        assert isinstance(machine.step, Send)
        used[machine.step.instance.key] += 1
        machine.finished(OK, 2.0)
        machine.close(2.0)
    assert failed not in used
    assert len(used) == 2
    rig.mesh.sweep(6.5)
    for _ in range(30):
        machine = rig.begin(now_s=6.5)
        assert isinstance(machine.step, Send)
        used[machine.step.instance.key] += 1
        machine.finished(OK, 6.5)
        machine.close(6.5)
    assert failed in used
    rig.at_rest()


def test_all_instances_shut() -> None:
    """When every instance's breaker is open the call is refused, not hung."""
    breaker = BreakerSettings(consecutive_failures_max=1, open_s=50.0, open_jitter=0.0)
    rig = Rig(
        msgspec.structs.replace(PLAIN, instance_breaker=breaker, retry=RetrySettings(retries_max=0))
    )
    reasons = set()
    for _ in range(20):
        machine = rig.begin()
        if isinstance(machine.step, Send):
            machine.finished(BAD, 1.0)
            machine.close(1.0)
        else:
            reasons.add(refusal(machine).reason)
    assert reasons <= {Reason.CIRCUIT_OPEN, Reason.NO_INSTANCE}
    assert reasons
    rig.at_rest()


def test_outlier_is_ejected() -> None:
    """An instance that fails while others do not is left out."""
    outlier = OutlierSettings(consecutive_5xx=2, max_ejected=0.5, success_rate_factor=0.0)
    rig = Rig(
        msgspec.structs.replace(PLAIN, outlier=outlier, retry=RetrySettings(retries_max=0)),
        keys=("a", "b", "c", "d"),
    )
    for _ in range(40):
        machine = rig.begin()
        assert isinstance(machine.step, Send)
        machine.finished(BAD if machine.step.instance.key == "a" else OK, 1.0)
        machine.close(1.0)
    assert [event.ejection.key for event in rig.told(Ejected)] == ["a"]
    rig.at_rest()


def test_broken_answer_counts() -> None:
    """An answer that breaks off is a failure, though its head was good."""
    breaker = BreakerSettings(consecutive_failures_max=1)
    rig = Rig(msgspec.structs.replace(PLAIN, breaker=breaker))
    machine = rig.begin()
    machine.finished(OK, 1.0)
    machine.close(1.0, broke=True)
    assert len(rig.told(BreakerChanged)) == 1
    rig.at_rest()


def test_answers_that_broke_long_ago() -> None:
    """Without a breaker, too, retries go to an instance that has recovered."""
    rig, used = Rig(keys=("a", "b", "c")), set[str]()
    for at in range(60):
        machine = rig.begin()
        bad = at < 30 and _instance(machine) == "a"
        machine.finished(OK, 1.0)
        machine.close(1.0, broke=bad)
    for _ in range(60):
        machine = rig.begin()
        machine.finished(RESET, 1.0)
        machine.resume(2.0)
        used.add(_instance(machine))
        machine.abandon(2.0)
    assert used == {"a", "b", "c"}


def test_one_instance_that_dies_under_load() -> None:
    """All calls on it break at once, which says nothing of the others: they go on."""
    rig = Rig(BREAKING, keys=("a", "b", "c"))
    machines = [rig.begin() for _ in range(60)]
    dead = [each for each in machines if _instance(each) == "a"]
    assert len(dead) > BreakerSettings().consecutive_failures_max
    for machine in dead:
        after = machine.finished(RESET, 1.1)
        assert isinstance(after, Send | Wait), "it is repeated elsewhere"
    assert not rig.told(BreakerChanged)


def test_an_instance_that_breaks_off_all_its_answers_is_left_out() -> None:
    """Their heads look well; and one whole answer now and then forgives it."""
    for whole, out in ((0, 1), (4, 0)):
        rig = Rig(ServiceSettings(breaker=None), keys=("a", "b"))
        count = 0
        for at in range(40):
            machine = rig.begin(now_s=1.0 + at)
            bad = _instance(machine) == "a"
            count += bad
            machine.finished(OK, 1.0 + at)
            machine.close(1.0 + at, broke=bad and not (whole and count % whole == 0))
        assert len(rig.told(Ejected)) == out


@pytest.mark.parametrize("keys", ["abc", "abcde"])
def test_one_instance_that_is_left(keys: str) -> None:
    """While nobody takes the dead ones out of the registry, each call is answered by the last, once
    it is known who is dead.
    """
    rig = Rig(ServiceSettings(), keys=tuple(keys))
    gone = Outcome(failure=Failure.CONNECT)
    failed = []
    for at in range(1000):
        now_s = 1.0 + at / 50
        machine = rig.begin(now_s=now_s)
        while isinstance(machine.step, Send | Wait):
            if isinstance(machine.step, Wait):
                now_s = machine.step.until_s
                machine.resume(now_s)
            else:
                machine.finished(OK if _instance(machine) == "c" else gone, now_s)
        if isinstance(machine.step, Refusal):
            failed.append(at)
        machine.close(now_s)
    assert all(at < 50 for at in failed), failed
    assert len(keys) > len("abc") or not failed
    assert not rig.told(BreakerChanged)


@pytest.mark.parametrize(
    "gone", [Outcome(failure=Failure.CONNECT), Outcome(status=502, unbegun=True)]
)
def test_instances_that_restart_one_after_the_other(gone: Outcome) -> None:
    """No check has seen that the first was away, so it is still ejected when the second ends."""
    rig = Rig(ServiceSettings(), keys=("a", "b"))
    for at in range(200):
        now_s = 1.0 + at / 20
        away = {60: "a", 140: "b"}.get(at - at % 20)
        machine = rig.begin(now_s=now_s)
        while isinstance(machine.step, Send | Wait):
            if isinstance(machine.step, Wait):
                now_s = machine.step.until_s
                machine.resume(now_s)
            else:
                outcome = gone if _instance(machine) == away else OK
                machine.finished(outcome, now_s)
        assert isinstance(machine.step, Done)
        assert outcome is OK
        machine.close(now_s)
    assert rig.told(Ejected)[0].ejection.key == "a"


@pytest.mark.parametrize("keys", ["ac", "abc", "abcde"])
def test_one_instance_that_recovers(keys: str) -> None:
    """All have failed, and the registry sees nothing of that. The breaker looks for one that is
    well among them, and does not open again for the others.
    """
    rig = Rig(ServiceSettings(), keys=tuple(keys))
    gone = Outcome(failure=Failure.CONNECT)
    refused_s = 0.0
    for at in range(1000):
        began_s = now_s = 1.0 + at / 20
        rig.mesh.sweep(now_s)
        machine = rig.begin(now_s=now_s)
        while isinstance(machine.step, Send | Wait):
            if isinstance(machine.step, Wait):
                now_s = machine.step.until_s
                machine.resume(now_s)
            else:
                well = now_s > RECOVERED_S and _instance(machine) == "c"
                machine.finished(OK if well else gone, now_s)
        if isinstance(machine.step, Refusal):
            refused_s = began_s
        machine.close(now_s)
    opened = [each.transition for each in rig.told(BreakerChanged) if each.transition.open_s]
    assert opened[-1].at_s <= RECOVERED_S
    assert refused_s <= opened[-1].at_s + opened[-1].open_s + 1.0


@pytest.mark.parametrize("keys", [("a",), ("a", "b"), ("a", "b", "c", "d", "e", "f", "g")])
def test_all_instances_that_die(keys: tuple[str, ...]) -> None:
    """When each of them fails the breaker opens, however many there are."""
    rig = Rig(BREAKING, keys=keys)
    for _ in range(15):
        machine = rig.begin()
        if isinstance(machine.step, Refusal):
            break
        machine.finished(RESET, 1.1, replayable=False)
    assert refusal(machine).reason is Reason.CIRCUIT_OPEN


@pytest.mark.parametrize("own", [None, BreakerSettings(open_s=50.0)])
def test_checks_that_pass_again_let_calls_through(own: BreakerSettings | None) -> None:
    """Neither breakers nor ejections wait for their time when the registry knows better."""
    breaker = BreakerSettings(open_s=50.0)
    rig = Rig(ServiceSettings(breaker=breaker, instance_breaker=own), keys=("a", "b"))
    while isinstance((machine := rig.begin()).step, Send):
        machine.finished(RESET, 1.1, replayable=False)
    assert refusal(rig.begin(now_s=5.0)).reason is Reason.CIRCUIT_OPEN
    rig.mesh.update("api", instances("a", "b"), 5.0, critical=("a", "b"))
    assert refusal(rig.begin(now_s=6.0)).reason is Reason.CIRCUIT_OPEN
    rig.mesh.update("api", instances("a", "b"), 7.0, critical=("b",))
    for _ in range(20):
        machine = rig.begin(now_s=8.0)
        assert _instance(machine) == "a"
        machine.finished(OK, 8.0)
        machine.close(8.0)


@pytest.mark.parametrize("key", ["a", "new"])
def test_a_new_healthy_endpoint_gets_a_trial_at_once(key: str) -> None:
    breaker = BreakerSettings(open_s=50.0)
    rig = Rig(replace(PLAIN, breaker=breaker, instance_breaker=breaker), keys=("a",))
    while isinstance((machine := rig.begin()).step, Send):
        machine.finished(RESET, 1.1, replayable=False)
    rig.mesh.update("api", instances("a", "sick"), 5.0, critical=("sick",))
    assert refusal(rig.begin(now_s=6.0)).reason is Reason.CIRCUIT_OPEN
    rig.mesh.update("api", [replace(each, port=20002) for each in instances(key)], 7.0)
    assert _instance(rig.begin(now_s=8.0)) == key


def _instance(machine: CallMachine) -> str:
    assert isinstance(machine.step, Send)
    return machine.step.instance.key
