"""A slow or broken path costs no live host its lease."""

import asyncio
from contextlib import closing, suppress
from itertools import combinations, product
from random import Random

import pytest

TOKEN = "11111111-2222-3333-4444-555555555555"
BALANCER_PORT = 30501

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True, ids="seed-{}".format)


def lost_leases(world):
    """Return the hosts whose lease has ended at any time."""
    lines = [line.partition("says lease_lost")[2] for line in world.notes]
    return {name for name in world.addresses() for line in lines if name in line}


def assert_reports_a_check(world, host, within_s):
    """Register a check at a host, and let it fail; the registry must get both in time."""
    check = {"Name": "job", "TTL": "1h", "Status": "passing"}
    for status, request in (("passing", ("register", check)), ("critical", ("fail/job",))):
        world.send(host, "PUT", f"agent/check/{request[0]}", *request[1:])
        world.run(within_s)
        assert world.leader().registry.state.catalog.check(host.name, "job").status.value == status


def assert_is_served(agent):
    local = agent.app.local
    assert local.lease.held
    assert not local.lease.failing
    assert not local.registrar.outage.lasts
    assert agent.app.view.address


# --- one address for all servers


def behind_a_balancer(world, choose=None, further=()):
    """Restart the agents with one address, of a TCP proxy without health checks.

    Args:
        world: The cluster. Its agents lose their routes to the servers.
        choose: Returns the server of the next connection; None: a random one.
        further: Further addresses in `join`.
    """
    rng, servers = Random(world.seed), list(world.servers.values())

    async def pump(reader, writer):
        with closing(writer), suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def relay(reader, writer):
        server = choose() if choose else rng.choice(servers)
        with closing(writer), suppress(OSError):
            far = await asyncio.open_connection(server.machine.address, 8500)
            await asyncio.gather(pump(reader, far[1]), pump(far[0], writer))

    address = world.clients.machine.address
    world.spawn(lambda: asyncio.start_server(relay, address, BALANCER_PORT))
    for agent in world.agents.values():
        agent.kill()
        agent.settings["join"] = (f"{address}:{BALANCER_PORT}", *further)
        for server in servers:
            world.network.cut(agent.name, server.name)
    world.start()


@pytest.mark.parametrize("fault", ["lose_power", "kill", "cut_from_peers"])
def test_behind_a_balancer_each_server_can_be_lost_in_turn(make_world, fault):
    world = make_world(agents=3)
    behind_a_balancer(world)
    world.run(10)
    for server in (*world.followers(), world.leader()):
        if fault == "cut_from_peers":
            world.network.cut_off(server.name, clients=(world.clients.name,))
        else:
            getattr(server, fault)()
        world.run(10)
        for agent in world.agents.values():
            assert_is_served(agent)
        for other in world.servers:
            world.network.path(server.name, other).open()
            world.network.path(other, server.name).open()
        world.start()
        world.run(10)
    assert not lost_leases(world) & world.agents.keys()


def test_addresses_without_a_route_in_join_get_no_renewals(make_world):
    """Version 0.3 wrote them beside the address of an invitation."""
    world = make_world(agents=3)
    behind_a_balancer(world, further=world.server_addresses())
    world.run(15)
    world.notes.clear()
    for agent in world.agents.values():
        assert [f":{BALANCER_PORT}" in url for url in agent.app.servers.urls] == [True, True]
    world.leader().lose_power()
    world.run(8)
    assert not lost_leases(world) & world.agents.keys()


def test_a_dial_that_the_balancer_passes_to_a_lost_server_holds_up_no_other(make_world):
    world = make_world(agents=1)
    lost = world.followers()[0]
    world.network.cut_off(lost.name)
    first = iter([lost])
    behind_a_balancer(world, lambda: next(first, world.leader()))
    world.run(3)
    assert_is_served(world.agents["a1"])


def test_an_address_of_only_one_server_is_dialled_ever_more_rarely(make_world):
    world = make_world(agents=1)
    dials = []
    behind_a_balancer(world, lambda: dials.append(1) or world.leader())
    world.run(60)
    assert len(dials) < 15
    assert world.agents["a1"].app.local.lease.failures_total == 0


# --- slow lines and disks


@pytest.mark.parametrize("also_between_servers", [False, True])
def test_hosts_are_served_with_round_trips_of_600_ms(make_world, also_between_servers):
    world = make_world(agents=2, operator=TOKEN)
    stays, restarts = world.agents.values()
    pairs = list(product(world.agents, world.servers))
    for pair in pairs + list(combinations(world.servers, 2)) * also_between_servers:
        world.network.slow(*pair, round_trip_s=0.6)
    restarts.kill()
    world.run(5)
    restarts.start()
    world.run(20)
    dials = stays.app.connections.links.dials_total

    assert_reports_a_check(world, restarts, within_s=6)
    assert_is_served(stays)
    assert_is_served(restarts)
    assert stays.app.connections.links.dials_total == dials
    assert lost_leases(world) == {restarts.name}
    assert world.json(world.leader(), "GET", "health/state/critical")[0]["CheckID"] == "job"


