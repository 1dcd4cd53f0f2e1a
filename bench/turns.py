"""Sends the same load to several targets in alternation."""

from collections.abc import Callable, Sequence

import msgspec

from bench.children import generate
from bench.failure import BenchFailure
from bench.generator.jobs import Job, PacedJob, Tally
from bench.machine import OtherLoad
from bench.measurement import RunSettings
from bench.targets import Target

#: With many short turns, other load on the machine affects all targets equally.
TURNS = 7
TURN_S, TURN_S_QUICK = 1.5, 0.5


class Measured(msgspec.Struct):
    """Results of a target by turn, with the CPU seconds that it used."""

    target: Target
    tallies: list[Tally] = []
    cpu_s: list[float] = []

    @property
    def cpu_us(self) -> list[float]:
        """CPU time per response, in microseconds."""
        answers = [max(1, one.answers_total) for one in self.tallies]
        return [cpu_s / n * 1e6 for cpu_s, n in zip(self.cpu_s, answers, strict=True)]

    def note(self) -> str:
        """Return the latencies of the median turn."""
        middle = sorted(self.tallies, key=lambda one: one.p50_ms)[len(self.tallies) // 2]
        return f"p50 {middle.p50_ms:.2f} ms, p99 {middle.p99_ms:.2f} ms"


def turn_s(settings: RunSettings) -> float:
    """Return the length of a turn."""
    return TURN_S_QUICK if settings.quick else TURN_S


async def in_turn(
    settings: RunSettings,
    what: str,
    targets: Sequence[Target],
    job_for: Callable[[Target], Job | PacedJob],
) -> tuple[OtherLoad, list[Measured]]:
    """Send a load to each target in turn, several times.

    Args:
        settings: Settings of the run.
        what: Name of the load, for progress lines.
        targets: The targets.
        job_for: Returns the load for a target.

    Returns:
        The load of other programs, and the results of each target.

    Raises:
        BenchFailure: Some requests failed.
    """
    processes = {target.pid: target for target in targets}.values()
    watch = OtherLoad(lambda: sum(target.cpu_s() for target in processes))
    measured = [Measured(target) for target in targets]
    turns = 1 if settings.quick else TURNS
    for turn in range(turns):
        for one in measured:
            settings.say(f"{what}: {one.target.name}, {turn + 1} of {turns}")
            before_s = one.target.cpu_s()
            tally = await generate(job_for(one.target), Tally)
            if tally.failures:
                raise BenchFailure(f"{one.target.name}: some requests failed: {tally}")
            one.tallies.append(tally)
            one.cpu_s.append(one.target.cpu_s() - before_s)
    return watch, measured
