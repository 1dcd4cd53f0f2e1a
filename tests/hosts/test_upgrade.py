"""Clusters are upgraded by the steps in CHANGELOG.md while programs use them.

docs/operations/upgrades.md has the restart, the downgrade, and the way from older versions.
"""

import asyncio
import json
import shutil

from raftreg.core.levels import NEWEST
from raftreg.version import build
from tests.docs.page import host_steps
from tests.hosts import by_hand, software
from tests.hosts.cluster import AGENTS, DEPLOY, INVITATION, SERVERS, moved, section
from tests.hosts.load import LOOKUPS, unit
from tests.released.versions import LATEST, V0_2
from tests.support.wheel import ROOT

PAGE = "docs/operations/upgrades.md"
#: The commands of the changelog, by the number of their step.
STEPS = {
    int(heading.partition(".")[0]): steps
    for heading, steps in host_steps((ROOT / "CHANGELOG.md").read_text()).items()
}
MESH_CALL = "curl -fsS 127.0.0.1:9191"


def test_the_tests_know_each_step_with_commands():
    assert list(STEPS) == [1, 2, 7, 8, 9, 10, 11]
    assert section(PAGE, "Allowing a downgrade")[0].command == STEPS[7][-1].command


async def test_nobody_notices_an_upgrade_a_restart_or_a_downgrade(cluster, load, tmp_path):
    """`init` and `join` of the latest release have set the cluster up."""
    hosts = await asyncio.gather(*map(cluster.add, SERVERS + AGENTS))
    shutil.copy(software.earlier_release(LATEST, tmp_path / "release"), hosts[0].home)
    (line,) = moved(section(DEPLOY, "Install"), {build(): LATEST.version})
    await software.install(hosts, line.command, tmp_path / "release.tar")
    await cluster.init_and_join()
    await load.start([cluster["server-1"], *cluster.agents])
    called, caller = cluster.agents
    await called.run("sudo systemctl start raftreg-proxy@web")
    await caller.run("echo RAFTREG_UPSTREAMS=web:9191 | sudo tee /etc/raftreg/proxy-shop.env")
    await caller.run("sudo systemctl start raftreg-proxy@shop")
    await caller.until(MESH_CALL)

    await cluster.follow(STEPS[1] + STEPS[7])
    await cluster.install(await cluster.add("host-3"))  # its files are those of the new version
    for host in hosts:
        await cluster.install(host)
        assert await problems_of_settings(host) == ""
    async for _ in restarts(cluster, load, hosts):
        await caller.run(MESH_CALL)
    for host, service in ((called, "web"), (caller, "shop")):
        await hosts[0].until("sudo raftreg status", f"sidecar of {service} still runs the former")
        await host.run(f"sudo systemctl restart raftreg-proxy@{service}")
        await caller.until(MESH_CALL)

    async def restart(host, heading, version):
        await cluster.follow(on(host, section(PAGE, heading)))
        await runs(host, version)
        await host.until("raftreg operator autopilot health")
        await load.works()

    for host in hosts:
        await restart(host, "A restart", build())
    for name in ("server-2", "host-1"):
        await restart(cluster[name], "A downgrade", LATEST.version)
    await cluster.run("host-3", f"sudo raftreg join {INVITATION}")
    await cluster.install(cluster["server-2"])
    await restart(cluster["server-2"], "A restart", build())

    await finish(cluster, load, "-H @<(sudo raftreg token --header)")
    await caller.run(MESH_CALL)


async def test_a_cluster_that_was_set_up_by_hand_is_upgraded(cluster, load, tmp_path):
    """The cluster has settings that 0.6 refuses. The operator skips step 2 on two hosts."""
    software.earlier_release(LATEST, cluster.rig.shared / "release")
    hosts = await asyncio.gather(*map(cluster.add, SERVERS + AGENTS))
    await software.install(hosts, by_hand.INSTALL, tmp_path / "release.tar")
    await by_hand.set_up_open(cluster)
    consuls = {"encrypt": "pUqJrVyVRj5jsiYEkM/tFQYfWyJIv4s3XkvDwy7Cu5s=", "verify_outgoing": True}
    queue = {"service": {"name": "queue", "check": {"tcp": "127.0.0.1:8080", "interval": 10}}}
    for host in cluster.agents:
        host.path("/etc/raftreg/services/consul.json").write_text(json.dumps(consuls))
    cluster["host-1"].path("/etc/raftreg/services/queue.json").write_text(json.dumps(queue))
    for host in cluster.agents:
        await host.run("sudo systemctl restart raftreg-agent")
    # As step 9 says, these servers refuse connections during their restart.
    await load.start(cluster.agents, silent=[cluster["server-1"]], raftreg="")

    accept_ports, ignore_settings = STEPS[2]
    await cluster.follow([*STEPS[1], accept_ports, *on(cluster["server-2"], [accept_ports])])
    await cluster.follow([ignore_settings, *STEPS[7]])
    await cluster.install(await cluster.add("host-3"))  # its files are those of the new version
    add_unit = (
        """sudo sed -i 's/"interval": 10/"interval": "10s"/' /etc/raftreg/services/queue.json"""
    )
    faults = {
        "server-3": (("has no access control", "has no key"), accept_ports.command),
        "host-1": (("queue.json",), add_unit),
        "host-2": (("encrypt", "verify_outgoing"), ignore_settings.command),
    }
    for host in hosts:
        await cluster.install(host)
        if host.name in faults:
            facts, remedy = faults[host.name]
            problems = await problems_of_settings(host)
            assert all(fact in problems for fact in facts), problems
            await host.run(remedy)
        assert await problems_of_settings(host) == ""
    async for _ in restarts(cluster, load, hosts):
        await hosts[0].run("raftreg lookup queue")
    await finish(cluster, load)


