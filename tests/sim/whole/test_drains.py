"""Drains under crashes: no place is given twice, and none stays reserved."""

import asyncio
import json
from contextlib import nullcontext, suppress
from random import Random

import pytest

from jepsen_like.client import NoResponse, NotSent
from raftreg.core.drains import Phase, drains_of
from raftreg.model import NODE_MAINTENANCE
from raftreg.server.drains import guard, keeper
from raftreg_agent.registration.drains import HostDrains
from tests.sim.whole.client import SimClient


def put(world, host, path, *body, **params):
    assert world.request(host, "PUT", path, *body, **params).status == 200


def ask_and_forget(world, host, method, path, timeout_s):
    client = SimClient(world.addresses(), lambda: world.timeline.now, lambda *_: None)

    async def ask():
        with suppress(NotSent, NoResponse):
            await client.request(host.name, method, f"/v1/{path}", timeout_s=timeout_s)

    world.spawn(ask)


def with_api(make_world, agents, healthy_min):
    world = make_world(agents=agents)
    for agent in world.agents.values():
        put(world, agent, "agent/service/register", {"Name": "api", "Port": 80})
    block = {"Availability": {"HealthyMin": healthy_min}}
    entry = {"Kind": "service-defaults", "Name": "api", "Raftreg": block}
    world.json(world.leader(), "PUT", "config", entry)
    return world


def drains(world):
    found = drains_of(world.leader().registry.state.config)
    return {host: own[""].phase for host, own in found.items()}


def in_maintenance(world):
    return {
        name for name, it in world.agents.items() if NODE_MAINTENANCE in it.app.local.state.checks
    }


def storm(world, rounds):
    """Let all hosts ask at once, while askers and leaders die. Return the most hosts out."""
    rng, most, most_servers = Random(world.seed), 0, 0
    hosts = [*world.agents.values(), *world.servers.values()]
    for number in range(rounds):
        method = "PUT" if number % 2 else "DELETE"
        for host in rng.choices(hosts, k=3 * len(hosts)):
            # A short time limit is the crash of the asking command.
            timeout_s = rng.choice((0.005, 0.02, 10))
            ask_and_forget(world, rng.choice(hosts), method, f"drain/{host.name}", timeout_s)
        world.run(rng.uniform(0, 0.05))
        if (leader := world.leader()) and rng.random() < 0.5:
            rng.choice((leader.kill, leader.lose_power, lambda it=leader: it.pause(1.5)))()
        for step in range(30):
            world.run(0.1)
            if step == 10:
                world.start()
            most = max(most, len(in_maintenance(world)))
            if world.leader():
                most_servers = max(most_servers, len(drains(world).keys() & world.servers))
    return most, most_servers


def test_no_place_is_given_twice_and_none_stays_reserved(make_world):
    world = with_api(make_world, agents=4, healthy_min=2)
    assert storm(world, 12) == (2, 1)
    world.settle()
    world.run(5)
    left = drains(world)
    assert set(left.values()) <= {Phase.ACTIVE}
    assert left.keys() - world.servers.keys() == in_maintenance(world)
    for name in left:
        world.json(world.leader(), "DELETE", f"drain/{name}")
    world.run(5)
    assert (drains(world), in_maintenance(world)) == ({}, set())


def test_the_storm_finds_a_leader_that_decides_in_parallel(make_world, monkeypatch):
    init = keeper.DrainKeeper.__init__

    def without_lock(self, *parts):
        init(self, *parts)
        self._lock = nullcontext()
        self._settle = lambda _: asyncio.sleep(0)

    monkeypatch.setattr(keeper.DrainKeeper, "__init__", without_lock)
    assert storm(with_api(make_world, agents=4, healthy_min=2), 12)[0] > 2


def test_a_drain_that_its_agent_ignores_gives_its_place_back(make_world, monkeypatch):
    monkeypatch.setattr(HostDrains, "take", lambda *_: None)
    world = with_api(make_world, agents=2, healthy_min=1)
    world.json(world.leader(), "PUT", "drain/a1")
    assert world.request(world.leader(), "PUT", "drain/a2").status == 409
    world.run(keeper.RENEWALS_MAX + 10)
    assert world.request(world.leader(), "PUT", "drain/a2").status == 200


def test_a_service_that_is_left_without_an_instance_is_named(make_world):
    world = with_api(make_world, agents=2, healthy_min=0)
    named = []
    for host in ("a1", "a2"):
        world.json(world.leader(), "PUT", f"drain/{host}")
        world.run(3)
        notes = world.json(world.leader(), "GET", f"drain/{host}")["Notes"]
        named.append(any(each.startswith("api has no other healthy instance") for each in notes))
    assert named == [False, True]


