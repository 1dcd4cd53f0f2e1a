"""Command `raftreg demo`."""

import asyncio
import contextlib
import signal
from collections.abc import Iterator
from pathlib import Path
from random import SystemRandom

import click

from raftreg.runtime.clock import SystemClock
from raftreg_cli.call import with_output
from raftreg_cli.demo import hints
from raftreg_cli.demo import plan as plans
from raftreg_cli.demo.calls import calling
from raftreg_cli.demo.cluster import directory, running
from raftreg_cli.demo.datacenters import DatacenterScenario
from raftreg_cli.demo.live import run_live
from raftreg_cli.demo.once import START_S_MAX, run_once, wait_healthy
from raftreg_cli.demo.probe import Probe
from raftreg_cli.demo.report import Report
from raftreg_cli.output import Output
from raftreg_cli.processes import logs, process

_INTERRUPTED = 130


@click.command()
@click.option(
    "--once",
    is_flag=True,
    help="Check all features, print a report, and exit with 0 if all succeeded.",
)
@click.option(
    "--dir",
    "wanted",
    type=click.Path(file_okay=False, path_type=Path),
    help="Directory for data and logs (default: a temporary one, removed at the end).",
)
@click.option(
    "--base-port",
    type=click.IntRange(1300, 65_000),
    default=plans.HTTP_PORT_DEFAULT,
    show_default=True,
    help="HTTP port. The DNS port is 100 higher, the Raft port 200 lower, the edge's 20 lower.",
)
@click.option("--mesh/--no-mesh", default=True, help="Start sidecars and calls between services.")
@click.option(
    "--datacenters",
    is_flag=True,
    help="Join a second datacenter, and show a failover to it. --once then checks only that.",
)
@with_output
def demo(
    once: bool, wanted: Path | None, base_port: int, mesh: bool, datacenters: bool, output: Output
) -> None:
    """Run three servers, three agents and sample services on 127.0.x.y, and show their state.

    The services call each other through sidecars, behind an edge. The demo shows the address of its
    web page, and commands to try. Ctrl-C stops all processes and removes their data. Where loopback
    has only 127.0.0.1, as on macOS, all hosts share it, and their ports are 10 apart.
    """
    if datacenters and not mesh:
        raise click.UsageError("--datacenters and --no-mesh exclude each other")
    logs.configure("text", "error")  # for the calls of the demo itself
    code = process.run(_demo(once, wanted, base_port, output, mesh=mesh, datacenters=datacenters))
    if code:
        raise SystemExit(code)


async def _demo(
    once: bool,
    wanted: Path | None,
    base_port: int,
    output: Output,
    *,
    mesh: bool,
    datacenters: bool,
) -> int:
    """Start everything, show or check it, and stop it. Return the exit code."""
    clock = SystemClock()
    start = clock.monotonic()
    with _cancelled_by_signals(), directory(wanted) as files:
        layout = plans.free_plan(files, base_port, mesh=mesh, datacenters=datacenters)
        try:
            async with (
                running(layout) as cluster,
                Probe(layout, clock, SystemRandom()) as probe,
                calling(layout, probe, clock, mesh=mesh) as caller,
            ):
                report = Report(output, lambda: clock.monotonic() - start)
                if once:
                    return 0 if await run_once(cluster, probe, caller, report) else 1
                click.echo(f"Starting {len(cluster.all())} processes …", err=True)
                try:
                    await wait_healthy(cluster, probe, START_S_MAX)
                    if datacenters and caller is not None:
                        click.echo(hints.page(cluster))
                        await DatacenterScenario(cluster, probe, caller, report).run()
                    await run_live(cluster, probe, caller)
                finally:
                    click.echo("Stopping …", err=True)
        except asyncio.CancelledError:
            click.echo("All processes are stopped.", err=True)
            return _INTERRUPTED if once else 0
    return 0


@contextlib.contextmanager
def _cancelled_by_signals() -> Iterator[None]:
    """Cancel the present task on the first SIGINT, SIGTERM or SIGHUP; ignore further ones."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    ending = False

    def end() -> None:
        nonlocal ending
        if not ending and task is not None:
            ending = True
            task.cancel()

    signals = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    for number in signals:
        loop.add_signal_handler(number, end)
    try:
        yield
    finally:
        for number in signals:
            loop.remove_signal_handler(number)
