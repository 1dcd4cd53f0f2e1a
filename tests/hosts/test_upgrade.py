"""Clusters are upgraded and restarted by docs/operations/upgrades.md while programs use them."""

import asyncio
import shutil

from raftreg.core.levels import NEWEST
from raftreg.version import build
from tests.hosts import by_hand, software
from tests.hosts.cluster import AGENTS, DEPLOY, INVITATION, SERVERS, moved, section
from tests.hosts.load import LOOKUPS, unit
from tests.released.versions import LATEST, V0_2

PAGE = "docs/operations/upgrades.md"


async def test_nobody_notices_an_upgrade_a_restart_or_a_downgrade(cluster, load, tmp_path):
    """`init` and `join` of the latest release have set the cluster up."""
    hosts = await asyncio.gather(*map(cluster.add, SERVERS + AGENTS))
    shutil.copy(software.earlier_release(LATEST, tmp_path / "release"), hosts[0].home)
    (line,) = moved(section(DEPLOY, "Install"), {build(): LATEST.version})
    await software.install(hosts, line.command, tmp_path / "release.tar")
    await cluster.init_and_join()
    await load.start([cluster["server-1"], *cluster.agents])
    await cluster.follow(section(PAGE, "Allowing a downgrade"))

    async def restart(host, heading, version):
        names = {"host-1": host.name, "raftreg-agent": unit(host)}
        await cluster.follow(moved(section(PAGE, heading), names))
        await runs(host, version)
        await host.until("raftreg operator autopilot health")
        await load.works()

    await cluster.install(await cluster.add("host-3"))  # its files are those of the new version
    for host in hosts:
        await install(cluster, host)
        await restart(host, "A restart", build())
    for host in hosts:
        await restart(host, "A restart", build())
    for name in ("server-2", "host-1"):
        await restart(cluster[name], "A downgrade", LATEST.version)
    await cluster.run("host-3", f"sudo raftreg join {INVITATION}")

    await cluster.install(cluster["server-2"])
    await restart(cluster["server-2"], "A restart", build())
    await hosts[0].until("sudo raftreg status; true", f"level is held at {LATEST.level} by")
    await hosts[0].run("sudo sed -i /FEATURE_LEVEL/d /etc/raftreg/server.env")
    await restart(hosts[0], "A restart", build())
    own = "curl -fsS -H @<(sudo raftreg token --header) 127.0.0.1:8500/v1/agent/self"
    await hosts[0].until(own, f'"feature_level":"{NEWEST}"')
    await load.works()
    assert await load.lost_writes() == []
    assert await load.lost_locks() == []
    assert load.faults(*LOOKUPS) == []


async def test_files_of_a_cluster_of_0_2_open_and_get_invitations(cluster, load, tmp_path):
    """All processes are stopped, and this version starts with their data and settings."""
    software.earlier_release(V0_2, cluster.rig.shared / "release")
    hosts = await asyncio.gather(*map(cluster.add, SERVERS + AGENTS))
    await software.install(hosts, by_hand.INSTALL, tmp_path / "release.tar")
    await by_hand.set_up(cluster)
    await hosts[0].run("raftreg kv put old data")

    assert section(PAGE, "An upgrade")[0].command == section(DEPLOY, "Install")[0].command
    new_hosts = await asyncio.gather(cluster.add("server-4"), cluster.add("host-3"))
    await cluster.install(*new_hosts)
    for host in reversed(hosts):
        await host.run(f"sudo systemctl stop {unit(host)}")
        await install(cluster, host)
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


async def install(cluster, host):
    """Install this version and its unit beside the running version."""
    await cluster.install(host)
    _, *new_unit = section(PAGE, "An upgrade")
    await cluster.follow(moved(new_unit, {"server-1": host.name, "raftreg-server": unit(host)}))


async def runs(host, version):
    await host.until("raftreg status", f"), raftreg {version}")
