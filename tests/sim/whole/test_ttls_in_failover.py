"""Locks and keys with a TTL survive the death of servers, and end no sooner than their TTL."""

TTL = "10s"
#: The TTL on the fastest clock of the simulator.
EARLIEST_S = 10 / 1.03


def test_a_lock_survives_the_death_of_the_leader_and_ends_on_time(world):
    agent, other = world.agents.values()
    session = world.json(agent, "PUT", "session/create", {"TTL": TTL, "LockDelay": "0s"})["ID"]
    contender = world.json(other, "PUT", "session/create", {"TTL": "10m"})["ID"]
    assert world.json(agent, "PUT", "kv/lock", acquire=session)

    def is_refused():
        return not world.json(other, "PUT", "kv/lock", acquire=contender)

    world.leader().kill()
    assert world.json(agent, "GET", "kv/lock")[0]["Session"] == session
    assert is_refused()
    renewed_s = world.timeline.now
    assert world.json(agent, "PUT", f"session/renew/{session}")[0]["ID"] == session

    world.settle()
    world.leader().kill()
    world.run_while(is_refused, "the end of the lock")
    assert world.timeline.now - renewed_s >= EARLIEST_S
    assert world.json(agent, "GET", "kv/lock")[0]["Session"] == contender
    assert world.json(agent, "GET", f"session/info/{session}") == []


def test_a_key_ends_in_its_time_over_the_death_of_leaders(world):
    agent = world.agents["a1"]
    assert world.json(agent, "PUT", "kv/k", b"alive", ttl=TTL)
    assert world.json(agent, "GET", "kv/k")[0]["TTL"] == TTL
    index = world.request(agent, "GET", "kv/k").index

    world.leader().kill()
    assert world.json(agent, "PUT", "kv/k", renew="")
    world.settle()
    renewed_s = world.timeline.now
    assert world.json(agent, "PUT", "kv/k", renew="")

    world.leader().kill()
    watched = world.request(agent, "GET", "kv/k", index=str(index), wait="5m")
    assert (watched.status, watched.body) == (404, b""), "a renewal wakes no watch"
    assert watched.index > index
    assert world.timeline.now - renewed_s >= EARLIEST_S
    assert not world.json(agent, "PUT", "kv/k", renew="")


def test_keys_keep_the_rest_of_their_ttl_over_the_death_of_all_servers(world):
    agent = world.agents["a1"]
    assert world.json(agent, "PUT", "kv/short", ttl=TTL)
    assert world.json(agent, "PUT", "kv/long", ttl="1h")
    for server in world.servers.values():
        server.kill()
    world.settle()

    assert world.request(agent, "GET", "kv/long").headers["x-raftreg-expires-in"].startswith("59m")
    assert world.json(agent, "GET", "kv/short")
    world.run_while(lambda: world.request(agent, "GET", "kv/short").status != 404, "its end")
    for server in world.servers.values():
        assert world.json(server, "GET", "kv/long")
    assert world.json(agent, "PUT", "kv/long", b"for ever")
    assert "TTL" not in world.json(agent, "GET", "kv/long")[0]
