"""Live tables of `raftreg demo`, with commands to try."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import termios
import tty
from collections.abc import Iterator

import click
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from raftreg.errors import RaftregError
from raftreg_cli.demo.calls import Caller
from raftreg_cli.demo.cluster import Cluster
from raftreg_cli.demo.experiments import START_TEXT as CHAOS_TEXT
from raftreg_cli.demo.plan import API, API_V2, STOCK, WEB, Host, instance_id
from raftreg_cli.demo.probe import Probe, View
from raftreg_cli.demo.rollouts import START_TEXT
from raftreg_cli.output import Columns, columns, plain_lines, rich_table

REFRESH_S = 0.5


async def run_live(cluster: Cluster, probe: Probe, caller: Caller | None) -> None:
    """Show the state until cancelled; the key `r` and SIGUSR1 restart dead processes."""
    restart = asyncio.Event()
    with _on_keys(restart):
        if sys.stdout.isatty():
            await _live(cluster, probe, caller, restart)
        else:
            await _plain(cluster, probe, restart)


async def _live(
    cluster: Cluster, probe: Probe, caller: Caller | None, restart: asyncio.Event
) -> None:
    """Update the tables on the terminal until cancelled."""
    console = Console()
    console.print(Text(hints_text(cluster)))
    with Live(console=console, auto_refresh=False, transient=True) as live:
        while True:
            view = await _observe(cluster, probe)
            titled = [
                *tables_of(cluster, view),
                *([] if caller is None else [("Calls", _calls(caller))]),
            ]
            tables = [rich_table(table, title) for title, table in titled]
            spaced: list[RenderableType] = [part for table in tables for part in ("", table)]
            live.update(Group(*spaced), refresh=True)
            await _pause(cluster, restart)


async def _plain(cluster: Cluster, probe: Probe, restart: asyncio.Event) -> None:
    """Print the tables as text after each change of leader, leases or health."""
    click.echo(hints_text(cluster))
    shown = ""
    while True:
        view = await _observe(cluster, probe)
        if (now := _fingerprint(cluster, view)) != shown:
            shown = now
            for title, table in tables_of(cluster, view):
                click.echo("\n".join(["", title, *plain_lines(table)]))
        await _pause(cluster, restart)


async def _observe(cluster: Cluster, probe: Probe) -> View | None:
    """Return the state from any host that answers, servers first; None if there is no such host."""
    up = tuple(host for host in cluster.plan.servers if cluster.servers[host.name].running)
    try:
        return await probe.view((*up, *cluster.plan.agents))
    except RaftregError:
        return None


async def _pause(cluster: Cluster, restart: asyncio.Event) -> None:
    """Wait until the next update. If the user has asked for it, restart dead processes."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(REFRESH_S):
            await restart.wait()
    if restart.is_set():
        restart.clear()
        for process in cluster.all():
            if not process.running:
                await process.start()


def tables_of(cluster: Cluster, view: View | None) -> list[tuple[str, Columns]]:
    """Return the tables of nodes and services with their titles."""
    return [("Nodes", _nodes(cluster, view)), ("Services", _services(view))]


def _nodes(cluster: Cluster, view: View | None) -> Columns:
    """Return the table of nodes.

    Columns that need an answer of the registry are "-" without `view`.
    """
    processes = {**cluster.servers, **cluster.agents}
    rows = []
    for host in cluster.plan.hosts:
        running = processes[host.name].running
        known = view.servers.get(host.name, {}) if view and host.raft_port and running else {}
        rows.append(
            (
                host.name,
                host.http,
                view.nodes.get(host.name, "-") if view else "-",
                _role(host, view) if running else "stopped",
                known.get("LastTerm", "-"),
                known.get("LastIndex", "-"),
                processes[host.name].pid,
            )
        )
    return columns(("NODE", "HTTP", "LEASE", "ROLE", "TERM", "INDEX", "PID"), rows)


def _role(host: Host, view: View | None) -> str:
    """Return the role of a running host. Without `view`, servers count as followers."""
    if not host.raft_port:
        return "agent"
    leads = view is not None and view.leader.rpartition(":")[0] == host.address
    return "leader" if leads else "follower"


def _services(view: View | None) -> Columns:
    rows = [
        (name, entry.service.id, f"{entry.address}:{entry.service.port}", entry.status.value)
        for name, entries in (view.services.items() if view else ())
        for entry in sorted(entries, key=lambda entry: entry.service.id)
    ]
    return columns(("SERVICE", "INSTANCE", "ADDRESS", "HEALTH"), rows)


