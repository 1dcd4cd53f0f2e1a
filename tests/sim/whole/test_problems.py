"""The list of problems in restarts and elections, and the reports of hosts."""

from structlog.testing import capture_logs

from raftreg.client.liveness.program_check import STOPPING
from raftreg.dataplane.sidecar.registration_body import last_check, ttl_check
from raftreg_agent.process.ending import RESTART_SIGNAL
from tests.sim.whole.run import OPERATOR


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


def test_the_silence_of_all_agents_points_to_the_servers(world):
    for name in world.agents:
        assert ("agents_cut_off", "cluster") not in names(world)
        world.network.cut_off(name)
        world.run(30)
    assert ("agents_cut_off", "cluster") in names(world)


def test_a_wrong_clock_is_listed_while_it_is_wrong(world):
    hosts = world.agents["a1"], world.followers()[0]
    world.run(6)
    for jump_s, expected, event in ((-90, hosts, "clock_is_off"), (0, (), "clock_is_right_again")):
        for host in hosts:
            host.wall_jump_s = jump_s
        with capture_logs() as logs:
            world.run(11)
        assert [line["event"] for line in logs if line["event"].startswith("clock_")] == [event]
        assert sorted(names(world)) == [("clock_off", f"host {host.name}") for host in expected]


def test_a_stopped_server_is_told_from_an_unreachable_one_and_from_a_removed_one(world):
    server = world.followers()[0]
    server.kill()
    world.run(10)
    assert "refuses connections" in listed(world)[0]["Fact"]
    world.network.cut_off(server.name)
    world.run(15)
    assert "does not answer" in listed(world)[0]["Fact"]
    world.request(world.leader(), "DELETE", "operator/raft/peer", id=server.name)
    world.run(30)
    assert names(world) == [("no_spare_server", "cluster")]


def test_a_refused_token_is_a_warning_only_after_its_rights_have_changed(make_world):
    world = make_world(operator=OPERATOR)
    server = world.leader()

    def policy(path, prefix):
        rules = f'key_prefix "{prefix}" {{ policy = "read" }}'
        return world.json(server, "PUT", path, {"Name": "app", "Rules": rules})

    path = "acl/policy/" + policy("acl/policy", "a")["ID"]
    token = world.json(server, "PUT", "acl/token", {"Policies": [{"Name": "app"}]})
    secret = token["SecretID"]
    for key, expected, next_prefix in (("b", [], "b"), ("a", ["requests_denied"], "a")):
        for _ in range(5):
            assert world.request(server, "GET", f"kv/{key}", token=secret).status == 403
            world.run(5)
        assert [code for code, _ in names(world)] == expected
        policy(path, next_prefix)
    assert listed(world) == []
    world.json(server, "DELETE", f"acl/token/{token['AccessorID']}")
    for sent in (secret, "made-up") * 5:
        world.request(server, "GET", "kv/a", token=sent)
        world.run(2.5)
    (found,) = listed(world)
    assert found["Fact"].endswith("or was deleted.")


def test_an_orderly_stop_of_a_sidecar_or_program_is_no_problem(world):
    agent, _ = world.agents.values()
    sidecar = {"Name": "p", "Port": 1, "Kind": "connect-proxy"}
    sidecar["Proxy"] = {"DestinationServiceName": "web"}
    sidecar["Check"] = last_check(ttl_check("p", is_envoy=False))
    world.request(agent, "PUT", "agent/service/register", sidecar)
    for name, output in (("stops", STOPPING), ("fails", "")):
        body = {"Name": name, "Check": {"CheckID": name, "TTL": "1h", "Status": "passing"}}
        world.request(agent, "PUT", "agent/service/register", body)
        update = {"Status": "critical", "Output": output}
        world.request(agent, "PUT", f"agent/check/update/{name}", update)
    world.run(50)
    assert names(world) == [("check_critical", "service fails")]


def test_a_stopped_agent_and_a_silent_sidecar_are_named(world):
    caller, called = world.agents.values()
    upstreams = [{"DestinationName": "db", "LocalBindPort": 2}]
    sidecar = {"Name": "p", "Port": 1, "Kind": "connect-proxy"}
    sidecar["Proxy"] = {"DestinationServiceName": "web", "Upstreams": upstreams}
    sidecar["Check"] = {"CheckID": "raftreg-proxy:p", "TTL": "40s", "Status": "passing"}
    world.request(called, "PUT", "agent/service/register", {"Name": "db", "Port": 1})
    world.request(caller, "PUT", "agent/service/register", sidecar)
    called.terminate()
    world.run(30)
    assert "no instance of db is registered" in listed(world)[0]["Fact"]
    world.run(15)
    assert names(world) == [("sidecar_silent", "service web")]
