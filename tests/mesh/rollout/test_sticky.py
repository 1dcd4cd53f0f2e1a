"""Services with `Sticky`: each value counts once, whoever reports it and however often it calls."""

from random import Random

import msgspec
import pytest

from bench.sticky_rollouts import Users, worse_share
from raftreg.core.config.chain import compile_chain
from raftreg.core.config.entries.rollout import RolloutLimits
from raftreg.errors import InvalidRequest
from raftreg.mesh.balance.hashing import HashField, HashPolicy
from raftreg.mesh.events import VersionCalled
from raftreg.mesh.histogram import from_wire
from raftreg.mesh.rollout.judge import PART_S, Judge
from raftreg.mesh.rollout.leg_counts import LegCounts
from raftreg.mesh.rollout.legs import (
    BAD,
    CLIENT_ERROR,
    REFUSED,
    STICKY_MAX,
    STICKY_NUMBERS,
    Leg,
    LegRow,
    check,
)
from raftreg.mesh.rollout.progress import Progress
from raftreg.mesh.rollout.sticky import SeenValues
from raftreg.mesh.rollout.verdict import Result
from raftreg.mesh.route import compile_routes
from raftreg.mesh.types import Call, Outcome
from tests.mesh.decide_rig import BAD as FAILED
from tests.mesh.decide_rig import OK
from tests.mesh.rollout.leg_rows import new, old
from tests.mesh.rollout.registry import RolloutRegistry

NOT_FOUND = Outcome(status=404)
BY_USER = HashPolicy(field=HashField.HEADER, name="x-user")


def called(sticky, outcome=OK, *, leg=Leg.NEW, refused=False, **names):
    """Return the event of a call."""
    given = {"service": "api", "route": "/", "source": "web"} | names
    return VersionCalled(**given, version=leg, outcome=outcome, refused=refused, sticky=sticky)


def counted(*events):
    """Return the rows of a report, as the leader decodes them."""
    counts = LegCounts()
    for event in events:
        counts.count(event)
    rows = msgspec.json.decode(msgspec.json.encode(counts.rows()), type=tuple[LegRow, ...])
    check(rows)
    return rows


def test_calls_of_a_user_have_one_number():
    registry = RolloutRegistry()
    registry.start(steps=(50.0, 100.0))
    chain = compile_chain(registry.table, "api", datacenter="dc1", trust_domain="t.consul")
    routes, rng = compile_routes(chain, sticky=(BY_USER,)), Random(1)

    def number(**headers):
        call = Call(method="GET", path="/", source="web", headers=headers)
        return routes.sticky_number(call, rng)

    ann, bob = ({"x-user": name} for name in ("ann", "bob"))
    assert number(**ann) == number(**ann) != number(**bob)
    assert number() != number()  # without the header, each call is independent
    assert compile_routes(chain).sticky_number(Call(method="GET", path="/"), rng) is None


def test_the_first_call_of_a_value_counts():
    events = [called(1), called(1, FAILED), called(2, FAILED), called(2), called(3, NOT_FOUND)]
    (row,) = counted(*events, called(4, None, refused=True), called(1, route="/other"))[:1]
    assert row.calls == 6
    assert row.values.keys() == {1, 2, 3, 4}
    assert [row.values[number] for number in (2, 3, 4)] == [BAD, CLIENT_ERROR, REFUSED]
    first = SeenValues().first_calls(row)
    assert (first.calls, first.bad, first.refused, first.client_errors) == (4, 2, 1, 1)
    assert from_wire(first.latency).quantile_s(0.5) == pytest.approx(OK.duration_s, rel=0.05)


def test_values_of_several_proxies_count_once():
    total = LegCounts()
    total.merge(counted(called(1), called(2)))
    total.merge(counted(called(2, FAILED), called(3, leg=Leg.OLD)))
    by_leg = {row.leg: row for row in total.rows()}
    assert by_leg[Leg.NEW].values.keys() == {1, 2}
    assert by_leg[Leg.OLD].values.keys() == {3}
    assert BAD not in by_leg[Leg.NEW].values.values()


