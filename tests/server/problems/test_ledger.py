"""Ages, order and length of the list of problems."""

from raftreg.problems import SETTLE_S, Problem
from raftreg.problems.json import Reported
from raftreg.runtime.steps import at_once
from raftreg.server.problems.ledger import (
    AFTERMATH_S,
    HOSTS_MAX,
    INHERITED_S,
    OF_A_CODE_MAX,
    Entry,
    Ledger,
    first_of,
)


def entry(code="a", *, from_memory=False, **more):
    return Entry(Problem(code, "Fact.", "", **more), from_memory=from_memory)


def update(ledger, now_s, *found):
    return at_once(ledger.update(list(found), now_s, 1000 + now_s))


def test_the_time_of_a_problem_begins_again_after_a_gap():
    ledger, found = Ledger((), 0, 30), entry(after_s=10)
    assert [update(ledger, at, found)[0].is_listed for at in (0, 9, 10)] == [False, False, True]
    assert update(ledger, 11) == []
    assert update(ledger, 12, found)[0].since_ms == 1_012_000


def test_a_listed_problem_stays_if_its_rule_asks_for_more_time():
    ledger = Ledger((), 0, 30)
    assert update(ledger, 0, entry())[0].is_listed
    assert all(update(ledger, at, entry(after_s=15))[0].is_listed for at in (5, 10, 15))
    assert update(ledger, 20) == []
    assert not update(ledger, 25, entry(after_s=15))[0].is_listed


def test_instances_that_restart_in_turn_never_add_up_to_an_alarm():
    ledger = Ledger((), 0, 30)
    for at in range(0, 90, 5):
        found = entry(subject="service web", part=f"web-{at // 15}", settles=True)
        assert not update(ledger, at, found)[0].is_lasting
    assert update(ledger, 75 + SETTLE_S, found)[0].is_lasting


def test_a_new_leader_keeps_only_what_it_can_not_know_yet():
    counted = entry("counted", from_memory=True)
    ledger = Ledger(update(Ledger((), 0, 30), 0, entry("stored"), counted), 500, 30)
    for found in ((), (counted,)):
        (kept,) = update(ledger, 501, *found)
        assert (kept.problem.code, kept.since_ms) == ("counted", 1_000_000)
    assert update(ledger, 500 + INHERITED_S) == []


def test_a_cause_replaces_its_symptom_unless_a_host_claims_it():
    ledger = Ledger((), 0, 30)
    ledger.take("a1", (Reported("calls_denied", "Fact.", subject="service db"),), 30)
    web, db = (
        entry("calls_failing", effect_of="calls_denied", subject=f"service {name}")
        for name in ("web", "db")
    )
    found = update(ledger, 0, web, db, entry("calls_denied", subject="service web"))
    assert [it.problem for it in found if it.problem.code == "calls_failing"] == [db.problem]


def test_a_symptom_returns_only_if_it_outlasts_its_cause_or_has_another_one():
    ledger, symptom = Ledger((), 0, 30), entry("symptom", effect_of="cause")
    assert len(update(ledger, 0, entry("symptom"), entry("cause"))) == 2
    assert update(ledger, 10, symptom) == []
    assert len(update(ledger, AFTERMATH_S, symptom)) == 1


def test_one_report_from_the_middle_of_an_election_is_not_listed():
    ledger = Ledger((), 0, 30)
    ledger.take("a1", (Reported("no_leader", "Fact.", settles=True),), 30)
    assert [update(ledger, at)[0].is_listed for at in (0, 10, 15)] == [False, False, True]


def test_a_flood_is_bounded_and_hides_no_other_problem():
    ledger = Ledger((), 0, 30)
    for number in range(2 * HOSTS_MAX):
        ledger.take(f"h{number}", (Reported("flood", "Fact."),), 30)
    found = update(ledger, 0, entry("rare", warning=True))
    listing = at_once(first_of(found))
    assert [it.problem.code for it in listing.entries] == ["flood"] * OF_A_CODE_MAX + ["rare"]
    assert listing.omitted == HOSTS_MAX - OF_A_CODE_MAX
    assert [it.host for it in at_once(first_of(found, "host H999")).entries] == ["h999"]
