"""Hosts that imitate RHEL 8: a firewall, an old `python3`, systemd 239, and a dotted name."""

import asyncio
import re
import shutil

import pytest

from tests.hosts.cluster import DEPLOY, INVITATION, moved, section
from tests.hosts.load import LOOKUPS, unit
from tests.support.tools import find

#: The options of the units that came after version 239, by systemd.exec(5) and systemd.kill(5).
NEWER_OPTIONS = "RestartKillSignal|RestrictSUIDSGID|Protect(Clock|Hostname|KernelLogs|Proc)"
#: It fails at everything, so no step can have relied on it.
OLD_PYTHON = "#!/bin/sh\necho 'Python 3.6 is too old' >&2; exit 1\n"
FIREWALL = """table inet filter {{
    chain input {{
        type filter hook input priority 0
        ct state established,related accept
        iif lo accept
        tcp dport {{ {} }} accept
        reject with icmpx type admin-prohibited
    }}
}}
"""
#: By "Ports" in deploy/README.md.
PORTS = {"server-1": "8300, 8501", "host-1": "20000"}


async def remove_options(host, options):
    await host.run(f"sudo sed -Ei '/^({options})=/d' /etc/systemd/system/raftreg-*.service")
    await host.run("sudo systemctl daemon-reload")


@pytest.mark.short
async def test_from_the_installation_to_a_restart_that_nobody_notices(cluster, load):
    find("nft")
    server, host = hosts = await asyncio.gather(*map(cluster.add, PORTS))
    for each in hosts:
        (each.home / "rules").write_text(FIREWALL.format(PORTS[each.name]))
        await each.run(f"sudo nft -f rules && sudo hostname {each.name}.example.com")
        each.path("/etc/hosts").write_text(f"127.0.0.1 localhost {each.name}.example.com\n")
    python = host.path("/usr/sbin/python3")  # only sudo searches there; the load needs `python3`
    python.write_text(OLD_PYTHON)
    python.chmod(0o755)
    await host.run("! sudo python3 -V")
    install = moved(section(DEPLOY, "Install"), {"server-1": "host-1"})
    await asyncio.gather(cluster.install(server), cluster.follow(install))
    await cluster.run("server-1", "sudo raftreg init")
    await cluster.run("host-1", f"sudo raftreg join {INVITATION}")
    await server.run("! curl -s 10.0.0.21:8510/targets")
    await load.start([host], silent=[server])

    await remove_options(host, f"{NEWER_OPTIONS}|ExecStop")  # the unit of version 0.4
    (remedy,) = re.findall("sudo cp .*", (await host.attempt("sudo raftreg doctor")).output)
    await host.run(remedy)
    for each in (host, server):
        await remove_options(each, NEWER_OPTIONS)
        assert "SIGTERM" not in (await each.attempt("sudo raftreg doctor")).output
        await each.run(f"sudo systemctl restart {unit(each)}")
        assert "lease_extended" in (each.logs / "units.log").read_text()
        await load.works()
        # The only server is away during its restart.
        assert load.faults(*(LOOKUPS if each is host else ("cached", "dns"))) == []
    assert await load.lost_locks() == []
    assert await load.lost_writes() == []

    await host.run("sudo systemctl start raftreg-proxy@web")
    await server.run("sudo raftreg intention create shop web")
    await server.start("sudo raftreg proxy --service shop --upstream web:9191")
    await server.until("curl -fsS 127.0.0.1:9191")

    await host.run("sudo systemctl stop raftreg-proxy@web raftreg-agent")
    assert "host-1" not in await server.run("raftreg nodes")


async def test_a_dotted_name_outlasts_the_migration_from_consul(cluster):
    name = "web1.example.com"
    host = await cluster.add("host-1")
    await cluster.install(host)
    shutil.copy(find("consul"), host.home)
    await host.run(f"sudo hostname {name}")
    consul = "./consul agent -server -bootstrap -bind 10.0.0.21 -data-dir data"
    await host.start(f"{consul} -hcl disable_update_check=true")
    await host.start("raftreg dev --node raft-1 --http-port 18500 --dns-port 18600")
    await host.until("./consul services register -name web && ./consul catalog nodes", name)
    await host.until("raftreg status --http-addr 127.0.0.1:18500")
    both = "--consul 127.0.0.1:8500 --http-addr 127.0.0.1:18500"
    await host.start(f"raftreg bridge run {both}")

    command = "raftreg agent --data-dir own --bind 10.0.0.21 --join 127.0.0.1:18500"
    agent = await host.start(f"echo $$ >pid; exec {command} --replace-consul data")
    await host.until(f"raftreg bridge wait --no-keys {name} {both}")
    await host.run("kill $(cat pid)")
    await agent.wait()
    await host.start(f"{command} --http-port 28500 --dns-port 28600")
    await host.until("curl -fsS 127.0.0.1:28500/v1/agent/self", f'"NodeName":"{name}"')
    await host.until(f"dig @127.0.0.1 -p 28600 +short {name}.node.consul", "10.0.0.21")
