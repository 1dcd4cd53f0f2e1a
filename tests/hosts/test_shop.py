"""A reader follows docs/guides/shop.md, behind the real Caddy and under customers' traffic.

The host `outside` has the database, the payment API, the customers, and pebble as the ACME server.
"""

import asyncio
import json
import re
import shlex
import shutil
from collections import Counter
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from tests.docs.page import host_steps
from tests.hosts.cluster import AGENTS, moved, section
from tests.support.tools import find, missing
from tests.support.waiting import eventually, until
from tests.support.wheel import ROOT

PAGE = "docs/guides/shop.md"
OUTSIDE = "10.0.0.99"
NAMES = f"{OUTSIDE} db.example.net api.pay.example acme.example\n10.0.0.21 shop.example.com\n"
CERTIFICATES = [
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -noenc " + options
    for options in (
        "-subj /CN=outside-ca -addext keyUsage=keyCertSign -keyout ca.key -out ca.pem",
        "-subj /CN=outside -CA ca.pem -CAkey ca.key -keyout outside.key -out outside.pem "
        "-addext basicConstraints=CA:FALSE "
        "-addext subjectAltName=DNS:api.pay.example,DNS:acme.example",
    )
]
PEBBLE = {
    "listenAddress": ":14000",
    "managementListenAddress": ":15000",
    "certificate": "outside.pem",
    "privateKey": "outside.key",
    "httpPort": 80,
    "tlsPort": 443,
}
#: The differences from the page: the ACME server, and a rollout that is quick on a busy machine.
CHANGES = {
    "print caddy": "print caddy --acme-url https://acme.example:14000/dir",
    "--steps 10/50": "--steps 25/50 --step-min 3s --warm-up 1s --errors 10% --latency 1000%",
}


def steps(heading, **names):
    """Return the steps below a heading, with those for `both` once for each host."""
    return [
        replace(step, host=host)
        for step in moved(section(PAGE, heading), CHANGES | names)
        for host in (AGENTS if step.host == "both" else [step.host])
    ]


class Outside:
    """The programs of outside_world.py, and their records."""

    def __init__(self, host):
        self.host = host
        self._judged = 0

    async def start(self, program):
        """Start a program, whose record is in the host's logs."""
        (self.host.logs / f"{program}.log").touch()
        await self.host.start(f"sudo sh -c 'python3 world.py {program} >>/var/log/{program}.log'")

    def record(self, program):
        """Return the complete lines of a program."""
        return (self.host.logs / f"{program}.log").read_text().split("\n")[:-1]

    async def responses(self, count, text=""):
        """Wait for further responses to customers, the last `count` of which contain a text."""
        start = len(self.record("customers"))

        async def arrived():
            last = self.record("customers")[start:][-count:]
            assert len(last) == count
            assert [line for line in last if text not in line] == []
            return True

        await until(f"{count} responses with {text!r}", arrived, limit_s=120, poll_s=0.2)

    def results(self):
        """Count the customers' results since the last call."""
        lines = self.record("customers")[self._judged :]
        self._judged += len(lines)
        return Counter(lines)

    @asynccontextmanager
    async def no_request_fails(self, event, then=""):
        """Assert that all requests succeed, up to 100 after the block that contain `then`."""
        yield
        await self.responses(100, then)
        results = self.results()
        print(event, dict(results))  # noqa: T201 - pytest captures it
        assert {line[:8].strip() for line in results} == {"GET 200", "POST 200"}, (event, results)


def add_names(host):
    """Stand in for DNS, until the host boots again."""
    with host.path("/etc/hosts").open("a") as names:
        names.write(NAMES)


