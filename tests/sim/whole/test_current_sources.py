"""Reads, watches and views whose source is cut off, slow or empty (ADR 7)."""

import itertools
from base64 import b64encode
from random import Random

import pytest

from jepsen_like.client import NoResponse
from tests.sim.whole.client import SimClient
from tests.sim.whole.run import OPERATOR

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True)

KEY, WEB = "kv/k", "health/service/web"
#: Reads with and without the fast path.
READS = (
    (KEY, {"consistent": ""}),
    (KEY, {"recurse": ""}),
    (WEB, {}),
    ("catalog/services", {}),
)


def write(world, value, host=None):
    """Change the result of all `READS`."""
    host = host or world.leader()
    world.json(host, "PUT", KEY, value.encode())
    service = {"Service": "web", "Tags": [value]}
    world.json(
        host, "PUT", "catalog/register", {"Node": "x", "Address": "10.9.9.9", "Service": service}
    )


def watch(world, host, path, wait="300s", **params):
    index = world.request(host, "GET", path, **params).headers["x-consul-index"]
    responses = world.send(host, "GET", path, timeout_s=400, index=index, wait=wait, **params)
    world.run(0.05)
    return responses


def watches(world, *hosts):
    return [watch(world, host, path, **params) for host in hosts for path, params in READS]


def statuses(waiting):
    """Return the statuses of requests; None stands for those without a response."""
    return {responses[0].status if responses else None for responses in waiting}


def assert_all_see(waiting):
    assert statuses(waiting) == {200}
    assert all(b"new" in each.body or b64encode(b"new") in each.body for (each,) in waiting)


def attach(world, agent, server):
    """Let an agent use one server for everything."""
    url = f"http://{server.machine.address}:8500"
    for client in agent.app.connections.clients:
        client.prefer(url)
    agent.app.view.move()
    world.run(1.5)
    assert agent.app.view.address == url


def cut_from_peers(world, server):
    for other in world.servers:
        world.network.cut(server.name, other)


def client_of(world):
    return SimClient(world.addresses(), lambda: world.timeline.now, lambda *_: None)


def resolve(world, host):
    async def ask():
        try:
            return await client_of(world).resolve(host.name, "web.service.consul", "A", 5)
        except NoResponse as error:
            return str(error).split()[-1]

    found = world.spawn(ask)
    world.run_while(lambda: not found, "a DNS query")
    return found[0]


@pytest.mark.parametrize("role", ["leader", "follower", "agent"])
def test_watches_of_a_cut_off_host_fail_unless_they_are_stale(world, role):
    """Go's `api.Lock` learns of a loss only so, and repeats the read before it gives up."""
    hosts = {"leader": world.leader(), "follower": world.followers()[0]}
    host = hosts.get(role, world.agents["a1"])
    write(world, "old")
    waiting = [*watches(world, host), watch(world, host, "event/list")]
    stale = [watch(world, host, path, stale="") for path in (KEY, WEB)]

    world.network.cut_off(host.name, clients=(world.clients.name,))
    world.run(3.5)
    assert statuses(waiting) == {None}
    write(world, "new")
    world.run(2)
    assert statuses(waiting) == {500}
    for _ in range(3):
        repeated = [world.send(host, "GET", KEY, **params) for _, params in READS[:2]]
        world.run(0.4)
        assert statuses(repeated) == {500}
        world.run(2)

    world.network.heal()
    world.run(8)
    assert_all_see(stale)
    waiting = watches(world, host)
    world.run(6)
    assert statuses(waiting) == {None}


def test_a_watch_that_ends_soon_after_a_cut_has_the_age(world):
    follower = world.followers()[0]
    waiting = watch(world, follower, KEY, wait="2s", consistent="")
    cut_from_peers(world, follower)
    world.run(3)
    assert int(waiting[0].headers["x-consul-lastcontact"]) > 1500
    assert waiting[0].headers["x-consul-knownleader"] == "false"


FAULTS = {
    "cut from its peers": cut_from_peers,
    "cut from the agent": lambda world, server: world.network.cut(server.name, "a1"),
    "hung disk": lambda _, server: server.disk.hang(),
    "paused": lambda _, server: server.pause(100),
}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("has_view", [True, False])
def test_watches_and_reads_of_an_agent_leave_a_useless_server(world, fault, has_view):
    """A view may be refused, or wait long for its turn in a large fleet."""
    agent, server = world.agents["a1"], world.followers()[0]
    write(world, "old")
    attach(world, agent, server)
    waiting = [*watches(world, agent), watch(world, agent, KEY, stale="")]
    if has_view:
        waiting.append(watch(world, agent, WEB, stale=""))
    else:
        view = next(task for task in agent.app._parts._running if task.get_name() == "view")
        agent.loop.call_soon(view.cancel)

    FAULTS[fault](world, server)
    write(world, "new")
    world.run(6)
    assert_all_see(waiting)
    if has_view:
        assert world.request(agent, "GET", KEY, stale="", raw="").body == b"new"


def test_a_hung_disk_keeps_no_dead_instance_in_discovery(make_world):
    world = make_world(agents=2, with_dns=True)
    (agent, dying), server = world.agents.values(), world.followers()[0]
    world.request(dying, "PUT", "agent/service/register", {"Name": "web"})
    attach(world, agent, server)
    assert resolve(world, agent) == [dying.machine.address]

    server.disk.hang()
    dying.lose_power()
    world.run_while(lambda: resolve(world, agent) != [], "the end of the instance", 9)
    read = world.send(agent, "GET", WEB, passing="")
    world.run(0.5)
    assert [each.body for each in read] == [b"[]"], "reads have left the server with the view"
    assert int(world.request(server, "GET", WEB, stale="").headers["x-consul-lastcontact"]) > 3000


