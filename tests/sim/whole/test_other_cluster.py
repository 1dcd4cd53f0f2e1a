"""An agent stays with its cluster, unless an operator moves it or rebuilds the servers."""

import pytest
from structlog.testing import capture_logs

from raftreg.remote.servers import FILE_NAME
from tests.sim.whole.leases import LeasePromises
from tests.sim.whole.process import ServerProcess
from tests.sim.whole.views import History
from tests.sim.whole.witness import Witness

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True, ids=["seed-0"])


@pytest.fixture
def world(make_world, monkeypatch):
    """Production has three servers. The agent also has the only server of staging in `join`."""
    for rules, name in ((History, "check"), (History, "check_woken"), (LeasePromises, "_expired")):
        monkeypatch.setattr(rules, name, lambda *_: None)  # it knows only one cluster for a host
    monkeypatch.setattr("raftreg.remote.servers.RETURN_EVERY_S", 10)
    world = make_world(agents=1)
    world.production, world.agent = list(world.servers.values()), world.agents["a1"]
    world.staging = world.servers["s1"] = ServerProcess(world, "s1", 1)
    world.staging.settings["join"] = ()
    found(world, [world.staging], b"staging")
    world.json(world.production[0], "PUT", "kv/name", b"production")
    return world


def found(world, servers, name):
    """Let servers begin a cluster from empty disks."""
    witness = Witness(world.timeline, world.note)
    for server in servers:
        server.kill()
    for server in servers:
        server.witness = witness
        server.wipe()
    world.run(8)
    world.json(servers[0], "PUT", "kv/name", name)


def restart(world, *join):
    world.agent.kill()
    world.agent.settings["join"] = tuple(f"{each.machine.address}:8500" for each in join)
    world.agent.start()
    world.run(8)


def cluster(world):
    """Return the name of the cluster that the agent reads from; None if there is none."""
    response = world.request(world.agent, "GET", "kv/name", raw="")
    return response.body.decode() if response.status == 200 else None


def refusals(world):
    return [each for each in world.agent.app.local.problems.all() if each.code == "other_cluster"]


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("members_in_join", [0, 3])
def test_an_outage_does_not_move_an_agent(world, restarts, members_in_join):
    join = [*world.production[:members_in_join], world.staging]
    world.staging.kill()
    restart(world, *join)
    if not members_in_join:
        world.request(world.agent, "PUT", f"agent/join/{world.production[0].machine.address}")
        world.run(5)
    world.staging.start()
    with capture_logs() as logs:
        for server in world.production:
            server.kill()
        if restarts:
            restart(world, *join)
        world.run(20)
        assert cluster(world) is None
    (problem,) = refusals(world)
    assert world.staging.machine.address in problem.fact
    assert not problem.warning
    assert [line["event"] for line in logs].count("other_cluster_refused") == 1
    world.settle()
    world.run(10)
    assert cluster(world) == "production"
    assert [row["Node"] for row in world.json(world.staging, "GET", "catalog/nodes")] == ["s1"]
    listed = world.json(world.production[0], "GET", "problems")["Problems"]
    assert [(each["Code"], each["Warning"]) for each in listed] == [("other_cluster", True)]
    world.staging.kill()
    world.run_while(lambda: refusals(world), "the end of the warning")


def test_an_edited_join_moves_an_agent_unless_it_leads_to_the_same_cluster(world):
    for members in (1, 2, 3):
        restart(world, *world.production[:members], world.staging)
        assert cluster(world) == "production"
    restart(world, world.staging)
    assert (cluster(world), refusals(world)) == ("staging", [])
    join = [world.production[0].machine.address]
    world.spawn(lambda: world.agent.app.servers.use_join(join), world.agent)
    world.run(8)
    assert (cluster(world), refusals(world)) == ("production", [])


def test_a_wrong_join_is_named(world):
    join = [f"{world.staging.machine.address}:8300"]
    with capture_logs() as logs:
        world.spawn(lambda: world.agent.app.servers.use_join(join), world.agent)
        world.run(8)
    assert "join_not_reached" in [line["event"] for line in logs]
    assert cluster(world) == "production"
    for server in world.production:
        server.kill()
    world.run(15)
    (problem,) = [it for it in world.agent.app.local.problems.all() if it.code == "no_server"]
    assert join[0] in problem.remedy


def test_a_deleted_list_moves_an_agent(world):
    restart(world, *world.production, world.staging)
    for host in (*world.production, world.agent):
        host.kill()
    (world.agent.directory / FILE_NAME).unlink()
    restart(world, *world.production, world.staging)
    assert cluster(world) == "staging"


@pytest.mark.parametrize("restarts", [False, True])
def test_an_agent_follows_servers_that_were_rebuilt_at_the_same_addresses(world, restarts):
    restart(world, world.production[0], world.staging)
    if restarts:
        world.agent.kill()
    found(world, world.production, b"rebuilt")
    world.agent.start()
    world.run(12)
    assert cluster(world) == "rebuilt"
    assert all(world.staging.machine.address in each.fact for each in refusals(world))


def test_one_address_of_three_is_no_rebuild(world):
    first, *others = world.production
    for server in others:
        server.kill()
    first.expect, first.settings["join"] = 1, ()
    found(world, [first], b"other")
    world.run(20)
    assert cluster(world) is None
    assert refusals(world)


def test_an_agent_stays_after_a_restore(world):
    backup = world.request(world.production[0], "GET", "snapshot").body
    world.agent.kill()
    assert world.request(world.production[0], "PUT", "snapshot", backup).status == 200
    world.agent.start()
    world.run(8)
    assert (cluster(world), refusals(world)) == ("production", [])
