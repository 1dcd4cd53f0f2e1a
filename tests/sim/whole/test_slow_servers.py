"""Slow is not dead: a cluster with slow disks or lines commits, reads and elects."""

import json
from itertools import combinations

import pytest
from structlog.testing import capture_logs


def slow_disks(sync_s):
    def make_slow(world, servers=None):
        for server in servers or world.servers.values():
            server.disk._sync_delay_s = (0.9 * sync_s, sync_s)

    return make_slow


def slow_lines(**line):
    def make_slow(world):
        for a, b in combinations(world.servers, 2):
            world.network.slow(a, b, **line)

    return make_slow


SLOW = {
    "syncs-0.5s": slow_disks(0.5),
    "syncs-0.7s": slow_disks(0.7),
    "syncs-2s": slow_disks(2),
    "round-trips-0.6s": slow_lines(round_trip_s=0.6),
}


def term(world):
    return max(each.replica.status().term for each in world.servers.values() if each.running)


def write_and_read_everywhere(world, size=1):
    running = [server for server in world.servers.values() if server.running]
    for writer, reader in zip(running, reversed(running), strict=True):
        value = f"{world.timeline.now:{size}}".encode()
        assert world.json(writer, "PUT", "kv/k", value)
        assert world.request(reader, "GET", "kv/k", raw="").body == value


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize("slow", SLOW)
def test_a_slow_cluster_keeps_its_leader_and_replaces_a_dead_one(make_world, slow, size):
    world = make_world(size=size)
    SLOW[slow](world)
    if "round-trips" in slow:
        world.run(5)  # the sudden delay is a silence of 0.6 s, which may cause one election
    first = term(world)
    write_and_read_everywhere(world)
    assert term(world) == first
    world.leader().kill()
    world.run_while(lambda: world.leader() is None, "an election", 15)
    write_and_read_everywhere(world)
    assert term(world) <= first + 2


def test_a_majority_with_one_slow_disk_elects_and_commits(make_world):
    world = make_world()
    slow_disks(2)(world, world.followers()[:1])
    world.leader().kill()
    world.run_while(lambda: world.leader() is None, "an election", 15)
    elected = term(world)
    for _ in range(3):
        write_and_read_everywhere(world)
    assert term(world) == elected


def test_large_values_on_slow_lines_are_sent_once_and_cause_no_election(make_world):
    world = make_world(server_settings={"raft_snapshot_threshold": 10_000})
    slow_lines(bits_per_s=5e6)(world)  # two followers share the leader's line of 10 Mbit/s
    first = term(world)
    for _ in range(3):
        write_and_read_everywhere(world, 500_000)
    assert term(world) == first
    assert world.leader().replica._journal.size_bytes // 500_000 == 9


def test_a_distant_follower_reads(make_world):
    world = make_world()
    distant = world.followers()[0]
    for name in world.servers:
        world.network.slow(distant.name, name, round_trip_s=0.54)
    write_and_read_everywhere(world)


def test_a_leader_with_a_slow_disk_hands_over(make_world):
    world = make_world()
    slow, other = world.leader(), world.followers()[0]
    slow_disks(2)(world, [slow])
    for number in range(4):
        assert world.json(other, "PUT", f"kv/{number}")
    began_s = world.timeline.now
    assert world.json(other, "PUT", "kv/k")
    assert world.timeline.now - began_s < 0.1
    assert world.leader() is not slow


def test_a_hung_disk_keeps_no_leader_in_office(make_world):
    """The leader reaches a majority only with the hung server. Three others are well."""
    world = make_world(size=5)
    leader, (hung, middle, *beyond) = world.leader(), world.followers()
    hung.disk.hang()
    for server in beyond:
        world.network.cut(leader.name, server.name)
    assert world.json(middle, "PUT", "kv/k")


@pytest.mark.parametrize("slow", ["syncs-2s", "round-trips-0.6s"])
def test_operators_change_a_slow_cluster(make_world, slow):
    world = make_world()
    SLOW[slow](world)
    write_and_read_everywhere(world)
    first, asked = term(world), world.followers()[0]
    world.json(asked, "POST", "operator/raft/transfer-leader")
    world.run_while(lambda: world.leader() is None, "the new leader")
    assert term(world) == first + 1
    asked, removed = world.followers()
    assert world.request(asked, "DELETE", "operator/raft/peer", id=removed.server_id).status == 200


def test_a_removal_succeeds_when_the_disks_have_just_become_slow(make_world):
    """The follower expects a quick commit, so it asks the leader again."""
    world = make_world()
    leader, (asked, removed) = world.leader(), world.followers()
    slow_disks(2)(world)
    assert world.request(asked, "DELETE", "operator/raft/peer", id=removed.server_id).status == 200
    tracker = leader.replica.node.configuration_tracker
    assert (len(tracker.current.servers), tracker.committed) == (2, True)


def test_the_age_of_a_follower_includes_the_queue_on_its_line(make_world):
    world = make_world()
    leader, behind = world.leader(), world.followers()[0]
    world.network.slow(leader.name, behind.name, bits_per_s=1e6)
    for number in range(40):
        assert world.json(leader, "PUT", f"kv/{number}", bytes(30_000))
    world.run(6)
    assert behind.registry.state.index < leader.registry.state.index
    assert behind.replica.state_age_s() > 5.5
    world.run_while(lambda: behind.replica.state_age_s() > 0.2, "catching up", 6)


def status_problems(world):
    found = json.loads(world.request(world.leader(), "GET", "problems").body)
    return " ".join(each["Fact"] for each in found["Problems"])


def test_status_names_slow_disks_and_paths_while_they_last(make_world):
    world = make_world(size=5)
    leader, (hung, slow, distant, _) = world.leader(), world.followers()
    hung.disk.hang()
    slow_disks(1)(world, [slow])
    world.network.slow(leader.name, distant.name, round_trip_s=0.6)
    with capture_logs() as logged:
        assert world.json(leader, "PUT", "kv/k")
        world.run(10)
    said = status_problems(world)
    assert f"The disk of {hung.name} is slow" in said
    assert f"The disk of {slow.name} is slow" in said
    assert f"the leader and {distant.name} is slow: a round trip takes 0.6 s" in said
    assert said.count("is slow") == 3
    assert [line["event"] for line in logged].count("disk_slow") == 2

    hung.disk.heal()
    slow_disks(0.001)(world)
    world.network.heal()
    assert world.json(leader, "PUT", "kv/k")
    world.run(3)
    assert status_problems(world) == ""


@pytest.mark.parametrize("size", [1, 3])
def test_a_leader_outlasts_a_stall_of_all_disks_but_not_for_ever(make_world, size):
    world = make_world(size=size)
    leader = world.leader()
    for server in world.servers.values():
        server.disk.hang()
    world.send(leader, "PUT", "kv/k")
    world.run(8)
    assert world.request(leader, "GET", "kv/k", consistent="").status == 404
    world.run_while(lambda: world.leader() is leader, "its end", 10)