async def test_files_of_a_cluster_of_0_2_open_and_get_invitations(cluster, load, tmp_path):
    """All processes are stopped, and this version starts with their data and settings."""
    software.earlier_release(V0_2, cluster.rig.shared / "release")
    hosts = await asyncio.gather(*map(cluster.add, SERVERS + AGENTS))
    await software.install(hosts, by_hand.INSTALL, tmp_path / "release.tar")
    await by_hand.set_up(cluster)
    await hosts[0].run("raftreg kv put old data")

    new_hosts = await asyncio.gather(cluster.add("server-4"), cluster.add("host-3"))
    await cluster.install(*new_hosts)
    for host in reversed(hosts):
        await host.run(f"sudo systemctl stop {unit(host)}")
        await cluster.install(host)
        await cluster.follow(on(host, section(PAGE, "From 0.4 or older")))
    await asyncio.gather(*(host.run(f"sudo systemctl start {unit(host)}") for host in hosts))
    for host in hosts:
        await runs(host, build())
    await hosts[0].until("raftreg kv get old", "data")
    await load.start(hosts[3:], silent=[cluster["server-1"]], raftreg="raftreg")

    for host in hosts[:3]:
        await host.run("sudo sed -i '/^verify_client/d' /etc/raftreg/server.toml")
        steps = section("docs/operations/joining.md", "A cluster that was set up by hand")
        await cluster.follow(moved(steps, {"server-1": host.name}))
        await host.until("raftreg operator autopilot health")
    for name, option in (("host-3", ""), ("server-4", "--server")):
        await cluster.run("server-1", f"raftreg invite {option}")
        await cluster.run(name, f"sudo raftreg join {INVITATION}")
        await cluster[name].until("raftreg lookup web", "host-2")
    assert "7 of 7 alive" in await cluster["host-3"].until("raftreg status", "4 of 4 alive")
    await load.works()
    assert await load.lost_writes() == []
    assert await load.lost_locks() == []
    assert load.faults(*LOOKUPS) == []


def on(host, steps):
    """Return steps for another host, with the unit and the files of its role."""
    role = unit(host).removeprefix("raftreg-")
    names = {"server-1": host.name, "host-1": host.name}
    for shown in ("server", "agent"):
        names |= {f"raftreg-{shown}": unit(host), f"/{shown}.": f"/{role}."}
    return moved(steps, names)


async def problems_of_settings(host):
    """Run step 8; return the lines to mend. The exit code is 1 anyway if the disk is in memory."""
    (doctor,) = on(host, STEPS[8])
    output = (await host.attempt(doctor.command)).output
    assert "Passed:" in output, output
    lines = (line for line in output.splitlines() if line.endswith("[settings]"))
    return "\n".join(line for line in lines if line.startswith("PROBLEM"))


async def restarts(cluster, load, hosts):
    """Run steps 9 and 10, and yield after each host."""
    peers = json.loads(await hosts[0].run("sudo raftreg operator raft peers --json"))
    for peer in sorted(peers, key=lambda peer: peer["leader"]):
        server = cluster[peer["node"]]
        restart, health = on(server, STEPS[9])
        await cluster.follow([restart])
        await server.until(health.command)
        await runs(server, build())
        await load.works()
        yield
    for agent in hosts[len(SERVERS) :]:
        await cluster.follow(on(agent, STEPS[10]))
        await runs(agent, build())
        await load.works()
        yield


async def finish(cluster, load, curl_options=""):
    """Run step 11, and assert that the level rises only then, and that no program has noticed."""
    server = cluster["server-1"]
    await server.until("sudo raftreg status; true", f"level is held at {LATEST.level} by")
    await cluster.follow(STEPS[11])
    own = f"curl -fsS {curl_options} 127.0.0.1:8500/v1/agent/self"
    await server.until(own, f'"feature_level":"{NEWEST}"')
    await load.works()
    assert await load.lost_writes() == []
    assert await load.lost_locks() == []
    assert load.faults(*LOOKUPS) == []


async def runs(host, version):
    await host.until("raftreg status", f"), raftreg {version}")