async def set_up(cluster):
    """Make what the page expects: the cluster, the outside services, Caddy and Prometheus."""
    find("caddy"), find("pebble"), find("prometheus")
    host = await cluster.add("outside", OUTSIDE)
    del cluster.hosts["outside"]
    for command in CERTIFICATES:
        await host.run(command)
    shutil.copy(Path(__file__).with_name("outside_world.py"), host.home / "world.py")
    (host.home / "pebble.json").write_text(json.dumps({"pebble": PEBBLE}))

    def prepare(each):
        shutil.copytree(ROOT / "deploy", each.home / "deploy")
        add_names(each)
        with each.path("/etc/ssl/certs/ca-certificates.crt").open("a") as roots:
            roots.write((host.home / "ca.pem").read_text())

    prepare(host)
    cluster.prepare = prepare
    outside = Outside(host)
    await outside.start("database")
    await outside.start("payments")
    quick = "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0"
    await host.start(f"sudo sh -c '{quick} pebble -config pebble.json >/var/log/pebble.log'")
    await cluster.set_up()
    await host.until("curl -fsS https://acme.example:15000/roots/0 -o acme-root.pem")
    for package in ("caddy", "prometheus"):
        copy_unit(cluster["host-1"], package)
        await cluster.run("host-1", f"sudo install -d -o {package} /var/lib/{package}")
    await cluster.run("host-1", "sudo systemctl start caddy prometheus")
    await cluster["host-1"].until("curl -fsS 127.0.0.1:9090/-/ready")
    return outside


def copy_unit(host, package):
    """Give a host the unit of a Debian package, without the sandbox, which a host can't make."""
    unit = Path(f"/lib/systemd/system/{package}.service")
    text = unit.read_text() if unit.exists() else missing(f"Debian's package {package}")
    kept = re.findall(r"(?m)^(?:\[|Type|User|Environment|Exec|Ambient).*\n", text)
    host.path(f"/etc/systemd/system/{unit.name}").write_text("".join(kept))


async def good_canary(cluster):
    """Let the rollout take its own steps up to 100 %."""
    server = cluster["server-1"]
    *start, verdict, first, second = steps("A canary")
    await cluster.follow(start)
    async with asyncio.TaskGroup() as group:
        group.create_task(cluster.follow([verdict]))
        await server.until("sudo raftreg rollout status api --watch=false", "v2 has 100 %")
        await server.run("sudo raftreg rollout promote api --full")  # saves ten minutes
    await cluster.follow([first, second])


async def bad_canary(cluster, outside):
    """Release a version 3 that passes its check, but has a wrong port for the database."""
    for name in AGENTS:
        await cluster[name].run(
            "cd /etc/systemd/system && sudo cp -r raftreg-mesh@api-v{2,3}.service.d && "
            "(sudo sed 's/v2/v3/; s/8082/8083/' /etc/raftreg/run-api-v2.env; echo DB_PORT=5433) "
            "| sudo tee /etc/raftreg/run-api-v3.env"
        )
    *start, verdict, _, _ = steps("A canary", v2="v3")
    await cluster.follow(start)
    result = await cluster.attempt(verdict.host, verdict.command)
    assert (result.code, "v3 is worse" in result.output) == (5, True), result.output
    await outside.responses(20, "api v2")  # requests that were open at the rollback
    failed = [line for line in outside.results() if " 200 " not in line]
    assert failed
    assert [line for line in failed if "api v3" not in line] == []
    async with outside.no_request_fails("after the rollback"):
        await outside.responses(300)
        assert (await cluster["host-1"].run("raftreg lookup api")).count("v3") == 2
    async with outside.no_request_fails("the bad canary stops"):
        stop = "sudo systemctl disable --now raftreg-mesh@api-v3"
        await asyncio.gather(*(host.run(stop) for host in cluster.agents))


def cron_job(host):
    """Return a command that runs the line of the crontab as cron does."""
    *_, user, line = host.path("/etc/cron.d/shop").read_text().split(maxsplit=6)
    return f"sudo -u {user} env -i PATH=/usr/bin:/bin sh -c {shlex.quote(line)}"


async def cron_job_runs_once(cluster, outside):
    """Start the job on the second host when the first has done it."""
    first, second = cluster.agents
    await first.start(cron_job(first))
    await eventually(lambda: "report" in outside.record("database"))
    assert (await second.attempt(cron_job(second))).code == 5
    assert outside.record("database").count("report") == 1


