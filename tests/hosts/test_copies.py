"""The recipes of docs/operations/copies.md, on clusters from `init` under traffic."""

import asyncio
import re
import shutil

from tests.hosts.cluster import INVITATION, section
from tests.hosts.test_datacenters import GUIDE, start

PAGE = "docs/operations/copies.md"
HOSTS = {"west-1": 11, "west-2": 12, "east-1": 31, "east-2": 32, "staging-1": 41, "drill-1": 51}
#: Calls through the mesh, and writes to east.
TRAFFIC = (
    "n=0; until [ -e done ]; do n=$((n+1)); curl -sS 127.0.0.1:9191 && "
    'curl -fsS -X PUT -H "$header" "127.0.0.1:8500/v1/kv/shared/n/$n?dc=east" && echo; '
    "sleep 0.2; done >calls 2>&1"
)


async def test_the_recipes(cluster):
    added = (cluster.add(name, f"10.0.0.{number}") for name, number in HOSTS.items())
    await cluster.install(*await asyncio.gather(*added))
    await production_and_its_peer(cluster)
    await cluster.follow(section(PAGE, "Copies, drills and lost datacenters"))
    backup = cluster["east-1"].home / "east.snap"
    for name in ("staging-1", "drill-1"):
        shutil.copy(backup, cluster[name].home)

    west = cluster["west-2"]
    header = (await cluster["west-1"].run("sudo raftreg token --header")).strip()
    traffic = await west.start(f"header='{header}'; {TRAFFIC}")
    await west.until("tail -1 calls", "true")
    await refresh_staging(cluster)
    await cluster.follow(section(PAGE, "Rehearse a recovery"))
    await west.run("touch done")
    await traffic.wait()
    lines = (await west.run("cat calls")).split()
    assert set(lines) == {"east", "true"}
    written = await cluster["east-1"].run("sudo raftreg kv list shared/n/")
    assert len(set(re.findall(r"shared/n/\d+", written))) == lines.count("true")
    for name in ("east-1", "west-1"):
        assert "CAs of datacenter" not in await cluster[name].run("sudo raftreg history")
        await cluster[name].until("sudo raftreg status", "All is well")

    await cluster["east-1"].run("sudo raftreg kv put shared/late after-the-backup")
    await cluster["east-1"].power_off()
    await cluster.install(await cluster.add("east-3", "10.0.0.33"))
    shutil.copy(cluster["drill-1"].home / "east.snap", cluster["east-3"].home)
    recover, resume = section(PAGE, "Recover a lost datacenter")
    await cluster.follow([recover])
    await cluster["east-3"].until("sudo raftreg status; true", "datacenter resume")
    agent = cluster["east-2"]
    await point(agent, "10.0.0.31", "10.0.0.33")
    await agent.until("raftreg status; true", "east-3")
    await has_returned(cluster["east-3"])
    await cluster.follow([resume])
    await west.until("raftreg lookup api --datacenter east", "east-2")
    await west.until("curl -s 127.0.0.1:9191", "east")
    await cluster["west-1"].until("sudo raftreg kv get shared/greeting --datacenter east", "hello")
    await calls_outlast_a_new_trust_domain(cluster)
    await undo_the_recovery(cluster)


async def point(agent, old, new):
    await agent.run(f"sudo sed -i s/{old}/{new}/ /etc/raftreg/agent.toml")
    await agent.run("sudo systemctl reload raftreg-agent")


async def has_returned(server):
    """Wait for the lease of east-2. Its agent shows the new server's problems before it has one."""
    await server.until("sudo raftreg lookup api", "east-2")


async def undo_the_recovery(cluster):
    """The former server returns, and has never met the recovered one."""
    leave, *recover = section(PAGE, "Undo a mistaken recovery")
    former, agent, west = cluster["east-1"], cluster["east-2"], cluster["west-1"]
    await cluster.follow([leave])
    await former.boot()
    await point(agent, "10.0.0.33", "10.0.0.31")
    await agent.until("raftreg status; true", "a recovery has replaced")
    await former.until("sudo raftreg status; true", "operator recover")
    await cluster.follow(recover)
    await agent.until("raftreg status; true", "datacenter resume")
    await has_returned(former)
    await former.run("sudo raftreg datacenter resume")
    await west.until("sudo raftreg kv get shared/late --datacenter east", "after-the-backup")
    await cluster["west-2"].until("curl -s 127.0.0.1:9191", "east")
    for host in (former, agent, west):
        await host.until("sudo raftreg status", "All is well")


async def production_and_its_peer(cluster):
    """Follow the guide, up to a caller in west that east serves."""
    for side in ("west", "east"):
        await cluster.run(f"{side}-1", "sudo raftreg init")
        await cluster.run(f"{side}-2", f"sudo raftreg join {INVITATION}")
    await cluster["east-1"].until("raftreg lookup consul")
    await start(cluster["west-2"], "python3 -m http.server 8000")  # the caller's own port
    for heading in ("Join", "Look up", "Fail over", "Keys and other requests"):
        for step in section(GUIDE, heading):
            if step.host == "west-2" and "--service api" in step.command:
                break  # west has no instance of its own
            if step.keeps_running:
                await start(cluster[step.host], step.command)
            else:
                await cluster.follow([step])


async def refresh_staging(cluster):
    """Follow the recipe. Then make the likely mistake, insist on it, and go back."""
    staging = cluster["staging-1"]
    roots = "curl -fsS 127.0.0.1:8500/v1/connect/ca/roots?pem"
    await cluster.run("staging-1", "sudo raftreg init")
    await staging.until("raftreg lookup consul")
    await cluster.follow(section(PAGE, "Refresh staging from production"))
    assert await staging.run(roots) != await cluster["east-1"].run(roots)
    assert (await staging.attempt("sudo raftreg lookup api")).code != 0
    await staging.until("raftreg lookup consul", "staging-1")

    await staging.run("sudo raftreg kv put own 1")
    refused = await staging.attempt("sudo raftreg snapshot restore east.snap")
    assert "(east; east-1), but this is cluster" in refused.output
    report = await staging.run("sudo raftreg snapshot restore --replace-tokens --yes east.snap")
    await staging.run(f"sudo {report.splitlines()[-1]}")
    await staging.until("sudo raftreg kv get own", "1")
    await staging.until("raftreg lookup consul", "staging-1")


async def calls_outlast_a_new_trust_domain(cluster):
    await cluster["west-1"].run("sudo raftreg mesh rotate-root --new-trust-domain --yes")
    await cluster["east-3"].until("sudo raftreg history", "CAs of datacenter west")
    await cluster["west-2"].until("curl -s 127.0.0.1:9191", "east")
