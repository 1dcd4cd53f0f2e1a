"""`python -m bench.fleet`: let events happen to one fleet, and print a line for each."""

import asyncio
import sys
from typing import BinaryIO

import click
import msgspec

from bench.fleet.events import EVENTS
from bench.fleet.network import CLOCK
from bench.fleet.run import Job, outcomes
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
    help="Share of the agents that open separate connections instead of links.",
)
@click.option(
    "--core-speed",
    type=click.FloatRange(0.1),
    default=1.0,
    metavar="FACTOR",
    help="Give each server a core that is this many times as fast as one of this machine.",
)
@click.option("--servers", "commit", metavar="COMMIT", help="Run the servers of this commit.")
@click.option(
    "--json",
    "json_file",
    type=click.File("wb"),
    help="Also write the results to this file, as one line of JSON for each.",
)
def main(
    events: tuple[str, ...],
    agents: int,
    runs: int,
    scale: float,
    without_links: float,
    core_speed: float,
    commit: str | None,
    json_file: BinaryIO | None,
) -> None:
    """Measure three real servers with simulated agents. Without EVENTS, all of them happen.

    The exit code is 1 if a healthy host was declared dead.
    """
    began_s = CLOCK.monotonic()
    names = [name for name in events or EVENTS for _ in range(runs)]
    job = Job(agents, names, scale, round(without_links * agents), commit or "", "", core_speed)

    def say(what: str) -> None:
        print(f"{CLOCK.monotonic() - began_s:4.0f} s: {what}", file=sys.stderr)

    async def count_false_deaths() -> int:
        deaths = 0
        async for outcome in outcomes(job, say):
            print(outcome, flush=True)
            deaths += outcome.false_deaths
            if json_file is not None:
                json_file.write(msgspec.json.encode(outcome) + b"\n")
                json_file.flush()
        return deaths

    try:
        if deaths := asyncio.run(count_false_deaths()):
            raise click.ClickException(f"{deaths} healthy hosts were declared dead")
    except RaftregError as error:
        raise click.ClickException(error.message) from error


if __name__ == "__main__":
    main()
