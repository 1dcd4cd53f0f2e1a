"""Unchanged programs call services by name, on a host with its own network and hosts files."""

import itertools
import json
import sys
from pathlib import Path

import pytest

from tests.docs.page import KEEPS_RUNNING, Step
from tests.docs.terminal import Terminal, terminal
from tests.support.tools import find

PROGRAM = f"python3 {Path(__file__).with_name('named_programs.py')}"
CALLS = """\
curl: api for {0}
urllib: api for {0}
aiohttp: api for {0}
node: api for {0}
own port: api for {0}
subset: api for {0}
outside: outside for nobody
orders-db: orders-db
users-db: users-db
"""
CLASH = "if web listens on all addresses at port 8080, its calls to api reach itself, or it can't"


class Host:
    """Runs commands in a terminal."""

    def __init__(self, opened: Terminal) -> None:
        self._terminal = opened
        self._lines = itertools.count()

    async def run(self, command: str, shown: str = "") -> None:
        """Run a command once; it must succeed, and print what is shown."""
        await self._terminal.follow(Step(next(self._lines), command, shown))

    async def until(self, command: str, shown: str = "") -> None:
        """Repeat a command until it succeeds, and prints what is shown."""
        await self._terminal.follow(Step(next(self._lines), command, shown, only_reads=True))

    async def start(self, command: str, *shown: str) -> None:
        """Start a command, and wait until it has printed lines with all texts, in this order."""
        lines = "\n…\n".join(f"…{text}…" for text in shown)
        await self._terminal.follow(Step(next(self._lines), f"{command} {KEEPS_RUNNING}", lines))

    async def put(self, path: str, **body: object) -> None:
        """Send a request to the agent."""
        await self.until(f"curl -fsS -X PUT -d '{json.dumps(body)}' 127.0.0.1:8500/v1/{path}")


@pytest.fixture
async def host(tmp_path):
    """A host with a registry, and the HTTP service `api` behind a sidecar."""
    find("curl"), find("node"), find("setpriv")
    async with terminal(tmp_path, Path(sys.executable).parent) as opened:
        found = Host(opened)
        await found.start("raftreg dev")
        await found.put("config", Kind="service-defaults", Name="api", Protocol="http")
        await _serve(found, "http", 9001, "api")
        yield found


async def _serve(host: Host, protocol: str, port: int, name: str) -> None:
    program = f"{PROGRAM} {protocol} 127.0.0.1 {port} {name}"
    await host.start(f"raftreg proxy --service {name} --local-port {port} -- {program}")


def _upstreams(network: str) -> str:
    places = ("api:{}.1:80", "api:{}.1:8080", "v2.api:{}.2:80")
    places += ("orders-db:{}.3:5432", "users-db:{}.4:5432")
    return " ".join(f"--upstream {each.format(network)}" for each in places)


def _with_hosts(file: str, command: str) -> str:
    return f"unshare --mount sh -c 'mount --bind {file} /etc/hosts && {command}'"


async def test_two_callers_on_a_host_call_under_their_own_names(host):
    """`web` has our sidecar, which registers itself; `shop` has Envoy, which was registered."""
    await host.put("config", Kind="service-resolver", Name="api", Subsets={"v2": {}})
    await host.put("agent/service/register", Name="shop", Port=8081, Connect={"SidecarService": {}})
    sources = [{"Name": name, "Action": "allow"} for name in ("web", "shop")]
    sources.append({"Name": "*", "Action": "deny"})
    for port, name in ((9002, "orders-db"), (9003, "users-db")):
        await host.put("config", Kind="service-intentions", Name=name, Sources=sources)
        await _serve(host, "tcp", port, name)
    for place in ("127.9.0.1 80 outside", "127.0.0.1 8080 web", "127.0.0.1 8081 shop"):
        await host.start(f"{PROGRAM} http {place}")
    sidecars = {
        "web": f"raftreg proxy --service web --local-port 8080 {_upstreams('127.1.0')}",
        "shop": f"raftreg envoy --service shop {_upstreams('127.2.0')}",
    }
    for name, sidecar in sidecars.items():
        await host.start(sidecar)
        await host.run(f"(echo 127.9.0.1 outside.example; {sidecar} --print-hosts) > {name}.hosts")
    for name in sidecars:
        await host.until(_with_hosts(f"{name}.hosts", f"{PROGRAM} call"), CALLS.format(name))


async def test_ports_that_are_not_free_are_explained(host):
    web = "--service web --local-address 127.0.0.2 --local-port 8080"
    unprivileged = "setpriv --bounding-set=-net_bind_service raftreg"
    ready, started = (f"curl -s 127.0.0.1:19500/{path}" for path in ("ready", "started"))
    program = f"{PROGRAM} http 0.0.0.0 8080 web"

    # The program starts first.
    await host.run(f"{program} & program=$!")
    await host.until("curl -s 127.1.0.1:8080", "web for nobody")
    # Envoy has its own address, or it could take the port that the other sidecar waits for.
    for kind, at in (("envoy --service-id web-2", 2), ("proxy --admin-port 19500", 1)):
        upstreams = f"--upstream api:127.1.0.{at}:8080 --upstream api:127.1.0.{at}:80"
        await host.start(
            f"{unprivileged} {kind} {web} {upstreams}",
            f"upstream_at_own_port…{CLASH}",
            f"port_not_open…{CLASH}",
            "port_not_open…CAP_NET_BIND_SERVICE",
        )
    await host.until(
        ready,
        f"127.1.0.1:8080: Address already in use: {CLASH} start. Let it listen on 127.0.0.2; "
        "127.1.0.1:80: Permission denied: …ip_unprivileged_port_start=0…CAP_NET_BIND_SERVICE",
    )

    # The sidecar has the port first.
    await host.run("kill $program")
    await host.until("curl -s 127.1.0.1:8080", "api for web")
    await host.run(f"! {program}", "…\n…Address already in use")

    await host.run(started, "127.1.0.1:80: Permission denied: …")
    await host.run("echo 0 > /proc/sys/net/ipv4/ip_unprivileged_port_start")
    await host.until(started, "started")  # without the program
    await host.start(f"{PROGRAM} http 127.0.0.2 8080 web")
    await host.until(ready, "ready")
    await host.run("curl -s 127.1.0.1 127.1.0.1:8080", "api for web\napi for web")
