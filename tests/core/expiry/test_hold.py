"""The hold on expiries: each row of its table, whole events in a fleet, and its bounds."""

from collections.abc import Iterable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftreg.core.expiry.hold import AFTER_S, LONG_S, PACE_PER_S, SHORT_S, Census, Hold
from raftreg.core.expiry.lease import LeaseTable
from tests.support.properties import examples

TTL_S = 3.0
STEP_S = 0.5
LATE = "server s2 is overloaded: its event loop is late"


class Fleet:
    """Leases of numbered hosts under a hold, from the election of a leader on.

    Attributes:
        ends_s: End of each lease.
        expired_s: Time of each expiry.
    """

    def __init__(self, hosts: int) -> None:
        self.hold, self.table, self.now_s = Hold(), LeaseTable(), 0.0
        self.table.promote({str(host): TTL_S for host in range(hosts)}, 0.0)
        self.ends_s = dict.fromkeys(range(hosts), TTL_S)
        self.expired_s: dict[int, float] = {}

    def run(
        self, for_s: float, renewing: Iterable[int], overload: str = "", *, new: bool = False
    ) -> None:
        """Let time pass in which these hosts renew, unless they have expired."""
        for _ in range(round(for_s / STEP_S)):
            self.now_s += STEP_S
            late = self.table.late_renewals
            for host in set(renewing) - self.expired_s.keys():
                self.table.renew(str(host), TTL_S, self.now_s)
                self.ends_s[host] = self.now_s + TTL_S
            census = Census(
                hosts=len(self.table),
                silent=self.table.silent(self.now_s),
                returned=self.table.late_renewals - late,
                overload=overload,
                new_leader=new,
            )
            self.hold.observe(census, self.now_s)
            due = self.table.due(self.now_s - self.hold.delay_s, self.hold.allowed(census.hosts))
            self.hold.spend(len(due))
            for key in due:
                self.table.forget(key)
                self.expired_s[int(key)] = self.now_s


@pytest.mark.parametrize(
    ("census", "delay_s"),
    [
        (Census(hosts=1_000, silent=149), 0),
        (Census(hosts=500, silent=74, overload=LATE, returned=50), 0),
        (Census(hosts=1_000, silent=0, overload=LATE), 0),
        (Census(hosts=1_000, silent=1, overload=LATE), SHORT_S),
        (Census(hosts=1_000, silent=149, overload=LATE, returned=100), SHORT_S),
        (Census(hosts=9, silent=9, overload=LATE, new_leader=True), 0),
        (Census(hosts=1_000, silent=150), SHORT_S),
        (Census(hosts=20, silent=10), SHORT_S),
        (Census(hosts=1_000, silent=500, returned=4), SHORT_S),
        (Census(hosts=1_000, silent=500, returned=5), LONG_S + 2.5),
        (Census(hosts=1_000, silent=501), LONG_S + 2.5),
        (Census(hosts=1_000, silent=150, overload=LATE), LONG_S + 2.5),
        (Census(hosts=1_000, silent=10, new_leader=True), LONG_S + 2.5),
    ],
)
def test_the_table(census: Census, delay_s: float) -> None:
    hold = Hold()
    hold.observe(census, 100.0)
    assert (hold.delay_s, bool(hold.reason)) == (delay_s, bool(delay_s))


@pytest.mark.parametrize(
    ("dead", "after_s"), [(1, TTL_S), (20, TTL_S), (66, TTL_S + SHORT_S), (100, TTL_S + SHORT_S)]
)
def test_a_host_or_a_rack_expires_on_time_and_a_zone_soon(dead: int, after_s: float) -> None:
    fleet = Fleet(200)
    fleet.run(10, range(dead, 200))
    assert fleet.expired_s == dict.fromkeys(range(dead), after_s)
    assert not fleet.hold.delay_s


def test_overload_in_a_large_fleet_spares_a_late_host_and_hides_no_dead_one() -> None:
    fleet = Fleet(1_000)
    fleet.run(TTL_S + 2, range(2, 1_000), LATE)
    fleet.run(10, range(1, 1_000), LATE)
    assert fleet.expired_s == {0: TTL_S + SHORT_S}
    fleet.run(STEP_S, range(1_000))
    assert not fleet.hold.delay_s


