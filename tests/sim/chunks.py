"""Code of the worker processes of `python -m tests.sim`; it can't be in `__main__`."""

import gc
from collections.abc import Sequence

from tests.sim.schedule import Outcome, run_seed
from tests.sim.scheduler import Violation
from tests.sim.whole import datacenters
from tests.sim.whole.lasting import LastingOutcome, run_lasting_seed
from tests.sim.whole.run import WholeOutcome, run_whole_seed

type AnyOutcome = Outcome | WholeOutcome | LastingOutcome

#: The last digit of the seeds that run one cluster of whole servers.
WORKLOAD_DIGIT, LASTING_DIGIT = 3, 7
_RUNS = {WORKLOAD_DIGIT: run_whole_seed, LASTING_DIGIT: run_lasting_seed}


def prepare() -> None:
    """Spare each collection of a worker the objects of the imported modules."""
    gc.freeze()


def run_any(seed: int, seconds: float) -> AnyOutcome:
    """Run a seed.

    Raises:
        Violation: A guarantee was broken.
    """
    if seed in datacenters.SEEDS:
        return datacenters.run_datacenters_seed(seed)
    return _RUNS.get(seed % 10, run_seed)(seed, seconds)


def run_chunk(seeds: Sequence[int], seconds: float) -> list[AnyOutcome | str]:
    """Run some seeds; return for each its outcome, or the report of its violation."""
    results: list[AnyOutcome | str] = []
    for seed in seeds:
        try:
            results.append(run_any(seed, seconds))
        except Violation as violation:
            results.append(str(violation))
    return results
