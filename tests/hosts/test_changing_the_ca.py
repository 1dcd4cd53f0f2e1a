"""docs/operations/tls.md changes the CAs of a cluster in use, after a server was lost."""

import re

from tests.hosts.cluster import INVITATION, section
from tests.support.waiting import eventually

ROTATE = "sudo raftreg tls ca rotate --timeout 3s"


async def test_one_command_changes_the_cas_and_an_absent_host_follows(cluster, load):
    await cluster.set_up()
    first, absent, lost = cluster["server-1"], cluster["host-2"], cluster["server-3"]
    await absent.run("sudo systemctl stop raftreg-agent")
    await lost.run("sudo systemctl stop raftreg-server")
    refusal = await first.until(f"! {ROTATE} 2>&1", "server-3 ")
    remove, forget = re.findall("`(.+?)`", refusal)
    await first.run(remove)
    await first.until(f"! {ROTATE} 2>&1", "server-3 is no member")
    await first.until(forget)
    await load.start([cluster["host-1"]])

    await cluster.follow(section("docs/operations/tls.md", "Changing the CA"))
    await load.works()
    assert (load.faults("write"), await load.lost_writes()) == ([], [])
    await first.until(
        "sudo sh -c 'raftreg snapshot inspect /var/lib/raftreg/backups/*-extra.snap'",
        "ca-rotation.json",
    )

    await lost.run("sudo systemctl start raftreg-server")
    await eventually(lambda: "trust different CAs" in (lost.logs / "units.log").read_text())
    await lost.run("sudo raftreg leave --force")
    await cluster.run("server-1", "sudo raftreg invite --server")
    await cluster.run("server-3", f"sudo raftreg join {INVITATION}")
    await lost.run("sudo raftreg tls ca rotate --wait 0s")
    await first.run("sudo systemctl restart raftreg-server")

    await absent.run("sudo systemctl start raftreg-agent")
    await first.until("sudo raftreg tls ca status", "2 of 2 agents")
    assert "revoked" in await absent.run("sudo raftreg leave")
    await load.works()
    await cluster.run("host-1", f"sudo raftreg join {INVITATION}")
