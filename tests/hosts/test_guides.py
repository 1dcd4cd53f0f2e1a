"""A user without root follows the guides and the examples on a cluster from `raftreg init`."""

import re
import shlex
import shutil
import subprocess
from contextlib import asynccontextmanager
from dataclasses import replace

from tests.docs.page import KEEPS_RUNNING, Step, host_steps, steps
from tests.docs.terminal import Terminal
from tests.docs.test_pages import PAGES, STEP_LIMIT_S
from tests.hosts.cluster import ON_PAIR, deregister_all
from tests.hosts.software import PYTHON
from tests.support.tools import find
from tests.support.wheel import ROOT

GUIDES = ("services", "dns", "keys", "locks", "history", "mesh-configuration")
EXAMPLES = ("haproxy", "nginx", "template", "watch", "lock", "mesh-client", "python-services")
RESOLVERS = {
    "dnsmasq": "dnsmasq --keep-in-foreground --no-resolv --conf-file={}",
    "unbound": "unbound -d -c {}",
}


def on_hosts(page):
    """Return the steps of a page whose prompts name a host."""
    return [step for found in host_steps((ROOT / page).read_text()).values() for step in found]


def guide(name):
    """Return the steps of a guide for a real cluster, with the exceptions that it states."""
    page = f"docs/guides/{name}.md"
    (grant,) = found = on_hosts(page)
    assert grant.command.startswith("sudo raftreg grant ")
    for step in steps((ROOT / page).read_text()):
        if re.search("services/|raftreg reload", step.command):
            script = shlex.quote(f"cd /etc/raftreg; {step.command}")
            found.append(replace(step, command=f"sudo sh -ec {script}"))
        elif "service-intentions" in step.command:
            found.append(replace(step, command=f"sudo {step.command}", host="server-1"))
        elif not step.command.startswith("raftreg dev"):
            found.append(replace(step, command=step.command.replace(" -b 127.0.0.1", "")))
    return found


@asynccontextmanager
async def following(cluster, host, page_steps):
    """Follow steps in a new shell. After the block, end its programs, instances and grant."""
    outputs = host.path((await host.run("mktemp -d")).strip())
    environment = "PATH=$(dirname $(readlink -f $(which raftreg))):$PATH PYTHONUNBUFFERED=1"
    shell = await host.start(
        f"{environment} exec setsid bash -o pipefail", stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    terminal = Terminal(shell, outputs, STEP_LIMIT_S, host.path("/"))
    session = await terminal.ask("echo $$")
    try:
        for step in page_steps:
            is_here = step.host in ("", host.name)
            await (terminal.follow(step) if is_here else cluster.follow([step]))
        yield terminal
    finally:
        for file in outputs.iterdir():
            shutil.copy(file, host.logs / f"{outputs.name}-{file.stem}.log")
        await host.run(f"sudo kill -KILL $(ps -o pid= -s {session}) || true")
    await deregister_all(host)
    await host.run("sudo raftreg grant revoke")


def test_no_guide_or_example_is_left_out():
    with_dev = {
        p.stem for p in PAGES if p.parent.name == "guides" and "$ raftreg dev" in p.read_text()
    }
    assert with_dev == {*GUIDES, "mesh", "grpc"}
    elsewhere = {"by-name", "from-git", "pod", "prometheus", "reboot"}
    folders = {path.parent.name for path in ROOT.glob("deploy/examples/*/README.md")}
    assert folders == {*EXAMPLES, *RESOLVERS, "patroni", *elsewhere}


@ON_PAIR
async def test_each_guide_takes_one_grant(pair):
    host = pair["host-1"]
    for name in GUIDES:
        async with following(pair, host, guide(name)):
            pass
    async with following(pair, host, on_hosts("docs/operations/grants.md")):
        await host.run("sudo raftreg grant web --user www-data")
        assert "denied" in (await host.attempt("cat /etc/raftreg/tokens/www-data")).output
        await host.run("sudo raftreg grant shop")
        program = "import consul; assert consul.Consul().agent.service.register('shop', port=80)"
        await host.run(f'CONSUL_HTTP_TOKEN=$(raftreg token) {PYTHON} -c "{program}"')
        await host.until("raftreg lookup shop")


@ON_PAIR
async def test_the_mesh_with_a_rollout_and_an_experiment(pair):
    host = pair["host-1"]
    async with following(pair, host, guide("mesh")) as terminal:
        calls = f"while sleep 0.1; do curl -so /dev/null 127.0.0.1:9191; done {KEEPS_RUNNING}"
        await terminal.follow(Step(0, calls))
        assert "1 % of the calls go to v2" in await host.run("raftreg rollout start api v2")
        await host.run("raftreg rollout undo api && raftreg mesh split api v2=50")
        await pair.follow(on_hosts("docs/guides/chaos.md"))
        third = "--name api --id api-3 --port 8083 --no-check --meta version=v2"
        await host.run(f"raftreg services register {third}")
        await host.run("raftreg mesh split api v2=0")
        await host.until("raftreg chaos start api delay 1ms", "begins")
        await host.run("raftreg chaos stop")


@ON_PAIR
async def test_grpc(pair):
    host = pair["host-1"]
    async with following(pair, host, guide("grpc")) as terminal:
        assert "as TCP" not in (await host.attempt("raftreg doctor")).output
        await host.run("raftreg services register --name shop --id other --port 8090 --no-check")
        own = "raftreg proxy --service shop --service-id other --upstream prices:9192"
        await terminal.follow(Step(0, f"{own} {KEEPS_RUNNING}"))
        said = "other-sidecar-proxy on host-1 carries prices as TCP"
        await host.until("raftreg doctor || true", said)
        assert said in await host.run("raftreg doctor --services prices")
        again = "raftreg config read service-splitter prices | raftreg config write -"
        assert "divides connections" in await host.run(again)
        await host.run("sudo raftreg services register --name bare --port 8082 --no-check")
        assert "but listens on 127.0.0.1" in (await host.attempt("raftreg doctor")).output


@ON_PAIR
async def test_the_examples(pair):
    host = pair["host-1"]
    find("haproxy"), find("nginx"), find("patronictl")
    for name in EXAMPLES:
        async with following(pair, host, on_hosts(f"deploy/examples/{name}/README.md")):
            pass
    for name, command in RESOLVERS.items():
        find(name)
        start = (
            f"sudo {command.format(f'$PWD/deploy/examples/{name}/raftreg.conf')} {KEEPS_RUNNING}"
        )
        ask = Step(1, "dig @127.0.0.1 +short consul.service.consul", "10.0.0.11\n", only_reads=True)
        async with following(pair, host, [Step(0, start), ask]):
            pass
    # The package makes these, and a host has its own /var.
    await host.run("sudo install -d -o postgres /var/lib/postgresql /run/postgresql")
    async with following(pair, host, on_hosts("deploy/examples/patroni/README.md")):
        assert "pg-1" in await host.run("sudo -u postgres raftreg kv get app/orders/leader")
