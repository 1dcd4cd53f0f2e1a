"""Two clusters from `init`, 150 ms apart, are joined by the guide."""

import asyncio
import json
import re
import shutil
import sys
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from subprocess import PIPE

import psutil

from tests.hosts.cluster import INVITATION, section
from tests.hosts.software import PYTHON
from tests.support.tools import find

GUIDE = "docs/guides/datacenters.md"
HOSTS = {"west-1": 11, "west-2": 12, "east-1": 31, "east-2": 32}
DIG = "dig @127.0.0.1 -p 8600 +short"
IN_EAST = "10.0.0.32"


async def test_the_guide(cluster):
    find("consul")
    added = (cluster.add(name, f"10.0.0.{number}") for name, number in HOSTS.items())
    await cluster.install(*await asyncio.gather(*added))
    program = sys.executable, Path(__file__).with_name("wan.py"), "0.075", "east-1", "east-2"
    wan = await asyncio.create_subprocess_exec(
        *cluster.rig.enter, *program, stdin=PIPE, stdout=PIPE
    )
    cluster.rig.booted.append(wan)
    assert await wan.stdout.readline()

    async def cut_or_mend():
        wan.stdin.write(b"\n")
        await wan.stdout.readline()

    for side in ("west", "east"):
        await cluster.run(f"{side}-1", "sudo raftreg init")
        await cluster.run(f"{side}-2", f"sudo raftreg join {INVITATION}")
    await cluster["east-1"].until("raftreg lookup consul")
    for heading in ("Join", "Look up", "Fail over", "Callers", "Keys and other requests"):
        for step in section(GUIDE, heading):
            if step.keeps_running:
                last = step.command, await start(cluster[step.host], step.command)
            else:
                await cluster.follow([step])
    await all_local_instances_die(cluster["west-2"], *last)
    await programs_for_consul_work(cluster["west-1"])
    await cut_or_mend()
    await lookups_outlast_restarts(cluster)
    await cluster["east-1"].run("sudo raftreg tls ca rotate")
    await cut_or_mend()
    await cluster["west-1"].until("sudo raftreg kv get shared/greeting --datacenter east", "hello")
    await cluster["west-1"].until("sudo raftreg history", "new servers or CAs of datacenter east")
    await cluster["west-2"].until("curl -s 127.0.0.1:9191", "east")
    await cluster.follow(section(GUIDE, "Remove"))
    await cluster["west-2"].until("! curl -sf 127.0.0.1:9191")
    await cluster["west-1"].until("raftreg datacenter list", "has removed this datacenter")


async def start(host, command):
    with (host.logs / "programs.log").open("a") as log:
        return await host.start(command, stdout=log)


def kill(process):
    for each in psutil.Process(process.pid).children(recursive=True):
        with suppress(psutil.NoSuchProcess):  # a program ends with its sidecar
            each.kill()


async def all_local_instances_die(host, command, instance):
    calls = "until [ -e done ]; do curl -sS 127.0.0.1:9191; sleep 0.05; done >calls 2>&1"
    caller = await host.start(calls)
    await host.until("tail -1 calls", "west")
    kill(instance)
    await host.until("! raftreg lookup api")
    await host.until("tail -3 calls", "east\n" * 3)
    instance = await start(host, command)
    await host.until("tail -20 calls", "west\n" * 20)
    await host.run("touch done")
    await caller.wait()
    # The kill may cut the one response that is under way.
    calls = re.sub(r"curl: \((18|52|56)\).*\n", "", await host.run("cat calls"), count=1)
    served = [side for side, _ in groupby(calls.splitlines())]
    assert (served[0], served[-1], set(served)) == ("west", "west", {"west", "east"})
    kill(instance)


async def programs_for_consul_work(host):
    shutil.copy(find("consul"), host.home)
    token = "CONSUL_HTTP_TOKEN=$(sudo raftreg token)"
    for command, text in {
        "catalog datacenters": "dc1\neast\n",
        "catalog nodes -datacenter east -service api": "east-2",
        "members -wan": "east-1.east",
        "watch -datacenter east -type service -service api": IN_EAST,
        "kv put -datacenter east shared/a 1": "Success",
        "kv get -datacenter east -recurse": "shared/greeting:hello",
    }.items():
        await host.until(f"{token} ./consul {command}", text)
    program = (
        "import consul; client = consul.Consul(token='$(sudo raftreg token)'); "
        "print(client.health.service('api', dc='east'), client.kv.get('shared/a', dc='east'))"
    )
    assert re.search("east-2.*shared/a", await host.run(f'{PYTHON} -c "{program}"'))
    query = {"Name": "nearest", "Service": {"Service": "api", "Failover": {"NearestN": 1}}}
    curl = 'curl -fsS -H "$(sudo raftreg token --header)"'
    await host.run(f"{curl} -d '{json.dumps(query)}' 127.0.0.1:8500/v1/query")
    await host.until(f"{DIG} nearest.query.consul", IN_EAST)


async def lookups_outlast_restarts(cluster):
    server, host = cluster["west-1"], cluster["west-2"]
    await server.until("raftreg datacenter list", "down for")
    await server.run("sudo systemctl restart raftreg-server")
    await host.run("sudo systemctl restart raftreg-agent")
    await host.until(f"{DIG} api.service.east.consul", IN_EAST)
    found = await host.until("curl -si '127.0.0.1:8500/v1/health/service/api?dc=east'", IN_EAST)
    assert int(re.findall(r"LastContact: (\d+)", found)[0]) >= 10_000
    await server.run("sudo raftreg kv put local 1")
    refused = await server.attempt("sudo raftreg kv get shared/greeting --datacenter east")
    assert 'No path to datacenter "east"' in refused.output
