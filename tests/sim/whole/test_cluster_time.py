"""TTLs and lock delays end never early, and at most 2 s late."""

import pytest

#: 15 s on the fastest and the slowest clock of the simulator.
EARLIEST_S, LATEST_S = 15 / 1.03, 15 / 0.97 + 2


def key_with_ttl(world, host):
    assert world.json(host, "PUT", "kv/k", ttl="15s")
    return lambda at: world.request(at, "GET", "kv/k").status != 404


def lock_delay(world, host):
    first, second = (world.json(host, "PUT", "session/create", {"Checks": []})["ID"] for _ in "12")
    assert world.json(host, "PUT", "kv/k", acquire=first)
    assert world.json(host, "PUT", f"session/destroy/{first}")
    return lambda at: not world.json(at, "PUT", "kv/k", acquire=second)


@pytest.fixture(params=[key_with_ttl, lock_delay])
def start(request):
    """Give a function that starts 15 s at a host, and returns one that waits for their end."""

    def started(world, host):
        began_s, lasts = world.timeline.now, request.param(world, host)

        def duration_s():
            world.run_while(lambda: world.leader() is None, "an election")
            while lasts(world.leader()) and world.timeline.now < began_s + 40:
                world.run(0.25)
            return world.timeline.now - began_s

        return duration_s

    return started


def restart_after_a_quiet_time(world, server, seconds):
    server.kill()
    world.run(seconds)
    server.start()
    world.run(0.3)


def test_steady_writes_do_not_slow_the_time(make_world, start):
    world = make_world(size=1)
    server = world.leader()
    server.disk._sync_delay_s = (0.05, 0.05)

    async def write():
        async with world.client(server) as client:
            while True:
                await client.kv.put("other", "v")

    duration_s = start(world, server)
    for _ in range(2):
        world.spawn(write)
    assert EARLIEST_S <= duration_s() <= LATEST_S


def test_a_restarted_follower_shortens_nothing(make_world, start):
    world = make_world()
    follower = world.followers()[0]
    restart_after_a_quiet_time(world, follower, 22)
    assert EARLIEST_S <= start(world, follower)() <= LATEST_S


def test_a_successor_continues_from_the_time_of_a_restarted_leader(make_world, start):
    """The others have counted 20 s more than the restarted server, which only can be elected."""
    world = make_world()
    leader = world.leader()
    world.network.cut_off(leader.name)
    world.network.cut(*(follower.name for follower in world.followers()))
    leader.replica.node.record_time()
    world.run(0.2)
    restart_after_a_quiet_time(world, leader, 20)
    third = next(server for server in world.servers.values() if server is not leader)
    world.network.heal()
    world.network.cut_off(third.name)  # otherwise its vote could take a detour
    world.run_while(lambda: world.leader() is not leader, "an election")
    world.network.heal()
    world.run(4)
    duration_s = start(world, leader)
    leader.kill()
    assert EARLIEST_S <= duration_s() <= LATEST_S


def test_a_restart_of_all_servers_does_not_repeat_a_quiet_time(make_world, start):
    world = make_world(size=1)
    duration_s = start(world, world.leader())
    world.run(10)
    restart_after_a_quiet_time(world, world.leader(), 0)
    assert EARLIEST_S <= duration_s() <= LATEST_S
    last = world.leader().replica.status().last_log_index
    world.run(5)
    assert world.leader().replica.status().last_log_index <= last + 1, "nothing waits for a time"
