"""After an erasure, no file of Raft has the erased value, whatever a server did meanwhile."""

from base64 import b64encode
from json import dumps

import pytest

from raftreg.raft.snapshots import compaction, purge
from raftreg.server.writes import REQUEST_ID_HEADER

SECRET = b"hunter2-secret"


@pytest.fixture(autouse=True)
def _usual_limits(monkeypatch):
    """Those of the simulator would soon replace all files anyway."""
    monkeypatch.setattr("tests.sim.whole.world.LIMITS", compaction.CompactionLimits())


def holders(world):
    """Return the servers and files that have the secret."""
    return [
        (server.name, name)
        for server in world.servers.values()
        for name in server.disk.list()
        if SECRET in server.disk.read(name)
    ]


def leak(world):
    """Put the secret into each log, into snapshots, and into the kept result of a request."""
    leader = world.leader()
    world.json(leader, "PUT", "kv/password", SECRET)
    write = {"Verb": "set", "Key": "other", "Value": b64encode(b"1").decode()}
    operations = [{"KV": {"Verb": "get", "Key": "password"}}, {"KV": write}]
    world.json(leader, "PUT", "txn", dumps(operations).encode(), {REQUEST_ID_HEADER: "c/1/0"})
    world.run(1)
    for server in world.servers.values():
        server.replica.node._purge._start_snapshot()
    world.run(1)
    assert len(holders(world)) >= 2 * len(world.servers)


def erase(world):
    world.json(world.leader(), "DELETE", "kv/password")
    world.json(world.leader(), "DELETE", "history/values/password")


def assert_gone_and_restartable(world, limit_s=30):
    world.run_while(lambda: bool(holders(world)), "the end of the secret", limit_s)
    for server in world.servers.values():
        server.lose_power()
    world.settle()
    assert holders(world) == []
    for server in world.servers.values():
        assert world.request(server, "GET", "kv/other", raw="").body == b"1"


@pytest.mark.parametrize("size", [1, 3])
def test_a_quiet_cluster_keeps_its_leader_and_sends_no_snapshot(make_world, size):
    world = make_world(size=size)
    leak(world)
    term = world.leader().replica.status().term
    erase(world)
    world.run(10)
    assert holders(world) == []
    world.json(world.leader(), "PUT", "kv/later")
    assert world.leader().replica.status().term == term
    assert not any(it.replica.node.metrics.snapshots_installed_total for it in world.members())
    assert_gone_and_restartable(world)


def test_a_server_that_was_down_follows(make_world):
    world = make_world()
    leak(world)
    absent = world.followers()[0]
    absent.kill()
    erase(world)
    world.run(10)
    assert {name for name, _ in holders(world)} == {absent.name}
    world.settle()
    assert_gone_and_restartable(world)


@pytest.mark.parametrize("after_s", [0.1, 1.5, 2.6, 3.0, 3.4, 3.8])
def test_a_loss_of_power_in_any_step_only_delays_it(make_world, after_s):
    world = make_world(size=1)
    leak(world)
    erase(world)
    server = world.leader()
    world.run(after_s)
    server.lose_power()
    world.settle()
    assert_gone_and_restartable(world)


def test_a_restart_repeats_no_finished_round(make_world):
    world = make_world(size=1)
    leak(world)
    erase(world)
    world.run(10)
    server = world.leader()
    index = server.replica.status().last_snapshot_index
    server.kill()
    world.settle()
    world.run(10)
    assert server.replica.status().last_snapshot_index == index


def test_many_erasures_under_load_cost_few_snapshots_and_no_copy(make_world, monkeypatch):
    monkeypatch.setattr(compaction, "_REWRITE_BYTES_MAX", 0)
    world = make_world()
    leak(world)
    leader, snapshots = world.leader(), set()
    term = leader.replica.status().term
    erase(world)
    for number in range(60):
        world.json(leader, "DELETE", f"history/values/k{number}")
        world.run(purge.PAUSE_S / 60)
        snapshots.add(leader.replica.status().last_snapshot_index)
    assert len(snapshots) <= 3
    assert leader.replica.status().term == term
    assert_gone_and_restartable(world, limit_s=0.1)
