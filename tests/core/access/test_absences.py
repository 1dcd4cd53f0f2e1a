"""Hosts that have joined and vanished."""

import pytest
from msgspec.structs import replace

from raftreg.core import levels
from raftreg.core.access import writes
from raftreg.core.access.feed import all_rows
from raftreg.core.access.host_tokens import accessors_of, host_admit, person_admit
from raftreg.core.access.invitations import AbsentForget, AbsentSuspend
from raftreg.core.access.principals import Principals
from raftreg.core.access.records import NO_ORIGIN
from raftreg.core.apply import apply
from raftreg.core.commands import Deregister, NodeSync, SetLiveness
from raftreg.core.dates import DAY_MS
from raftreg.core.expiry import absences
from raftreg.model import Node
from raftreg.server.access import problems
from raftreg.server.catalog.away import away_problems
from raftreg.server.machine import RegistryMachine
from raftreg.server.problems.rule import Moment
from tests.core.access.test_grants import grant, joined
from tests.core.access.test_invitations import invited

OWN = accessors_of("n1")[0]
UP, UP_IN_CAPITALS = (NodeSync(node=Node(name=it, address="10.0.0.1")) for it in ("n1", "N1"))
DEAD, BACK = (SetLiveness(node="n1", alive=alive) for alive in (False, True))
GONE = Deregister(node="n1")


def day_of_forgetting(state, by_day):
    for day in range(100):
        if day in by_day:
            apply(state, by_day[day], day * DAY_MS)
        apply(state, AbsentForget(nodes=("n1",), absent_ms=30 * DAY_MS - 60_000), day * DAY_MS)
        if OWN not in state.acl.tokens:
            assert state.catalog.nodes == state.absent_since == state.critical_since == {}
            return day
    return None


@pytest.mark.parametrize(
    ("by_day", "day"),
    [
        ({}, 30),
        ({1: UP}, None),
        ({1: UP, 2: GONE}, 32),
        ({1: UP, 2: DEAD, 5: GONE}, 32),
        ({1: UP, 2: DEAD, 32: BACK, 33: DEAD}, 63),
        ({1: UP, 2: DEAD, 3: UP_IN_CAPITALS, 5: GONE}, None),
    ],
)
def test_an_absence_counts_from_the_end_of_the_last_lease(by_day, day):
    assert day_of_forgetting(joined().state, by_day) == day


def test_a_server_is_never_absent():
    assert day_of_forgetting(joined(server=True).state, {1: UP, 2: GONE}) is None


@pytest.mark.parametrize("has_holder", [True, False])
def test_the_absence_of_an_earlier_version_counts_from_the_upgrade(has_holder):
    machine = RegistryMachine()
    state = machine.state = joined(3).state
    if not has_holder:
        state.acl.put_token(replace(state.acl.tokens[OWN], origin=NO_ORIGIN))
    apply(state, UP, 0)
    apply(state, DEAD, 10 * DAY_MS)
    absences.restart(state)
    assert state.absent_since == state.critical_since == {}
    machine.raise_level(levels.OLDEST)
    assert list(state.critical_since.values()) == [10 * DAY_MS]
    assert day_of_forgetting(state, {}) == 40


def test_grants_are_dormant_with_their_host():
    registry = joined()
    table = registry.state.acl
    principals = Principals(lambda: table, "dc1")
    registry.run(grant(registry, "web"))
    rows = len(all_rows(table))
    registry.run(AbsentSuspend(nodes=("n1",), absent_ms=0))
    assert len(all_rows(table)) == rows - 3
    registry.run(grant(registry, "web", user="later"))
    assert all(principals.find(it, 0).is_dormant for it in ("host", "app", "later"))
    registry.run(UP)
    assert not any(principals.find(it, 0).is_dormant for it in ("host", "app", "later"))


def test_a_full_table_admits_servers_and_people(monkeypatch):
    registry = joined()
    monkeypatch.setattr(writes, "TOKENS_MAX", 3)
    commands = (
        host_admit(invited(registry, "s", server=True), "s2", "server", 0),
        person_admit(invited(registry, "p", user="ops"), "person", 0),
    )
    for command in commands:
        assert apply(registry.state, command, 0).result is True


@pytest.mark.parametrize(
    ("days", "tokens_max", "spans"), [(29, 100, []), (31, 100, ["30d"]), (2, 3, ["1d"])]
)
def test_the_warning_names_a_time_that_makes_room(days, tokens_max, spans, monkeypatch):
    now = Moment(joined().state, 0.0)
    monkeypatch.setattr(problems, "ABSENT_HOSTS_MIN", 1)
    monkeypatch.setattr(problems, "TOKENS_MAX", tokens_max)
    monkeypatch.setattr(writes, "TOKENS_MAX", tokens_max)
    found = problems.absent_hosts(lambda: days * DAY_MS, now)
    assert [each.remedy.split("`")[1].split()[-1] for each in found] == spans


def test_a_missing_host_is_only_a_warning_once_it_is_dormant():
    registry = joined()
    for warning in (False, True):
        found = filter(None, away_problems(registry.state))
        assert [(each.code, each.warning) for each in found] == [("host_missing", warning)]
        registry.run(AbsentSuspend(nodes=("n1",), absent_ms=0))
