"""A real Prometheus scrapes a cluster from `raftreg init`, by docs/operations/monitoring.md."""

import asyncio
import json
import re
import shlex

from tests.examples.test_alerts import FOLDER, RULES
from tests.hosts.cluster import INVITATION, section
from tests.support.tools import find
from tests.support.waiting import until

LOAD = (
    "while sleep 0.5; do curl -s 127.0.0.1:9191; dig @127.0.0.1 -p 8600 api.service.consul; done",
    "sudo raftreg proxy --service web --upstream api:9191",
    "sudo raftreg proxy --service api --local-port 8081 -- python3 -m http.server 8081",
)


async def test_all_is_scraped_and_a_killed_server_raises_an_alert(cluster, host):
    find("prometheus")
    server = cluster["server-1"]
    await cluster.install(*await asyncio.gather(cluster.add("server-2"), cluster.add("server-3")))
    await cluster.run("server-1", "sudo raftreg invite --server --uses 2")
    for name in ("server-2", "server-3"):
        assert "Only hosts of" in await cluster[name].run("curl -s 10.0.0.21:8510/targets")
        await cluster.run(name, f"sudo raftreg join {INVITATION}")
    entry = '{"Kind": "service-defaults", "Name": "api", "Protocol": "http"}'
    await server.run(f"sudo raftreg config write - <<<'{entry}'")
    await server.run("sudo raftreg intention create web api")
    # Only the times are shortened; tests/examples/test_alerts.py has the real ones.
    await host.run("sudo sed -i 's/: 15s/: 2s/; s/: 1m/: 4s/' deploy/examples/prometheus/*.yml")
    (step,) = section("docs/operations/monitoring.md", "Prometheus and Grafana")
    for command in (step.command, *LOAD):
        await host.start(command)

    async def shows(query, *instances):
        field = shlex.quote(f"query={query}".replace("$__rate_interval", "1m"))

        async def has_rows():
            text = await host.run(f"curl -fsS 127.0.0.1:9090/api/v1/query --data-urlencode {field}")
            rows = [row for row in json.loads(text)["data"]["result"] if row["value"][1] != "NaN"]
            return (
                sorted(r["metric"]["instance"] for r in rows) == sorted(instances)
                if instances
                else rows
            )

        await until(query, has_rows, limit_s=120, poll_s=0.5)

    for job in ("raftreg", "mesh"):
        await shows(f'up{{job="{job}"}} == 1', *cluster.hosts)
    await shows("sum(raftreg_mesh_proxy_up) == 2")
    await server.run("sudo raftreg kv put a 1")
    for panel in json.loads((FOLDER / "dashboard.json").read_text())["panels"]:
        await shows(panel["targets"][0]["expr"])
    for name in {name for rule in RULES for name in re.findall(r"raftreg_\w+", rule["expr"])}:
        await shows(name)
    await shows('absent(ALERTS{alertstate="firing"})')

    firing = 'ALERTS{{alertstate="firing", alertname="Raftreg{}"}}'.format
    await cluster.lose("server-1")
    await shows(firing("ServerDown"), "server-1")
    await cluster.lose("server-2")
    await shows(firing("NoLeader"), "server-3")
    await shows(firing("ServerDown"), "server-1", "server-2")
