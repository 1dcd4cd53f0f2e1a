"""No call fails while all hosts and servers ask for their reboot at once."""

import asyncio
import json
import subprocess

from tests.hosts.cluster import section
from tests.hosts.test_deploying import ENTRIES, SHOP

PAGE = "docs/operations/reboots.md"


async def test_a_parallel_loop_reboots_the_fleet_without_a_failed_call(cluster):
    await cluster.set_up()
    caller = cluster["host-2"]
    rebooted = [each for each in cluster.hosts.values() if each is not caller]
    await cluster.run("server-1", f"echo '{json.dumps(ENTRIES)}' | sudo raftreg config write -")
    for each in (cluster["host-1"], cluster["server-2"]):
        (each.home / "shop").write_text(SHOP)
        await each.run("sudo install -D shop /opt/api/v1")
        for step in section("docs/guides/deploying.md", "Run it"):
            await each.run(step.command)
    (caller.home / "shop").write_text(SHOP)
    await caller.run("sudo raftreg grant web")
    await caller.start("raftreg proxy --service web --upstream api:9191")
    await caller.until("curl -f 127.0.0.1:9191")
    customers = await caller.start("python3 shop call", stdout=subprocess.PIPE)

    enable, disable = section(PAGE, "One host")
    await cluster.follow([enable])
    refused = await cluster["server-2"].attempt("sudo raftreg maint --enable")
    assert refused.code == 9
    assert (
        "api would have 0 healthy instances, and needs 1. In maintenance: host-1." in refused.output
    )
    await cluster["host-1"].run("sudo systemctl stop raftreg-agent")
    ended = await cluster["server-1"].run("sudo raftreg maint --disable --node host-1")
    assert "host-1 is no longer in maintenance.\nhost-1 is down." in ended
    await cluster["host-1"].run("sudo systemctl start raftreg-agent")
    await cluster["host-1"].until("sudo raftreg maint", "Nothing is in maintenance")
    await cluster.follow([enable, disable])

    async def reboot(host):
        print(await host.run("sudo raftreg maint --enable --wait 10m"))  # noqa: T201 - captured
        await host.power_off()
        await host.boot()
        await host.until("sudo raftreg maint", "whole host")
        print(await host.run("sudo raftreg maint --disable --wait 5m"))  # noqa: T201

    await asyncio.gather(*map(reboot, rebooted))
    await caller.run("touch done")
    results = json.loads((await customers.communicate())[0])
    print(results)  # noqa: T201
    assert set(results) == {"GET 200 8081", "POST 200 8081"}
    await caller.until("raftreg status", "All is well")
