"""Texts of `raftreg demo` that say what to try. Each line fits into 100 columns."""

import os
import shlex
import shutil
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from raftreg_cli.demo import experiments, rollouts
from raftreg_cli.demo.cluster import Cluster
from raftreg_cli.demo.plan import API, API_V2, EAST, SITE, STOCK, WEB, instance_id

KEYS: Final = "Keys:  m {} things to try   r restart dead processes   Ctrl-C stop everything"
_COMMAND_COLUMNS: Final = 34


def page(cluster: Cluster) -> str:
    """Return the line with the address of the web page."""
    return f"Open http://{cluster.plan.agents[0].http}/ui/ in a browser."


def first(cluster: Cluster, leader: str) -> list[str]:
    """Return the addresses of page and edge, and three commands to copy into another terminal.

    Args:
        cluster: The processes.
        leader: Name of the leading server; "" while there is none.
    """
    agent, *_, last = cluster.plan.agents
    path = _path_variable()
    where = " in this directory" if "$PWD" in path else ""
    server = leader or cluster.plan.servers[0].name
    second = (
        (
            f"raftreg mesh split {API.name} v2=10",
            f"v2 of {API.name} gets a tenth of the calls",
        )
        if cluster.sidecars
        else ("raftreg status", "servers, hosts and failing checks")
    )
    return [
        page(cluster),
        f"As a customer, through the edge: curl -H 'Host: {SITE}' http://{last.edge}/"
        if last.edge_port
        else "",
        f"Three things to try, in another terminal{where}:",
        f"  export RAFTREG_HTTP_ADDR={agent.http}{path}",
        *_explained(
            _of_datacenters(cluster)
            if cluster.plan.east
            else [
                (f"raftreg lookup {WEB.name}", f"the healthy instances of {WEB.name}"),
                second,
                (f"kill -9 {cluster.servers[server].pid}", f"{server} dies; the others go on"),
            ]
        ),
    ]


def more(cluster: Cluster) -> list[str]:
    """Return further commands, for the terminal that `first` has prepared."""
    agent = cluster.plan.agents[0]
    lookups = [
        (f"curl 'http://{agent.http}/v1/health/service/{WEB.name}?passing&pretty'", "Consul's API"),
        (f"dig @{agent.address} -p {agent.dns_port} {WEB.name}.service.consul SRV", "DNS"),
    ]
    return [
        *_explained([*lookups, *(_of_mesh(cluster) if cluster.sidecars else ())]),
        *_explained([(f"kill -USR1 {os.getpid()}", "dead processes start again")]),
        f"Logs are in {cluster.plan.directory}/logs.",
    ]


def _of_datacenters(cluster: Cluster) -> list[tuple[str, str]]:
    """Return the commands that need the second datacenter, with their effects."""
    pids = " ".join(str(process.pid) for process in cluster.local_instances(STOCK))
    return [
        ("raftreg datacenter list", f"state and age of {EAST}"),
        (f"raftreg health --datacenter {EAST}", "the health checks there"),
        (f"kill -9 {pids}", f"{STOCK.name} dies here; {EAST} serves its calls"),
    ]


def _of_mesh(cluster: Cluster) -> list[tuple[str, str]]:
    """Return the commands that need sidecars, with their effects."""
    agent, stocked, last = cluster.plan.agents
    killed = instance_id(agent, API)
    put = "curl -X PUT -d"
    return [
        ("raftreg mesh top", "calls between services"),
        (f"kill -9 {cluster.samples[killed].pid}", f"{killed} dies; no call fails"),
        (f"raftreg {experiments.START_TEXT}", f"{WEB.name} dies every few seconds; no call fails"),
        (f"raftreg {rollouts.START_TEXT}", ""),
        (
            f"{put} 3 http://{stocked.address_of(API_V2)}/errors",
            "v2 fails; its rollout is undone (then: 0)",
        ),
        (
            f"{put} 800 http://{stocked.address_of(STOCK)}/slow",
            "calls avoid this slow instance (then: 0)",
        ),
        (
            f"{put} 800 http://{last.address_of(STOCK)}/slow",
            "both are slow: breakers open (then: 0)",
        ),
    ]


def _explained(commands: Sequence[tuple[str, str]]) -> list[str]:
    """Return a line for each command, with its effect as a comment."""
    return [
        f"  {command:<{_COMMAND_COLUMNS}}  # {effect}" if effect else f"  {command}"
        for command, effect in commands
    ]


def _path_variable() -> str:
    """Return the end of an `export` by which a shell finds `raftreg`; "" if PATH has it."""
    scripts = Path(sysconfig.get_path("scripts"))
    if scripts.is_relative_to(Path.cwd()):
        return f' PATH="$PWD"/{shlex.quote(str(scripts.relative_to(Path.cwd())))}:"$PATH"'
    return "" if shutil.which("raftreg") else f' PATH={shlex.quote(str(scripts))}:"$PATH"'
