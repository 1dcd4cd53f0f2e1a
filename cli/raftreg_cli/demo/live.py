"""Live tables of `raftreg demo`, with commands to try."""

import asyncio
import contextlib
import os
import signal
import sys
import termios
import tty
from collections.abc import Callable, Iterator, Mapping

import click
from rich.console import Console, RenderableType
from rich.text import Text

from raftreg.errors import RaftregError
from raftreg_cli.demo import hints
from raftreg_cli.demo.calls import Caller
from raftreg_cli.demo.cluster import Cluster
from raftreg_cli.demo.plan import EAST, STOCK, Host
from raftreg_cli.demo.probe import Probe, View
from raftreg_cli.demo.screen import Screen
from raftreg_cli.output import Columns, columns, plain_lines, rich_table

REFRESH_S = 0.5


async def run_live(cluster: Cluster, probe: Probe, caller: Caller | None) -> None:
    """Show the state until cancelled; the key `r` and SIGUSR1 restart dead processes."""
    restart, console, loop = asyncio.Event(), Console(), asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGUSR1, restart.set)
    try:
        if sys.stdout.isatty() and not console.is_dumb_terminal:
            await _live(console, cluster, probe, caller, restart)
        else:
            with _on_keys({"r": restart.set}):
                await _plain(cluster, probe, restart)
    finally:
        loop.remove_signal_handler(signal.SIGUSR1)


async def _live(
    console: Console, cluster: Cluster, probe: Probe, caller: Caller | None, restart: asyncio.Event
) -> None:
    """Update the terminal until cancelled. The key `m` shows and hides further commands."""
    screen, view, more = Screen(console), await _observe(cluster, probe), False

    def toggle() -> None:
        nonlocal more
        more = not more
        screen.draw(page(cluster, view, caller, more=more))

    with console.screen(), _on_keys({"r": restart.set, "m": toggle}):
        while True:
            screen.draw(page(cluster, view, caller, more=more))
            await _pause(cluster, restart)
            view = await _observe(cluster, probe)


def page(
    cluster: Cluster, view: View | None, caller: Caller | None, *, more: bool
) -> list[RenderableType]:
    """Return the content of a terminal of 100 by 30. With `more`, commands replace the services."""
    lines = [*hints.first(cluster, _leader(cluster, view)), *(hints.more(cluster) if more else ())]
    text = Text("\n".join([*lines, hints.KEYS.format("fewer" if more else "more")]))
    text.highlight_regex(r"http://\S+/ui/", "bold cyan")
    text.highlight_regex(r"  # .*|Keys: .*", "dim")
    tables = [
        *([] if caller is None else [_calls(caller, cluster.plan.east)]),
        _nodes(cluster, view),
        *([] if more else [_services(view)]),
    ]
    return [text, *(part for table in tables for part in ("", rich_table(table)))]


async def _plain(cluster: Cluster, probe: Probe, restart: asyncio.Event) -> None:
    """Print the tables as text after each change of leader, leases or health."""
    leader = _leader(cluster, await _observe(cluster, probe))
    click.echo("\n".join([*hints.first(cluster, leader), "More:", *hints.more(cluster)]))
    shown = ""
    while True:
        view = await _observe(cluster, probe)
        if (now := _fingerprint(cluster, view)) != shown:
            shown = now
            for title, table in (("Nodes", _nodes(cluster, view)), ("Services", _services(view))):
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
    return "leader" if _leads(host, view) else "follower"


def _leads(host: Host, view: View | None) -> bool:
    return view is not None and view.leader == host.raft


def _leader(cluster: Cluster, view: View | None) -> str:
    """Return the name of the leader; "" if none is known."""
    return next((host.name for host in cluster.plan.servers if _leads(host, view)), "")


def _services(view: View | None) -> Columns:
    rows = [
        (name, entry.service.id, f"{entry.address}:{entry.service.port}", entry.status.value)
        for name, entries in (view.services.items() if view else ())
        for entry in sorted(entries, key=lambda entry: entry.service.id)
    ]
    return columns(("SERVICE", "INSTANCE", "ADDRESS", "HEALTH"), rows)


def _calls(caller: Caller, east: tuple[Host, ...]) -> Columns:
    """Return a table with the results of the demo's own calls. `east`: see `Plan`."""
    took_s = sorted(call.took_s for call in caller.last) or [0.0]
    versions = ", ".join(f"{version}: {n}" for version, n in sorted(caller.versions().items()))
    wrong = next((call.error for call in reversed(caller.last) if call.error), "-")
    ends = [call.path[-1][2] for call in caller.last if call.path]
    row = (
        caller.count,
        caller.errors,
        *(f"{ends.count(host.address_of(STOCK)) / max(len(ends), 1):.0%}" for host in east),
        f"{took_s[len(took_s) // 2] * 1000:.0f} ms",
        f"{took_s[len(took_s) * 99 // 100] * 1000:.0f} ms",
        versions or "-",
        wrong[:40],
    )
    remote = (f"IN {EAST.upper()}" for _ in east)
    return columns(("CALLS", "FAILED", *remote, "P50", "P99", "API VERSIONS", "LAST ERROR"), [row])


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


@contextlib.contextmanager
def _on_keys(actions: Mapping[str, Callable[[], None]]) -> Iterator[None]:
    """Call a function when its key is pressed, if stdin is a terminal."""
    if not sys.stdin.isatty():
        yield
        return
    loop, descriptor = asyncio.get_running_loop(), sys.stdin.fileno()

    def pressed() -> None:
        if action := actions.get(os.read(descriptor, 64).decode("latin-1")[:1].lower()):
            action()

    before = termios.tcgetattr(descriptor)
    tty.setcbreak(descriptor)
    loop.add_reader(descriptor, pressed)
    try:
        yield
    finally:
        loop.remove_reader(descriptor)
        termios.tcsetattr(descriptor, termios.TCSADRAIN, before)