def test_a_far_agent_outlasts_the_loss_of_its_server(make_world):
    world = make_world(agents=4, operator=TOKEN)
    for pair in product(world.agents, world.servers):
        world.network.slow(*pair, round_trip_s=0.6)
    for server in (*world.followers(), world.leader()):
        world.settle()
        world.run(5)
        server.lose_power()
        world.run(8)
    assert not lost_leases(world) & world.agents.keys()


@pytest.mark.parametrize("fault", ["all slow", "follower hangs", "leader hangs"])
def test_hosts_are_served_while_disks_are_slow(make_world, fault):
    world = make_world(agents=3, operator=TOKEN)
    if fault == "all slow":
        for server in world.servers.values():
            server.disk.stall(2)
    else:
        (world.leader() if fault == "leader hangs" else world.followers()[0]).disk.hang()
    for _ in range(10):
        world.send(world.agents["a2"], "PUT", "kv/k")
        world.run(1)

    assert_reports_a_check(world, world.agents["a1"], within_s=12)
    for agent in world.agents.values():
        assert_is_served(agent)
    assert not lost_leases(world)


def test_8_mb_in_each_direction_of_a_slow_line_cost_no_renewal(make_world):
    world = make_world(agents=1)
    agent = world.agents["a1"]
    for server in world.servers:
        world.network.slow(agent.name, server, bits_per_s=10e6)
    dials, failures = agent.app.connections.links.dials_total, agent.app.local.lease.failures_total

    for number in range(16):
        assert world.json(agent, "PUT", f"kv/big/{number}", bytes(500_000))
    world.request(agent, "GET", "kv/big", recurse="")

    assert (agent.app.connections.links.dials_total, agent.app.local.lease.failures_total) == (
        dials,
        failures,
    )
    assert not lost_leases(world)


# --- one broken path between servers


@pytest.mark.parametrize("operator", ["", TOKEN], ids=["open", "access control"])
def test_a_follower_without_a_path_to_the_leader_serves_its_host(make_world, operator):
    world = make_world(operator=operator)
    leader, (follower, third) = world.leader(), world.followers()
    term = leader.member.term_seen
    session = world.json(follower, "PUT", "session/create", {"TTL": "10s"})["ID"]

    world.network.cut(leader.name, follower.name)
    for _ in range(3):
        assert world.json(follower, "PUT", f"session/renew/{session}")
        world.run(4)
    assert_reports_a_check(world, follower, within_s=1)
    assert world.json(follower, "PUT", "kv/lock", acquire=session)
    assert world.json(follower, "GET", "kv/lock")[0]["Session"] == session
    assert leader.replica.status().detours == {follower.server_id: third.server_id}

    world.network.heal()
    world.run(5)
    assert not any(server.replica.status().detours for server in world.servers.values())
    assert (world.leader(), leader.member.term_seen) == (leader, term)
    assert not lost_leases(world)


def test_a_detour_moves_when_its_relay_is_lost(make_world):
    world = make_world(size=5)
    leader, follower = world.leader(), world.followers()[0]
    world.network.block(leader.name, follower.name)
    world.run(7)
    via = leader.replica.status().detours[follower.server_id]
    (relay,) = (server for server in world.followers() if server.server_id == via)
    relay.lose_power()
    world.run(5)
    assert lost_leases(world) == {relay.name}


def test_a_detour_ends_when_the_cut_moves_to_the_path_of_its_relay(make_world):
    world = make_world()
    leader, (follower, third) = world.leader(), world.followers()
    world.network.cut(follower.name, third.name)
    world.run(2)
    assert third.replica.status().detours == {follower.server_id: leader.server_id}

    world.network.heal()
    world.network.cut(leader.name, follower.name)
    world.run(6)
    assert not lost_leases(world)


def test_a_follower_that_restarts_gets_a_snapshot_by_the_detour(make_world):
    world = make_world()
    leader, follower = world.leader(), world.followers()[0]
    world.network.cut(leader.name, follower.name)
    world.run(2)
    follower.kill()
    for number in range(200):
        world.json(leader, "PUT", f"kv/{number}")
    world.run(6)
    assert not leader.replica.status().peers[follower.server_id].connected
    assert leader.member.journal.first_index > follower.member.journal.last_index

    world.settle()
    assert world.json(follower, "GET", "kv/199")