def test_consuls_route_ends_a_drain_and_is_never_refused(make_world):
    world = with_api(make_world, agents=2, healthy_min=1)
    a1, a2 = world.agents.values()
    world.json(a2, "PUT", "drain/a1", reason="kernel")
    world.run(3)
    assert a1.app.local.state.checks[NODE_MAINTENANCE].definition.notes == "kernel"
    put(world, a2, "agent/maintenance", enable="true")
    put(world, a1, "agent/maintenance", enable="false")
    world.run(3)
    assert (drains(world), in_maintenance(world)) == ({}, {"a2"})
    world.json(a1, "DELETE", "drain/a2")
    world.run(3)
    assert (drains(world), in_maintenance(world)) == ({}, set())


def test_a_drained_leader_hands_over_and_a_second_server_must_wait(world):
    leader, (second, _) = world.leader(), world.followers()
    world.json(second, "PUT", f"drain/{leader.name}")
    world.run(4)
    assert world.leader() not in (leader, None)
    refused = world.request(second, "PUT", f"drain/{second.name}")
    assert refused.status == 409
    assert f"{leader.name} is in maintenance".encode() in refused.body


@pytest.mark.parametrize(("force", "status"), [("false", 409), ("true", 200)])
def test_a_server_is_refused_while_another_one_is_down(world, force, status):
    dead, other = world.followers()
    dead.kill()
    world.run(4)
    assert world.request(other, "PUT", f"drain/{other.name}", force=force).status == status


def test_the_end_of_a_drain_reaches_a_host_that_was_down(make_world):
    world = with_api(make_world, agents=2, healthy_min=1)
    a1, a2 = world.agents.values()
    world.json(a2, "PUT", "drain/a1")
    world.run(3)
    a1.kill()
    world.run(10)
    assert json.loads(world.request(a2, "DELETE", "drain/a1").body)["Phase"] == "ending"
    world.settle()
    world.run(5)
    assert (drains(world), in_maintenance(world)) == ({}, set())


def test_a_service_below_its_minimum_is_a_problem(make_world):
    world = with_api(make_world, agents=2, healthy_min=2)
    world.json(world.leader(), "PUT", "drain/a1", force="true")
    world.run(10)
    assert world.json(world.leader(), "GET", "problems")["Problems"] == []
    world.run(25)
    (found,) = world.json(world.leader(), "GET", "problems")["Problems"]
    assert found["Code"] == "too_few_instances"
    assert found["Fact"].startswith("api has 1 healthy instance, and needs 2")


def test_a_service_that_has_not_returned_keeps_its_last_instance(make_world, monkeypatch):
    monkeypatch.setattr(guard, "RETURN_S", 10.0)
    world = make_world(agents=2)
    a1, a2 = world.agents.values()
    for agent in (a1, a2):
        put(world, agent, "agent/service/register", {"Name": "db", "Port": 80})
    for is_back in (True, False):
        world.json(a2, "PUT", "drain/a1")
        world.run(3)
        put(world, a1, "agent/service/deregister/db")
        world.json(a2, "DELETE", "drain/a1")
        world.run(guard.RETURN_S + 15)
        assert b"It has not returned to a1." in world.request(a2, "PUT", "drain/a2").body
        (found,) = world.json(a2, "GET", "problems")["Problems"]
        assert (found["Code"], found["Warning"]) == ("service_not_returned", True)
        if is_back:
            put(world, a1, "agent/service/register", {"Name": "db", "Port": 80})
        else:
            world.json(a2, "DELETE", "drain/a1", force="true")
        world.run(3)
        assert drains(world) == {}


def test_a_drained_server_may_not_stop_once_another_one_has_died(world):
    drained, other = world.followers()
    world.json(other, "PUT", f"drain/{drained.name}")
    world.run(4)
    assert world.json(drained, "GET", f"drain/{drained.name}")["Remaining"] == []
    other.kill()
    world.run(4)
    (left,) = world.json(drained, "PUT", f"drain/{drained.name}")["Remaining"]
    assert f"{other.name} is silent" in left


def test_connections_are_counted_anew_for_an_instance_that_was_out_before(make_world, monkeypatch):
    monkeypatch.setattr("raftreg_agent.registration.drains._connections", lambda *_: {"api": 2})
    world = with_api(make_world, agents=2, healthy_min=1)
    a1 = world.agents["a1"]
    put(world, a1, "agent/maintenance", enable="true")
    world.json(a1, "PUT", "drain/a1")
    world.run(10)
    assert "has not counted" in world.json(a1, "GET", "drain/a1")["Remaining"][0]
    world.run(3)
    assert world.json(a1, "GET", "drain/a1")["Remaining"] == ["api has 2 open connections."]


def test_the_drain_of_a_host_without_a_token_outlasts_its_stop_but_not_for_ever(make_world):
    world = make_world({"reap_after_s": 60.0}, agents=2)
    a1, a2 = world.agents.values()
    for agent in (a1, a2):
        put(world, agent, "agent/service/register", {"Name": "db", "Port": 80})
    world.json(a2, "PUT", "drain/a1")
    world.run(3)
    a1.terminate()
    world.run(10)
    assert "a1" not in world.leader().registry.state.catalog.nodes
    assert b"In maintenance: a1." in world.request(a2, "PUT", "drain/a2").body
    world.run(60)
    assert drains(world) == {}
