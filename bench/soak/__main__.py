"""Command line of the soak test."""

import asyncio
import contextlib
import sys
import tempfile
from pathlib import Path
from random import Random
from typing import BinaryIO, Final

import click
import msgspec

from bench.failure import BenchFailure
from bench.soak.charts import draw
from bench.soak.load import Load
from bench.soak.samples import measure
from bench.soak.site import SERVERS, Site
from bench.soak.verdict import BOUNDED, Measure, Sample, judge
from jepsen_like.environment import loopback

SAMPLES_FILE: Final = "samples.jsonl"
_SAMPLE_EVERY_S: Final = 8.0
_STATUS_ATTEMPTS: Final = 12
_FOLDER: Final = click.Path(file_okay=False, resolve_path=True, path_type=Path)


@click.command()
@click.option("--minutes", type=click.FloatRange(0), default=60, help="Duration; default: 60.")
@click.option("--out", type=_FOLDER, help="New folder for all files; default: a temporary one.")
@click.option("--judge", "judged", type=_FOLDER, help="Only judge this run, which may still go on.")
def main(minutes: float, out: Path | None, judged: Path | None) -> None:
    """Run real processes under churn. Exit with 1 if anything grows, ends or fails."""
    folder = judged or out or Path(tempfile.mkdtemp(prefix="raftreg-soak-"), "run")
    is_well = True
    try:
        if not judged:
            folder.mkdir(parents=True)
            print(f"==> {minutes:g} minutes of churn in {folder}", flush=True)
            is_well = asyncio.run(run(folder, minutes * 60))
        sys.exit(0 if report(folder, is_well=is_well) else 1)
    except (BenchFailure, OSError, loopback.NoBlock) as error:
        raise click.ClickException(str(error)) from error


async def run(folder: Path, duration_s: float) -> bool:
    """Start a site, and sample it under churn; return whether `raftreg status` is well then."""
    async with contextlib.AsyncExitStack() as stack:
        site = Site(folder, stack.enter_context(loopback.claimed()), stack)
        await site.start()
        with (folder / SAMPLES_FILE).open("wb", buffering=0) as file:
            await _sample_under_churn(site, duration_s, file)
        for _ in range(_STATUS_ATTEMPTS):  # the last hosts have yet to be forgotten
            await asyncio.sleep(10)
            status = await site.command(SERVERS[0], "status")
            if not status.returncode:
                break
    print(f"\n$ raftreg status\n{status.stdout}{status.stderr}", end="")
    return not status.returncode


async def _sample_under_churn(site: Site, duration_s: float, file: BinaryIO) -> None:
    load, now, rng = Load(site), asyncio.get_running_loop().time, Random(0)
    kinds, began_s, at_s = load.kinds(), now(), 0.0
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(kind.run()) for kind in kinds]
        running.append(tasks.create_task(_let_each_lead(site, duration_s / 30)))
        while at_s <= duration_s:
            # A fixed interval would always meet the same phase of the churn.
            await asyncio.sleep(_SAMPLE_EVERY_S * rng.uniform(0.5, 1.5))
            async with load.wave:
                values = await measure(site)
            at_s = round(now() - began_s, 1)
            done, failed = {k.name: k.done for k in kinds}, {k.name: k.failed for k in kinds}
            file.write(msgspec.json.encode(Sample(at_s, values, done, failed)) + b"\n")
        for task in running:
            task.cancel()
    load.close()


async def _let_each_lead(site: Site, term_s: float) -> None:
    """Pass the leadership round, so that a later election does not look like growth."""
    for name in SERVERS[1:]:
        await asyncio.sleep(max(term_s, 30))
        done = await site.command(SERVERS[0], "operator", "raft", "transfer-leader", name)
        print(done.stdout + done.stderr, end="", flush=True)


def report(folder: Path, *, is_well: bool) -> bool:
    """Draw the samples of a run, and print the verdict; return whether it has passed."""
    whole_lines = (folder / SAMPLES_FILE).read_bytes().rpartition(b"\n")[0]
    samples = msgspec.json.Decoder(Sample).decode_lines(whole_lines)
    if not samples:
        raise BenchFailure(f"{folder} has no samples yet")
    (folder / "soak.svg").write_text(draw(samples))
    verdict, first, last = judge(samples), samples[0], samples[-1]
    print(f"\n{'churn':<28}{'steps':>14}{'failed':>14}")
    for kind, done in last.done.items():
        print(f"{kind:<28}{done:>14,}{last.failed[kind]:>14,}")
    print(f"\n{'mean':<28}{'2nd quarter':>14}{'last quarter':>14}{'growth':>10}")
    for each in verdict.trends:
        means = "".join(f"{each.measure.text(mean):>14}" for mean in (each.second, each.last))
        print(f"{each.measure:<14}{each.name:<14}{means}{each.growth:>+10.1%}")
    for bounded in BOUNDED:
        largest = max(last.values[bounded].values(), default=0)
        print(f"bounded, and not judged: {bounded}, now {bounded.text(largest)}")
    cpu_s = sum(last.values[Measure.CPU].values()) - sum(first.values[Measure.CPU].values())
    print(f"\n{last.at_s / 60:.1f} minutes at {cpu_s / last.at_s:.2f} core; see {folder}/soak.svg")
    faults = verdict.faults + ([] if is_well else ["`raftreg status` reports problems"])
    print("\n".join(f"FAILED: {fault}" for fault in faults) or "PASSED")
    return not faults


if __name__ == "__main__":
    main()
