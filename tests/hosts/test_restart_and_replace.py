"""Planned changes of a cluster that `init` and `join` have set up, while programs use it."""

import asyncio
from functools import partial
from pathlib import Path

from jepsen_like.environment.clock import Clock
from tests.hosts.cluster import INVITATION, SERVERS
from tests.hosts.load import LOOKUPS
from tests.support.tools import find


async def test_nobody_notices_that_all_servers_are_replaced(cluster, load):
    await cluster.set_up()
    await load.start(cluster.agents)
    for old, new in zip(SERVERS, ("server-4", "server-5", "server-6"), strict=True):
        await cluster.install(await cluster.add(new))
        await cluster.run(old, "sudo raftreg invite --server")
        await cluster.run(new, f"sudo raftreg join {INVITATION}")
        await cluster.run(old, "sudo raftreg leave")
        await cluster.lose(old)
        await load.works()
    await cluster["host-1"].until("raftreg status", "3 of 3 alive")
    assert await load.lost_writes() == []
    assert await load.lost_locks() == []
    assert load.faults(*LOOKUPS) == []

    # No address in the agent's settings answers any more.
    await cluster["host-2"].run("sudo systemctl restart raftreg-agent")
    await load.works()


async def test_all_servers_get_new_addresses(cluster, load):
    await cluster.set_up()
    await load.start(cluster.agents)
    for number, host in enumerate(cluster.servers, 31):  # one at a time, and no file is edited
        await host.run("sudo systemctl stop raftreg-server")
        await host.power_off()
        await host.boot(f"10.0.0.{number}")
        await host.until("raftreg status", "3 of 3 alive")
        await load.works()
    assert await load.lost_locks() == []
    assert load.faults(*LOOKUPS) == []

    join = 'join = ["10.0.0.41", "10.0.0.42", "10.0.0.43"]'  # all at once
    for host in cluster.hosts.values():
        await host.run(f"sudo sed -i 's/^join = .*/{join}/' /etc/raftreg/[as]*.toml")
    await asyncio.gather(*(host.power_off() for host in cluster.servers))
    for host in cluster.agents:
        await host.run("sudo systemctl reload raftreg-agent")
    for number, host in enumerate(cluster.servers, 41):
        await host.boot(f"10.0.0.{number}")
    await load.works()
    await cluster["host-1"].until("raftreg status", "5 of 5 alive")
    assert await load.lost_writes() == []
    assert await load.lost_locks() == []
    assert load.faults("cached", "dns") == []


async def test_the_cluster_starts_two_years_later(cluster, load):
    find("cc")
    clock = Clock(cluster.rig.shared / "clock")
    cluster.prepare = partial(use_clock, clock)
    await cluster.set_up()
    await load.start([cluster["host-1"]])
    year = int(await cluster["server-1"].run("sudo date +%Y"))

    stopped = [*cluster.servers, cluster["host-2"]]
    await asyncio.gather(*(host.power_off() for host in stopped))
    await clock.set(offset_s=2 * 366 * 86_400)
    await asyncio.gather(*(host.boot() for host in stopped))
    await load.works()
    await cluster["host-2"].until("raftreg status", "5 of 5 alive")
    assert await load.lost_locks() == []
    certificate = "sudo openssl x509 -noout -enddate -in /var/lib/raftreg/https-certificate.pem"
    assert int((await cluster["server-1"].run(certificate)).split()[-2]) >= year + 3
    assert await load.lost_writes() == []
    assert load.faults("cached", "dns") == []

    await cluster.install(await cluster.add("host-3"))
    refused = await cluster.attempt("host-3", f"sudo raftreg join {INVITATION}")
    assert (refused.code, "expired" in refused.output) == (3, True)
    await cluster.run("server-1", "sudo raftreg invite")
    await cluster.run("host-3", f"sudo raftreg join {INVITATION}")


def use_clock(clock, host):
    """Give a clock to all units and commands that a host starts from now on."""
    host.path("/etc/environment").write_text(
        "".join(
            f"{name}=/srv/shared/{Path(file).name}\n" for name, file in clock.environment.items()
        )
    )
    host.path("/etc/profile.d/clock.sh").write_text("export $(cat /etc/environment)\n")
    host.path("/etc/sudoers.d/clock").write_text("Defaults env_file=/etc/environment\n")
    drop_in = host.path("/usr/lib/systemd/system/service.d/clock.conf")
    drop_in.write_text("[Service]\nEnvironmentFile=/etc/environment\n")
