"""Measures the highest rate of the load generator, which limits all other rates."""

from bench.children import generate, responder
from bench.generator.jobs import DnsJob, Job, Tally
from bench.measurement import Figures, RunSettings, rate
from bench.report import Goal, Row

CONNECTIONS = 64
_HOST = "127.0.0.1"


async def run(settings: RunSettings) -> list[Row]:
    """Send requests and queries to a server with a fixed response."""
    async with responder(_HOST) as one:
        http = Job(
            kind="path",
            path="/v1/kv/bench",
            address=one.http,
            connections=CONNECTIONS,
            seconds=settings.seconds,
        )
        dns = DnsJob(
            address=f"{_HOST}:{one.dns_port}",
            name="bench.service.consul.",
            rdtype="A",
            seconds=settings.seconds,
        )
        return [await _ceiling(settings, "HTTP", http), await _ceiling(settings, "DNS", dns)]


async def _ceiling(settings: RunSettings, what: str, job: Job | DnsJob) -> Row:
    """Measure the generator with a server that does nothing else."""
    settings.say(f"{what} at a bare responder")
    figures: list[Figures] = [rate(await generate(job, Tally)) for _ in range(settings.repeats)]
    return Row(
        name=f"the generator alone, {what}",
        unit="/s",
        samples=[value for one in figures for value in one.values],
        more_is_better=True,
        goal=Goal(100_000),
        note="against a bare responder, no registry",
    )
