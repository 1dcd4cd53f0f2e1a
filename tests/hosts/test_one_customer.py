"""One customer's header, broken page or idle WebSockets cost no other customer a request."""

import json
import shutil
from pathlib import Path

from tests.hosts.cluster import ON_PAIR, secret_in
from tests.hosts.software import PYTHON


@ON_PAIR
async def test_only_that_customer_fails(pair):
    edge, host = pair["server-1"], pair["host-1"]
    entry = '{"Kind": "service-defaults", "Name": "shop", "Protocol": "http"}'
    await edge.run(f"echo '{entry}' | sudo raftreg config write -")
    await edge.run("sudo raftreg intention create edge shop")
    for each in (edge, host):
        shutil.copy(Path(__file__).with_name("one_customer.py"), each.home)
    await host.run("sudo raftreg grant shop")
    token = secret_in(
        await edge.run("sudo raftreg acl token create --service-identity edge --json")
    )
    proxy = "prlimit --nofile=1024: raftreg proxy"  # the soft limit of an ordinary unit
    await host.start(
        f"{proxy} --service shop --local-port 8080 -- {PYTHON} one_customer.py serve 8080"
    )
    await edge.start(f"RAFTREG_HTTP_TOKEN={token} {proxy} --service edge --upstream shop:9191")
    await edge.until("curl -si -H 'X-Raftreg-Hops: 31' 127.0.0.1:9191", " 508 ")  # two sidecars
    await edge.until("curl -fsS --fail-early '127.0.0.1:9191/[1-5]'")
    assert json.loads(await edge.run(f"{PYTHON} one_customer.py call 9191")) == {
        "hops": [{"508": 200}, {"200": 20}],
        "page": [{"500": 200}, {"200": 20}],
        "sockets": [{"101": 1200}, {"200": 120}],
    }
