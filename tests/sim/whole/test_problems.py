"""The list of problems in restarts and elections, and the reports of hosts."""

from structlog.testing import capture_logs

from raftreg_agent.process.ending import RESTART_SIGNAL


def listed(world, at=None):
    return world.json(at or world.leader(), "GET", "problems")["Problems"]


def names(world):
    return [(each["Code"], each["Subject"]) for each in listed(world)]


def alarms(logs):
    return [(line["event"], line["code"]) for line in logs if line["event"].startswith("problem_")]


def restart(world, host, down_s):
    host.terminate(RESTART_SIGNAL)
    world.run_while(lambda: host.running, "the end of a process")
    world.run(down_s)
    host.start()
    world.run(3)


def test_a_rolling_restart_raises_no_alarm(world):
    with capture_logs() as logs:
        for host in (*world.servers.values(), *world.agents.values()):
            restart(world, host, 8)
            assert all(each["Settling"] for each in listed(world))
        world.run(10)
    assert alarms(logs) == listed(world) == []


def test_a_dead_server_is_settling_then_lasting_and_then_ends(world):
    dead, other = world.followers()
    with capture_logs() as logs:
        dead.kill()
        world.run(4)
        assert [each["Settling"] for each in listed(world)] == [True]
        world.run(31)
        assert names(world) == [("server_silent", f"server {dead.name}")]
        metrics = world.request(other, "GET", "agent/metrics", format="prometheus").body
        assert b'raftreg_problems{code="server_silent",severity="problem"} 1' in metrics
        dead.start()
        world.run(10)
    assert alarms(logs) == [("problem_began", "server_silent"), ("problem_ended", "server_silent")]


def test_the_problem_of_a_host_outlasts_an_election_and_ends_with_its_process(world):
    agent, other = world.agents.values()
    agent.app.local.problems.set("reload_refused", "Bad settings.", "Correct them.")
    world.run(16)
    before = listed(world, other)
    assert [(each["Host"], each["Fact"]) for each in before] == [("a1", "Bad settings.")]
    world.json(other, "POST", "operator/raft/transfer-leader")
    assert listed(world, other) == before
    world.run(40)
    assert listed(world, other) == before
    restart(world, agent, 0)
    world.run(3)
    assert listed(world) == []


def test_the_report_of_a_dead_host_ends(world):
    agent = world.agents["a1"]
    agent.app.local.problems.set("reload_refused", "Bad settings.", "Correct them.")
    world.run(6)
    agent.kill()
    world.run(31)
    assert names(world) == [("host_silent", "host a1")]


def test_a_wrong_clock_is_listed_while_it_is_wrong(world):
    hosts = world.agents["a1"], world.followers()[0]
    world.run(6)
    for jump_s, expected in ((-90, hosts), (0, ())):
        for host in hosts:
            host.wall_jump_s = jump_s
        world.run(11)
        assert sorted(names(world)) == [("clock_off", f"host {host.name}") for host in expected]