def test_a_flood_of_values_is_bounded_for_both_versions_alike():
    """What fits must not depend on the version."""
    both = [called(at, leg=leg) for at, leg in zip(range(5000), [*Leg] * 2500, strict=False)]
    rows = counted(*both)
    assert [len(row.values) for row in rows] == [STICKY_MAX / 2] * 2
    total = LegCounts()
    total.merge(counted(called(7000)))
    total.merge(rows)
    assert [len(row.values) for row in total.rows()] == [1, 0]
    assert sum(row.calls for row in total.rows()) == 5001


@pytest.mark.parametrize(
    "values", [{-1: 0}, {STICKY_NUMBERS: 0}, {1: -4}, {1: 1000}, dict.fromkeys(range(1001), 0)]
)
def test_invalid_values_are_refused(values):
    with pytest.raises(InvalidRequest, match="sticky value"):
        check([msgspec.structs.replace(new(1), values=values)])


def test_a_step_counts_each_value_once():
    judge = Judge(RolloutLimits())
    for at in range(10):
        judge.add(f"host-{at}", counted(called(1, FAILED), called(2, leg=Leg.OLD)), 2.0 * at)
    assert (judge.sums.errors.new, judge.sums.errors.new_hits, judge.sums.errors.old) == (1, 1, 1)
    assert judge.verdict().result is Result.UNCLEAR


def test_a_version_that_fails_after_all_values_were_counted_is_worse():
    judge, users = Judge(RolloutLimits()), range(100)

    def report(now_s, outcome):
        events = [called(at, leg=Leg.OLD) if at % 4 else called(at, outcome) for at in users]
        judge.add("host", counted(*events), now_s)
        return judge.verdict().result

    assert report(2.0, OK) is Result.UNCLEAR
    assert report(4.0, FAILED) is Result.UNCLEAR  # no value is new
    assert report(2.0 + PART_S, FAILED) is Result.WORSE
    assert judge.difference() == "100 % errors, others 0 % (limit: 1 % more)"


def test_after_a_cold_start_the_same_users_count_again():
    judge = Judge(RolloutLimits())
    judge.warm_up(counted(*(called(at, leg=Leg.OLD) for at in range(500))))

    def report(now_s, outcome):
        events = [called(at, leg=Leg.OLD) if at % 2 else called(at, outcome) for at in range(1000)]
        judge.add("host", counted(*events), now_s)
        return judge.verdict().result

    judge.set_cold(True)
    assert report(2.0, msgspec.structs.replace(OK, duration_s=5.0)) is Result.UNCLEAR
    judge.set_cold(False)
    assert report(4.0, OK) is Result.ALIKE


def test_a_new_leader_begins_the_comparison_of_values_anew():
    """The stored sums do not tell which values they contain."""
    registry = RolloutRegistry()
    registry.start()
    progress = Progress(registry.stored.rollout, None, 0.0)
    progress.see_instances(frozenset({"n1/api"}), frozenset({"n1/api"}), now_s=0.0)
    progress.add("host", counted(called(1), called(2, leg=Leg.OLD)), 20.0)
    assert progress.record.sums.errors.new == 1
    progress.add("host", [old(10), new(10)], 22.0)  # `Sticky` was removed
    assert progress.record.sums.errors.new == 11
    again = Progress(registry.stored.rollout, progress.record, 24.0)
    assert again.record.sums.errors.new == 0


def test_users_with_errors_of_their_own_undo_nothing():
    """If each of their calls counted, they would."""
    assert worse_share(Users(count=500), 0.2, 10, length_s=60.0) == 0
    assert worse_share(Users(count=500), 0.2, 4, length_s=60.0, sticky=False) > 0


@pytest.mark.parametrize("begins_s", [0.0, 90.0])
def test_a_worse_version_is_found_by_its_users(begins_s):
    users = Users(count=500, worse=0.4, worse_from_s=begins_s)
    assert worse_share(users, 0.2, 3, length_s=240.0) == 1