@pytest.mark.parametrize("ending", ["terminate", "kill", "lose_power"])
def test_an_election_breaks_no_watch(world, ending):
    agent, leader = world.agents["a1"], world.leader()
    write(world, "old")
    attach(world, agent, leader)
    waiting = watches(world, agent, *world.followers())
    short = watch(world, agent, KEY, wait="20s")
    world.run(10)

    getattr(leader, ending)()
    world.run(12)
    assert statuses([short]) == {200}, "the next server waits only for the remaining time"
    assert statuses(waiting) <= {None, 200}
    waiting = [each for each in waiting if not each]
    write(world, "new")
    world.run(0.5)
    assert_all_see(waiting)


@pytest.mark.parametrize("slow", ["disks", "network"])
def test_a_slow_cluster_keeps_its_watches(world, slow):
    agent = world.agents["a1"]
    write(world, "old")
    hosts = (agent, *world.servers.values())
    waiting = [watch(world, host, path) for host in hosts for path in (KEY, WEB)]
    for one, other in itertools.combinations(hosts, 2):
        if slow == "disks":
            other.disk.stall(2)
        else:
            world.network.slow(one.name, other.name, round_trip_s=0.6)
    agent.app.view.move()

    for number in range(40):
        world.send(hosts[1 + number % 3], "PUT", "kv/other")
        world.run(0.7)
    assert statuses(waiting) == {None}
    assert agent.app.view.address


@pytest.mark.parametrize(("name", "path"), [("n1", WEB), ("a1", WEB), ("a1", "kv/?recurse")])
def test_event_streams_of_a_cut_off_host_end(world, name, path):
    async def follow():
        try:
            accept = {"Accept": "text/event-stream"}
            await client_of(world).request(name, "GET", f"/v1/{path}", headers=accept, timeout_s=99)
        except NoResponse:
            return

    ended = world.spawn(follow)
    world.run(6)
    assert not ended
    world.network.cut_off(name, clients=(world.clients.name,))
    world.run(11)
    assert ended


def test_an_empty_server_claims_nothing(make_world):
    world = make_world(agents=1, with_dns=True)
    agent, server = world.agents["a1"], world.followers()[0]
    write(world, "old")
    attach(world, agent, server)
    cut_from_peers(world, server)
    server.wipe()
    world.run(3)

    for path in (KEY, WEB, "catalog/nodes", "session/list", "snapshot"):
        assert world.request(server, "GET", path, stale="").status == 500
        assert world.request(server, "GET", path, stale="", index="9").status == 500
    assert world.request(server, "GET", WEB, cached="").status == 500
    assert resolve(world, server) == "SERVFAIL"
    assert world.request(server, "GET", "operator/raft/configuration", stale="").status == 200
    assert world.json(agent, "GET", KEY, stale="", recurse="")

    world.network.heal()
    world.run(15)
    assert world.json(server, "GET", KEY, stale="")
    assert resolve(world, server) == ["10.9.9.9"]


def test_a_server_that_restarts_without_a_quorum_answers_from_its_data(make_world):
    world = make_world(agents=1, with_dns=True)
    write(world, "old")
    world.run(1)
    for server in world.servers.values():
        server.kill()
    server.start()
    world.run(8)

    for host in (server, world.agents["a1"]):
        response = world.request(host, "GET", KEY, stale="", raw="")
        assert (response.body, response.headers["x-consul-lastcontact"]) == (b"old", "2147483647")
        assert resolve(world, host) == ["10.9.9.9"]


def slow_down(world, agent, **line):
    for server in world.servers:
        world.network.slow(agent.name, server, **line)


def test_a_long_response_may_take_longer_than_the_timeout(world):
    agent = world.agents["a1"]
    for number in range(16):
        world.json(world.leader(), "PUT", f"kv/tree/{number}", bytes(500_000))
    slow_down(world, agent, bits_per_s=10e6)
    assert len(world.json(agent, "GET", "kv/tree/", recurse="")) == 16


def test_a_long_upload_may_take_longer_than_the_timeout(world):
    agent = world.agents["a1"]
    slow_down(world, agent, bits_per_s=0.6e6)
    assert world.json(agent, "PUT", KEY, bytes(500_000))


def test_the_first_view_arrives_over_a_slow_line(world):
    agent, rng = world.agents["a1"], Random(0)
    agent.kill()
    for number in range(60):
        meta = {f"m{key}": rng.randbytes(250).hex() for key in range(60)}
        node = {"Node": f"x{number}", "Address": "10.9.9.9", "NodeMeta": meta}
        world.json(world.leader(), "PUT", "catalog/register", node)
    slow_down(world, agent, bits_per_s=1e6, round_trip_s=0.6)
    agent.settings["data_dir"] = ""
    agent.start()
    world.run(20)
    assert "x59" in agent.app.view.catalog.nodes


@pytest.mark.parametrize("sync_s", [1.0, 1.4, 2.0, 2.4, 3.0])
def test_no_write_of_an_agent_fails_when_the_disk_of_its_server_becomes_slow(make_world, sync_s):
    """That server confirms the token late, or refuses after almost the time of an attempt."""
    world = make_world(agents=1, operator=OPERATOR)
    (agent,), slow = world.agents.values(), world.followers()[0]
    attach(world, agent, slow)
    slow.disk.stall(sync_s)
    waiting = []
    for number in range(60):
        waiting.append(world.send(agent, "PUT", f"kv/{number}"))
        world.run(0.1)
    world.run(10)
    assert statuses(waiting) == {200}
