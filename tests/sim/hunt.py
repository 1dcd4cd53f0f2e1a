"""Searches the seeds that find the planted bugs.

Any change of the product changes what a seed does. The tests then search on, which only takes
longer. `python -m tests.sim.hunt` stores the seeds that find each bug now.
"""

import json
import re
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.sim.schedule import run_seed
from tests.sim.scheduler import Violation

_FIRST_SEEDS = Path(__file__).with_name("first_seeds.json")


class Bug(NamedTuple):
    """A bug that can be enabled.

    Attributes:
        plant: Enables it.
        says: Pattern that the first line of the report must contain.
        run: Runs a seed.
        seeds: One of them must find it.
    """

    plant: Callable[[pytest.MonkeyPatch], None]
    says: str
    run: Callable[[int], object] = run_seed
    seeds: Sequence[int] = range(400)

    @property
    def name(self) -> str:
        """Name of the bug, and of the kind of run if that is not consensus alone."""
        return self.plant.__name__ + ("" if self.run is run_seed else "-whole")

    def find(self) -> int | None:
        """Return a seed that reports the bug; None if there is none."""
        first = json.loads(_FIRST_SEEDS.read_text()).get(self.name)
        with pytest.MonkeyPatch.context() as patch:
            self.plant(patch)
            for seed in sorted(self.seeds, key=lambda seed: seed != first):
                try:
                    self.run(seed)
                except Violation as violation:
                    if re.search(self.says, str(violation).partition("\n")[0]):
                        return seed
        return None


if __name__ == "__main__":
    from tests.sim import planted
    from tests.sim.whole import plants

    found = {bug.name: bug.find() for bug in (*planted.BUGS, *plants.BUGS)}
    _FIRST_SEEDS.write_text(json.dumps(found, indent=2) + "\n")
