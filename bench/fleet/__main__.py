"""`python -m bench.fleet`: let events happen to one fleet, and print a line for each."""

from __future__ import annotations

import asyncio
import signal
import sys
from pathlib import Path

import click
import msgspec

from bench.earlier import checked_out
from bench.fleet.events import EVENTS, measure_all
from bench.fleet.fleet import Shape
from bench.fleet.network import CLOCK
from bench.fleet.outcome import Outcome
from bench.fleet.worker import drop_logs
from raftreg.config.descriptors import raise_descriptor_limit
from raftreg.errors import RaftregError


@click.command()
@click.argument("events", nargs=-1, type=click.Choice(list(EVENTS)))
@click.option("--agents", type=click.IntRange(1, 50_000), default=1000, show_default=True)
@click.option("--runs", type=click.IntRange(1), default=1, help="Repeat each event.")
@click.option(
    "--scale",
    type=click.FloatRange(0.1),
    default=1.0,
    help="Factor for the duration of loads (10 s) and of faults (30 s).",
)
@click.option(
    "--without-links",
    type=click.FloatRange(0, 1),
    default=0.0,
    metavar="SHARE",
    help="Share of the agents that open separate connections, as earlier versions do.",
)
@click.option("--servers", "commit", metavar="COMMIT", help="Run the servers of this commit.")
@click.option(
    "--json",
    "json_file",
    type=click.Path(dir_okay=False, writable=True, path_type=Path),
    help="Also write the results to this file, as one line of JSON for each.",
)
def main(
    events: tuple[str, ...],
    agents: int,
    runs: int,
    scale: float,
    without_links: float,
    commit: str | None,
    json_file: Path | None,
) -> None:
    """Measure three real servers with simulated agents. Without EVENTS, all of them happen."""
    began_s = CLOCK.monotonic()
    outcomes: list[Outcome] = []

    def say(what: str) -> None:
        print(f"{CLOCK.monotonic() - began_s:4.0f} s: {what}", file=sys.stderr)

    async def run(shape: Shape) -> None:
        task = asyncio.current_task()
        assert task is not None
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
        names = [name for name in events or EVENTS for _ in range(runs)]
        async for outcome in measure_all(shape, names, scale, None, say):
            print(outcome, flush=True)
            outcomes.append(outcome)

    raise_descriptor_limit()
    drop_logs()
    try:
        servers = commit and click.get_current_context().with_resource(checked_out(commit))
        asyncio.run(run(Shape(agents, round(without_links * agents), servers or None)))
    except RaftregError as error:
        raise click.ClickException(error.message) from error
    except asyncio.CancelledError:
        raise click.Abort from None
    finally:
        if json_file is not None:
            json_file.write_bytes(msgspec.json.Encoder().encode_lines(outcomes))


if __name__ == "__main__":
    main()