def _calls(caller: Caller) -> Columns:
    """Return a table with the results of the demo's own calls."""
    took_s = sorted(call.took_s for call in caller.last) or [0.0]
    versions = ", ".join(f"{version}: {n}" for version, n in sorted(caller.versions().items()))
    wrong = next((call.error for call in reversed(caller.last) if call.error), "-")
    row = (
        caller.count,
        caller.errors,
        f"{took_s[len(took_s) // 2] * 1000:.0f} ms",
        f"{took_s[len(took_s) * 99 // 100] * 1000:.0f} ms",
        versions or "-",
        wrong[:60],
    )
    return columns(("CALLS", "FAILED", "P50", "P99", "API VERSIONS", "LAST ERROR"), [row])


def _fingerprint(cluster: Cluster, view: View | None) -> str:
    """Return a text that differs when the tables have to be printed again."""
    up = [name for name, process in cluster.servers.items() if process.running]
    if view is None:
        return repr(up)
    health = {
        name: sorted((e.service.id, e.status.value) for e in entries)
        for name, entries in view.services.items()
    }
    return repr((up, view.leader, sorted(view.nodes.items()), health))


def hints_text(cluster: Cluster) -> str:
    """Return commands to copy into another terminal."""
    server, agent = cluster.plan.servers[0], cluster.plan.agents[0]
    stocked, last = cluster.plan.agents[1:]
    killed = instance_id(agent, API)
    raftreg = f"{os.path.dirname(sys.executable)}/raftreg"  # noqa: PTH120  # only text
    return "\n".join(
        [
            f"Open http://{agent.http}/ui/ in a browser. Try, in another terminal:",
            f"  {raftreg} lookup {WEB.name} --http-addr {agent.http}",
            f"  curl 'http://{agent.http}/v1/health/service/{WEB.name}?passing&pretty'",
            f"  dig @{agent.address} -p {agent.dns_port} {WEB.name}.service.consul SRV",
            *(
                [
                    f"  {raftreg} mesh top --http-addr {agent.http}    # calls between services",
                    f"  {raftreg} mesh split {API.name} v2=10 --http-addr {agent.http}",
                    f"  {raftreg} {START_TEXT} --http-addr {agent.http}",
                    f"  {raftreg} rollout status {API.name} --watch=false --http-addr {agent.http}",
                    f"  curl -X PUT -d 3 http://{stocked.address}:{API_V2.port}/errors"
                    "  # v2 fails, and its rollout is undone (then: 0)",
                    f"  kill -9 {cluster.samples[killed].pid}    # {killed} dies; no call fails",
                    f"  {raftreg} {CHAOS_TEXT} --http-addr {agent.http}"
                    f"    # {WEB.name} dies every few seconds; no call fails",
                    f"  curl -X PUT -d 800 http://{stocked.address}:{STOCK.port}/slow"
                    "  # calls avoid this slow instance (then: 0)",
                    f"  curl -X PUT -d 800 http://{last.address}:{STOCK.port}/slow"
                    f"  # {STOCK.name} is slow everywhere: breakers open (then: 0)",
                ]
                if cluster.sidecars
                else []
            ),
            f"  kill -9 {cluster.servers[server.name].pid}    # {server.name} dies; others go on",
            f"  kill -USR1 {os.getpid()}    # restart dead processes (here: press r)",
            f"Logs are in {cluster.plan.directory}/logs. Ctrl-C stops everything.",
        ]
    )


@contextlib.contextmanager
def _on_keys(restart: asyncio.Event) -> Iterator[None]:
    """Set the event on SIGUSR1, and on the key `r` if stdin is a terminal."""
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGUSR1, restart.set)
    stack = contextlib.ExitStack()
    stack.callback(loop.remove_signal_handler, signal.SIGUSR1)
    if sys.stdin.isatty():
        descriptor = sys.stdin.fileno()
        before = termios.tcgetattr(descriptor)
        tty.setcbreak(descriptor)
        stack.callback(termios.tcsetattr, descriptor, termios.TCSADRAIN, before)

        def pressed() -> None:
            if os.read(descriptor, 64).lower().startswith(b"r"):
                restart.set()

        loop.add_reader(descriptor, pressed)
        stack.callback(loop.remove_reader, descriptor)
    with stack:
        yield
