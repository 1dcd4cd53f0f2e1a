"""An administrator, an owner and an auditor follow the guide "A team" on two clusters."""

import asyncio
import shlex
import shutil
from pathlib import Path

from tests.docs.page import host_steps
from tests.hosts.cluster import INVITATION
from tests.support.wheel import ROOT

GUIDE = "docs/guides/team.md"
PEOPLE = {"ops": "10.0.0.41", "developer": "10.0.0.42", "auditor": "10.0.0.43"}
LEDGER = (
    "raftreg run --name ledger --port 8081 --check-tcp -- raftreg proxy --service ledger "
    "-- python3 /srv/shared/small_site.py ledger 8081"
)


async def set_up(cluster):
    """Make production with a grant and a secret key, and staging with the service `ledger`."""
    shutil.copy(Path(__file__).with_name("small_site.py"), cluster.rig.shared)
    places = {"server-1": "", "host-1": "", "staging": "10.0.0.31", **PEOPLE}
    await cluster.install(*await asyncio.gather(*(cluster.add(*each) for each in places.items())))
    await cluster.run("staging", "sudo raftreg init && sudo raftreg grant ledger")
    await cluster["staging"].start(f"exec {LEDGER} >ledger.log 2>&1")
    await cluster.run("server-1", "sudo raftreg init")
    await cluster.run("host-1", f"sudo raftreg join {INVITATION}")
    await cluster.run("host-1", "sudo raftreg grant payment --user www-data")
    await cluster.run("server-1", "sudo raftreg kv put app/ledger/password secret")


async def test_each_does_their_own_work(cluster):
    await set_up(cluster)
    *work, leaving = host_steps((ROOT / GUIDE).read_text()).values()
    for steps in work:
        await cluster.follow(steps)
    server, staging, developer = cluster["server-1"], cluster["staging"], cluster["developer"]

    # The web page sends this request through the tunnel, after the sign-in.
    header = await developer.run("RAFTREG_CONTEXT=production raftreg token --header")
    read = f"curl -s -H {shlex.quote(header.strip())} '127.0.0.1:8500/v1/kv/app/payment/limit?raw'"
    assert await server.run(read) == "500"
    await cluster.run("ops", "raftreg invite --user developer --auditor")  # one more to revoke
    await cluster.follow(leaving)
    assert "developer" not in await cluster.run("ops", "raftreg invite list")
    assert (await cluster.attempt("ops", "raftreg invite revoke --user developr")).code == 4
    assert "ACL not found" in await server.run(read)

    refused = await developer.attempt("raftreg mesh forward ledger:9192 --service web")
    assert (refused.code, "--owner-of web" in refused.output) == (3, True), refused.output
    await developer.run("curl -fs 127.0.0.1:9191")
    await staging.run("sudo raftreg intention create --deny payment ledger")
    await developer.until("! curl -fs 127.0.0.1:9191")
    await developer.run("raftreg leave")
    await developer.until("! pgrep -f 'mesh [f]orward'")
