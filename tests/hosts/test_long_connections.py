"""TCP connections between two hosts follow discovery, with each kind of sidecar at each end."""

import json
import shutil
from functools import partial
from pathlib import Path

from raftreg.client.transport.dead_peers import _RETRANSMIT_MS, probe_options

KINDS = ("proxy", "envoy")
#: Before Linux 6.15, Envoy can't limit its retransmits.
ROLES = ("idle", "busy") if _RETRANSMIT_MS in probe_options() else ("idle",)
CLIENTS = [f"{role} {port}" for role in ROLES for port in (9000, 9001, 9010, 9011)]


async def all_end(caller, host, command):
    """Open connections, run a command on the called host, and wait for their ends on both hosts."""
    for each in (caller, host):
        await each.run(": >ends")
    for client in CLIENTS:
        await caller.start(f"python3 connections.py {client} >>ends")
    await caller.until(f"test $(grep -c open ends) -ge {len(CLIENTS)}")
    began_s = int((await host.run(f"{command}; date +%s")).split()[-1])
    for each in (caller, host):
        await each.until(f"cat ends; test $(grep -c ended ends) -ge {len(CLIENTS)}")
        ends_s = (await each.run("awk '/ended/ { print $4 }' ends")).split()
        print(command, each.name, [int(at) - began_s for at in ends_s])  # noqa: T201


async def test_they_end_after_maintenance_deregistration_and_a_cut(cluster, host):
    caller = cluster["server-1"]
    for each in (caller, host):
        shutil.copy(Path(__file__).with_name("connections.py"), each.home)
    drain = {"Timeouts": {"Drain": "2s"}}
    entries = [
        {"Kind": "proxy-defaults", "Name": "global", "Raftreg": drain},
        {"Kind": "service-intentions", "Name": "*", "Sources": [{"Name": "*", "Action": "allow"}]},
    ]
    await caller.run(f"echo '{json.dumps(entries)}' | sudo raftreg config write -")
    await caller.run("sudo raftreg grant web0 web1")
    await host.run("sudo raftreg grant db0 db1")
    register = (
        "for n in 0 1; do raftreg services register --name db$n --port 700$n --no-check; done"
    )
    await host.run(register)
    for n, kind in enumerate(KINDS):
        await host.start(f"python3 connections.py serve 700{n} >>ends")
        await host.start(f"raftreg {kind} --service db{n} --local-port 700{n} --drain-s 2s")
        upstreams = f"--upstream db0:90{n}0 --upstream db1:90{n}1"
        await caller.start(f"raftreg {kind} --service web{n} --local-port 800{n} {upstreams}")
    end_by = partial(all_end, caller, host)
    await end_by("sudo raftreg maint --enable --yes")
    await host.run("sudo raftreg maint --disable")
    await end_by("raftreg services deregister db0; raftreg services deregister db1")
    await host.run(register)
    await end_by("sudo ip link set eth0 address 02:00:00:00:00:99 arp off")  # a silent cut
