"""Clusters are upgraded and restarted by docs/operations/upgrades.md while programs use them."""

import asyncio
import shutil

from raftreg.core.levels import NEWEST
from raftreg.version import build
from tests.hosts import by_hand, software
from tests.hosts.cluster import AGENTS, DEPLOY, INVITATION, SERVERS, is_server, moved, section
from tests.hosts.load import LOOKUPS, now_s, unit
from tests.released.versions import LATEST, V0_2

PAGE = "docs/operations/upgrades.md"
OLD_PAGE = "docs/operations/version-0.2.md"
#: The page says to write these addresses with TLS.
HTTPS = {f"10.0.0.{last}:8500": f"https://10.0.0.{last}:8501" for last in (11, 12, 13)}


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


async def test_an_upgrade_from_0_2_loses_nothing_and_brings_invitations(cluster, load, tmp_path):
    software.earlier_release(V0_2, cluster.rig.shared / "release")
    hosts = await asyncio.gather(*map(cluster.add, SERVERS + AGENTS))
    await software.install(hosts, by_hand.INSTALL, tmp_path / "release.tar")
    await by_hand.set_up(cluster)
    await load.start(cluster.agents, silent=[cluster["server-1"]], raftreg="raftreg")

    assert section(PAGE, "An upgrade")[0].command == section(DEPLOY, "Install")[0].command
    new_hosts = await asyncio.gather(cluster.add("server-4"), cluster.add("host-3"))
    await cluster.install(*new_hosts)
    changes = [(upgrade, hosts[0]), (go_back, hosts[0]), (upgrade, hosts[3]), (go_back, hosts[3])]
    leader = (await hosts[0].until("raftreg status")).split("Leader")[1].split()[0]
    in_order = sorted(hosts, key=lambda host: (not is_server(host.name), host.name == leader))
    restarts = []
    for change, host in (*changes, *((upgrade, host) for host in in_order)):
        began_s = now_s()
        await change(cluster, host)
        restarts.append((host.name, began_s, now_s()))
        await host.until("raftreg operator autopilot health")
        await load.works()
    assert await load.lost_writes() == []
    assert await load.lost_locks() == []
    # The old process ends at once, so the callers on its host are refused for a moment.
    for fault in load.faults(*LOOKUPS):
        assert fault.error, fault
        assert any(
            name == fault.host and began_s < fault.ended_s and fault.began_s < ended_s
            for name, began_s, ended_s in restarts
        ), fault

    since_s = now_s()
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
    assert [each for each in load.faults(*LOOKUPS) if each.began_s > since_s] == []


async def install(cluster, host):
    """Install this version and its unit beside the running version."""
    await cluster.install(host)
    _, *new_unit = section(PAGE, "An upgrade")
    await cluster.follow(moved(new_unit, {"server-1": host.name, "raftreg-server": unit(host)}))


async def upgrade(cluster, host):
    """Replace the process of version 0.2 on a host."""
    await host.run(f"sudo rm -f /etc/systemd/system/{unit(host)}.service.d/old.conf")
    await install(cluster, host)
    shown = "server-1" if is_server(host.name) else "host-1"
    steps = [step for step in section(OLD_PAGE, "From version 0.2") if step.host == shown]
    await cluster.follow(moved(steps, {shown: host.name} | HTTPS))
    await runs(host, build())


async def go_back(cluster, host):
    """Put a host back to version 0.2. A server of that version must keep the feature level low."""
    names = {"host-1": host.name, "raftreg-agent": unit(host)}
    if is_server(host.name):
        names["results.log"] = "agent/results.log"
    await cluster.follow(moved(section(OLD_PAGE, "Back to version 0.2"), names | HTTPS))
    await runs(host, V0_2.version)


async def runs(host, version):
    await host.until("raftreg status", f"), raftreg {version}")
