"""Responses of a server that reaches no quorum, and its return."""


def assert_refused(response):
    assert response.status == 500, response
    assert response.body.startswith(b"No cluster leader"), response


def test_a_server_that_was_cut_off_does_not_depose_the_leader(world):
    """Meanwhile the majority takes writes, and the follower answers only stale reads."""
    leader, follower = world.leader(), world.followers()[0]
    term = leader.member.term_seen

    world.network.cut_off(follower.name, clients=(world.clients.name,))
    world.run(10)  # many election timeouts
    assert world.json(leader, "PUT", "kv/k")
    assert_refused(world.request(follower, "GET", "kv/k"))
    assert world.request(follower, "GET", "kv/k", stale="").status == 404

    world.network.heal()
    world.run(10)
    assert world.json(follower, "GET", "kv/k")
    assert world.leader() is leader
    assert {each.member.node.status().term for each in world.servers.values()} == {term}


def test_reads_and_writes_are_refused_and_stale_reads_say_so(world):
    """An agent does not wait for ever, so the outcome of its write may be unknown."""
    (left, *dead), agent = world.servers.values(), world.agents["a1"]
    assert world.json(left, "PUT", "kv/before", b"1")
    for server in dead:
        server.kill()
    world.run(3)

    assert world.json(left, "GET", "status/leader") == ""
    assert_refused(world.request(left, "PUT", "kv/refused"))
    assert world.request(agent, "PUT", "kv/perhaps").status == 500
    for host in (left, agent):
        assert_refused(world.request(host, "GET", "kv/before"))
        assert_refused(world.request(host, "GET", "catalog/nodes"))
        stale = world.request(host, "GET", "kv/before", raw="", stale="")
        assert (stale.status, stale.body) == (200, b"1")
        assert stale.headers["x-consul-knownleader"] == "false"
        assert world.json(host, "GET", "catalog/nodes", stale="")

    world.settle()
    assert world.request(left, "GET", "kv/refused").status == 404


def test_an_unknown_outcome_says_so_and_a_retry_takes_effect_once(world):
    """The followers fall silent just before a write."""
    leader, followers = world.leader(), world.followers()
    assert world.json(leader, "PUT", "kv/k", b"first")
    index = str(world.json(leader, "GET", "kv/k")[0]["ModifyIndex"])
    write = ("PUT", "kv/k", b"second", {"X-Raftreg-Request-Id": "client/1/1"})

    for server in followers:
        server.loop.pause()
    unknown = world.request(leader, *write, cas=index)
    assert unknown.status == 500
    assert b"may still commit" in unknown.body
    for server in followers:
        server.loop.resume()
    world.settle()

    for server in (*followers, leader):
        assert world.json(server, *write, cas=index) is True
    assert world.json(leader, "PUT", "kv/k", b"third")
    assert world.json(leader, *write, cas=index) is True
    assert world.request(leader, "GET", "kv/k", raw="").body == b"third"