async def web_is_denied(host, outside):
    """Give `web` upstreams that no intention allows."""
    await host.start("sudo -u web raftreg proxy --service web --service-id spy --upstream db:6000 "
                     "--upstream pay:6001")  # fmt: skip
    await host.until("curl -si -d x 127.0.0.1:6001", "denied-by-intention")
    ask = "exec 3<>/dev/tcp/127.0.0.1/{} && echo connected && echo {} >&3 && head -1 <&3"
    assert await host.run(ask.format(5432, "allowed")) == "connected\nok\n"
    denied = (await host.attempt(ask.format(6000, "denied"))).output.splitlines()
    assert (denied[0], "ok" in denied) == ("connected", False)
    assert "denied" not in outside.record("database")


def test_the_page_takes_at_most_20_commands():
    text = (ROOT / PAGE).read_text()
    found = [step for each in host_steps(text).values() for step in each]
    typed = [step for heading in host_steps(text) for step in steps(heading)]
    assert len(found) <= 20
    assert f"**{len(found)} commands**" in text
    assert f"you type {len(typed)}." in text
    assert [step.command for step in found if re.search(r"[;&\n]|\|\||\bsh\b", step.command)] == []


async def test_customers_notice_nothing_but_a_bad_canary(cluster):
    outside = await set_up(cluster)
    server, host = cluster["server-1"], cluster["host-1"]
    await cluster.follow(steps("Rules, outside services and configuration"))
    await cluster.follow(steps("Programs and a cron job"))
    await cluster.follow(steps("Customers and monitoring"))

    async with outside.no_request_fails("the first customers", "web v1, api v1, ok: Free shipping"):
        await outside.start("customers")
    async with outside.no_request_fails("a new key", "Sale"):
        await server.run("sudo raftreg kv put app/web/banner Sale")
        await cron_job_runs_once(cluster, outside)
        await web_is_denied(host, outside)
    async with outside.no_request_fails("a deployment", "web v2, api v1"):
        await cluster.follow(steps("A deployment"))
    async with outside.no_request_fails("a good canary", "web v2, api v2"):
        await good_canary(cluster)
    async with outside.no_request_fails("a restart of the edge"):
        await host.run("sudo systemctl restart raftreg-edge")
    await bad_canary(cluster, outside)
    async with outside.no_request_fails("the loss of all servers", "Sale"):
        await asyncio.gather(*(each.power_off() for each in cluster.servers))
        for each in cluster.agents:
            await each.until("raftreg status; echo code $?", "code 6")
        assert (await host.attempt(cron_job(host))).code != 0
        assert outside.record("database").count("report") == 1
    async with outside.no_request_fails("a restart of the edge without servers"):
        await host.run("sudo systemctl restart raftreg-edge")
    async with outside.no_request_fails("the servers' return", "Back"):
        for each in cluster.servers:
            await each.boot()
            add_names(each)
        await server.until("sudo raftreg status", "All is well.")
        await server.until("sudo raftreg status", "5 of 5 alive")  # no outside service is a host
        await server.run("sudo raftreg kv put app/web/banner Back")

    payments = [json.loads(line) for line in outside.record("payments")]
    assert {status for status, _ in payments} == {200, 503}
    assert {headers["host"] for _, headers in payments} == {"api.pay.example"}
    sent = {name for _, headers in payments for name in headers}
    assert sent == {"host", "accept-encoding", "content-length", "idempotency-key"}
    ask = "curl -fsS 127.0.0.1:9090/api/v1/query --data-urlencode query='{}'".format
    await host.until(ask('count(up{job="raftreg"} == 1)'), '"5"')
    for service in ("web", "api", "pay"):
        calls = f'raftreg_mesh_requests_total{{direction="outbound", destination="{service}"}} > 0'
        await host.until(ask(calls), f'"destination":"{service}"')
    await host.until("curl -fsS 127.0.0.1:9090/api/v1/rules", "RaftregProblem")

    await host.run("sudo systemctl stop raftreg-edge")
    await server.until("! sudo raftreg status", "The edge 'edge' has no healthy instance")