def test_an_unsteady_host_does_not_hide_a_lost_zone() -> None:
    fleet = Fleet(1_000)
    fleet.run(4, range(301, 1_000))
    fleet.run(2, range(300, 1_000))
    assert fleet.expired_s == dict.fromkeys(range(300), TTL_S + SHORT_S)


def test_a_cut_costs_only_the_host_that_died_meanwhile() -> None:
    fleet = Fleet(200)
    fleet.run(30, range(3))  # the servers' own hosts
    fleet.run(1, range(180))
    fleet.run(1, range(195))
    fleet.run(10, range(199))
    assert fleet.expired_s == {199: 32.5 + AFTER_S}


@pytest.mark.parametrize("silent", [66, 200])
def test_hosts_that_return_slowly_are_all_awaited(silent: int) -> None:
    """After the loss of a server or a restart of all, also if no server looks overloaded."""
    fleet = Fleet(200)
    for left in range(silent, -1, -4):
        fleet.run(1, range(left, 200))
    fleet.run(10, range(200))
    assert (fleet.expired_s, fleet.hold.delay_s) == ({}, 0)


def test_a_large_fleet_has_time_to_reconnect_after_a_cut_of_a_minute() -> None:
    fleet = Fleet(2_000)
    fleet.run(LONG_S, ())
    for back in range(250, 2_001, 250):
        fleet.run(1, range(back))
    assert (fleet.expired_s, fleet.hold.delay_s) == ({}, 0)


def test_the_last_hosts_are_awaited_while_a_server_is_overloaded() -> None:
    fleet = Fleet(200)
    fleet.run(5, (), LATE)
    fleet.run(30, range(2, 200), LATE)
    assert (fleet.expired_s, fleet.hold.reason) == ({}, LATE)
    fleet.run(AFTER_S, range(1, 200))
    fleet.run(STEP_S, range(1, 200))
    assert list(fleet.expired_s) == [0]


def test_a_new_leader_awaits_the_last_hosts_of_an_earlier_hold() -> None:
    fleet = Fleet(200)
    fleet.run(3, range(12, 200), new=True)
    fleet.run(20, range(6, 200), LATE)
    assert fleet.expired_s == {}


def test_a_disaster_shows_after_a_minute_at_the_pace() -> None:
    fleet = Fleet(200)
    fleet.run(TTL_S + LONG_S - STEP_S, range(3))
    assert fleet.expired_s == {}
    fleet.run(10, range(3))
    assert len(fleet.expired_s) == pytest.approx(11 * PACE_PER_S * 200, abs=2)
    fleet.run(1 / PACE_PER_S, range(3))
    assert (len(fleet.expired_s), fleet.hold.delay_s) == (197, 0)


def test_a_hold_ends_although_a_server_is_never_well() -> None:
    fleet = Fleet(200)
    fleet.run(5, (), LATE)
    for dead in range(1, 70):  # some host is always silent
        fleet.run(1, range(min(dead, 20), 200), LATE)
    assert (len(fleet.expired_s), fleet.hold.delay_s) == (20, 0)


_PHASE = st.tuples(st.integers(1, 40), st.integers(0, 40), st.sampled_from(["", LATE]))


@settings(max_examples=examples(40))
@given(st.integers(1, 40), st.lists(_PHASE, min_size=1, max_size=6))
def test_a_lease_ends_never_early_and_always_in_bounded_time(
    hosts: int, phases: list[tuple[int, int, str]]
) -> None:
    """The phases repeat: hosts and servers flap. Host 0 is dead from the start."""
    fleet = Fleet(hosts)
    bound_s = LONG_S + 1 / PACE_PER_S
    while fleet.now_s <= TTL_S + bound_s:
        for for_s, silent, overload in phases:
            fleet.run(for_s, range(1 + silent, hosts), overload)
    assert 0 in fleet.expired_s
    for host, end_s in fleet.ends_s.items():
        assert fleet.expired_s.get(host, end_s) >= end_s
        assert fleet.expired_s.get(host, fleet.now_s) <= end_s + bound_s
