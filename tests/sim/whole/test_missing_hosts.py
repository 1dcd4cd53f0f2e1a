"""Joined hosts that stop, with and without a drain."""

from functools import partial
from types import SimpleNamespace

import pytest
from structlog.testing import capture_logs

from raftreg.core.access.host_tokens import host_admit
from raftreg.schema.access.joining import HOSTS_PATH
from raftreg.server.catalog import away
from tests.core.access.test_invitations import invited
from tests.sim.whole.drained import drain, end_drain, propose
from tests.sim.whole.run import OPERATOR
from tests.sim.whole.test_problems import alarms, listed, names

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True)


@pytest.fixture
def world(make_world):
    world = make_world(agents=2, operator=OPERATOR)
    for agent in world.agents.values():
        stop(world, agent)
        join(world, agent.name)
    world.settle()
    return world


def join(world, name):
    """Admit a host by the log: the route needs HTTPS."""
    invitation = invited(SimpleNamespace(run=partial(propose, world)), name)
    propose(world, host_admit(invitation, name, name, 0))


def stop(world, host):
    host.terminate()
    world.run_while(lambda: host.running, "the end of a process")


def hosts(world):
    return world.json(world.leader(), "GET", "problems")["Hosts"]


def test_a_stopped_host_is_missed_until_it_returns_or_is_forgotten(world):
    assert listed(world) == []
    for agent in world.agents.values():
        stop(world, agent)
    assert [each["Settling"] for each in listed(world)] == [True, True]
    world.run(30)
    assert [(it["Code"], it["Settling"]) for it in listed(world)] == [("host_missing", False)] * 2
    assert hosts(world) == {"Missing": 2, "Drained": []}
    world.agents["a1"].start()
    world.run(3)
    assert names(world) == [("host_missing", "host a2")]
    world.json(world.leader(), "DELETE", f"{HOSTS_PATH.removeprefix('/v1/')}/a2")
    assert listed(world) == []


def test_a_host_with_forget_after_s_is_not_missed(world):
    agent = world.agents["a1"]
    stop(world, agent)
    agent.settings["forget_after_s"] = 600
    world.settle()
    stop(world, agent)
    assert (listed(world), hosts(world)["Missing"]) == ([], 0)


def test_many_hosts_that_never_started_share_a_problem_and_rights_filter_them(world):
    for number in range(6):
        join(world, f"new-{number}")
    assert names(world) == [("host_missing", "cluster")]
    server, rules = world.leader(), 'node "new-1" { policy = "read" }'
    drain(world, world.agents["a1"])
    world.json(server, "PUT", "acl/policy", {"Name": "one", "Rules": rules})
    secret = world.json(server, "PUT", "acl/token", {"Policies": [{"Name": "one"}]})["SecretID"]
    found = world.json(server, "GET", "problems", token=secret)
    assert (found["Problems"], found["Hosts"]) == ([], {"Missing": 1, "Drained": []})


def test_drained_hosts_raise_no_alarm_until_they_are_overdue(world, monkeypatch):
    monkeypatch.setattr(away, "OVERDUE_S", 60)
    stopped, silent = world.agents.values()
    for host in (stopped, silent):
        drain(world, host, "kernel")
    with capture_logs() as logs:
        stop(world, stopped)
        silent.kill()
        world.run(45)
    assert alarms(logs) == listed(world) == []
    assert [(it["State"], it["Reason"]) for it in hosts(world)["Drained"]] == [
        ("stopped", "kernel"),
        ("silent", "kernel"),
    ]
    world.run(30)
    assert [(it["Code"], it["Warning"]) for it in listed(world)] == [
        ("maintenance_overdue", True)
    ] * 2
    for host in (stopped, silent):
        end_drain(world, host)
    assert sorted(names(world)) == [("host_missing", "host a1"), ("host_silent", "host a2")]


def test_a_drained_server_is_settling_for_the_time_of_a_reboot(world, monkeypatch):
    monkeypatch.setattr(away, "REBOOT_S", 60)
    server = world.followers()[0]
    drain(world, server)
    stop(world, server)
    for settling in (True, False):
        world.run(40)
        found = [(it["Code"], it["Warning"], it["Settling"]) for it in listed(world)]
        assert found == [("server_silent", False, settling)]
