"""Whole clusters under random faults. A failing seed prints its trace and how to replay it.

`make sim SEEDS=…` runs any number of seeds, and CI the first 400.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.sim.__main__ import main
from tests.sim.schedule import run_seed

SECONDS = 8.0
ROOT = Path(__file__).parents[2]


def test_every_promise_holds_under_faults() -> None:
    """The runs are not idle: requests succeed, snapshots are installed, disks are lost."""
    outcomes = [run_seed(seed, SECONDS) for seed in range(1000, 1012)]
    assert sum(outcome.reads for outcome in outcomes) > 0
    assert sum(outcome.acked for outcome in outcomes) > sum(o.writes for o in outcomes) / 10
    assert sum(outcome.snapshots for outcome in outcomes) > 0
    assert sum(outcome.wiped for outcome in outcomes) > 0
    assert sum(outcome.terms for outcome in outcomes) > 2 * len(outcomes)


@pytest.mark.parametrize("seed", [4, 8])
@pytest.mark.short
def test_a_seed_gives_the_same_run_in_any_process(seed: int) -> None:
    """A seed gives the same history again, also in processes with other hash seeds."""
    here = run_seed(seed, 4.0)
    assert run_seed(seed, 4.0) == here
    for hash_seed in ("0", "4711"):
        again = subprocess.run(
            [sys.executable, "-m", "tests.sim", "--seed", str(seed), "--seconds", "4"],
            env={**os.environ, "PYTHONHASHSEED": hash_seed},
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        )
        assert here.digest in again.stdout


def test_the_command_line_runs_many_seeds(capfd: pytest.CaptureFixture[str]) -> None:
    """`python -m tests.sim` works in several processes, reports progress and a summary."""
    assert main(["--seeds", "4", "--seconds", "2", "--jobs", "2"]) == 0
    said = capfd.readouterr().out
    assert "4 of 4 seeds held" in said
    assert "writes acknowledged under faults" in said
