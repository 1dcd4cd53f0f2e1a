"""The simulated disks, lines and hosts behave as the faults need it."""

import pytest

from raftreg_agent.process.ending import RESTART_SIGNAL


def test_a_line_delivers_at_its_bandwidth(make_world):
    world = make_world(size=1)
    world.network.slow("clients", "n1", bits_per_s=1e6)
    began_s = world.timeline.now
    assert world.json(world.leader(), "PUT", "kv/k", bytes(250_000))
    assert world.timeline.now - began_s == pytest.approx(2, abs=0.2)


def test_a_hung_disk_completes_its_syncs_when_it_is_healed(make_world):
    world = make_world(size=1)
    server = world.leader()

    async def write():
        async with world.client(server) as client:
            await client.kv.put("k", "v")

    server.disk.hang()
    done = world.spawn(write)
    world.run(2)
    assert not done
    server.disk.heal()
    world.run_while(lambda: not done, "the write", 1)


def test_the_files_of_an_agent_survive_its_process(world):
    agent = world.agents["a1"]
    assert world.request(agent, "PUT", "agent/service/register", {"Name": "web"}).status == 200
    for end in (agent.kill, agent.lose_power, lambda: agent.terminate(RESTART_SIGNAL)):
        end()
        world.run_while(lambda: agent.running, "the end of the agent")
        world.settle()
        assert "web" in world.json(agent, "GET", "agent/services")
