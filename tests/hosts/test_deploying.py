"""No request fails while a reader follows docs/guides/deploying.md."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.hosts.cluster import ON_PAIR, moved, section

ENTRIES = [
    {"Kind": "proxy-defaults", "Name": "global", "Config": {"protocol": "http"}},
    {"Kind": "service-intentions", "Name": "api", "Sources": [{"Name": "web", "Action": "allow"}]},
]
SHOP = "#!/usr/bin/python3\n" + Path(__file__).with_name("shop.py").read_text()


@ON_PAIR
@pytest.mark.parametrize("unit", ["raftreg-mesh@", "raftreg-run@"])
async def test_no_request_fails_in_a_rolling_restart_or_an_overlap(pair, unit):
    host, server = pair["host-1"], pair["server-1"]
    log = host.path("/var/log/units.log")
    logged = len(log.read_text())

    async def follow(heading, first=host):
        names = {"host-1": first.name, "host-2": server.name, "raftreg-mesh@": unit}
        names["'PROGRAM="] = "RAFTREG_UPSTREAMS=db:9192 'PROGRAM="
        await pair.follow(moved(section("docs/guides/deploying.md", heading), names))

    await server.run(f"echo '{json.dumps(ENTRIES)}' | sudo raftreg config write -")
    await host.run("sudo raftreg grant web")
    await host.start("raftreg proxy --service web --upstream api:9191")
    try:
        for each in (host, server):
            (each.home / "shop").write_text(SHOP)
            await each.run("for v in v1 v2; do sudo install -D shop /opt/api/$v; done")
            await follow("Run it", each)
        await host.until("rm -f done; curl -f 127.0.0.1:9191")
        customers = await host.start("python3 shop call", stdout=subprocess.PIPE)
        await follow("Rolling restart")
        await server.run(f"sudo systemctl stop {unit}api")  # the overlap gets no help
        await follow("Overlap")
        await host.run("touch done")
        results = json.loads((await customers.communicate())[0])
        print(results)  # noqa: T201 - pytest captures it
        assert set(results) == {"GET 200 8081", "GET 200 8082", "POST 200 8081", "POST 200 8082"}
        left = json.loads(await host.run("curl -fs 127.0.0.1:8500/v1/agent/services"))
        assert {id_.removesuffix("-sidecar-proxy") for id_ in left} == {"api.2"}
        assert "port_not_open" not in log.read_text()[logged:]
    finally:
        for each in (host, server):
            await each.attempt(
                f"sudo systemctl disable --now {unit}api {unit}api-v2; "
                "sudo raftreg grant revoke --user api; sudo userdel api"
            )
