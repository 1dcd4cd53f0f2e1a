"""Whole servers, agents and clients under random faults, judged by the harness's own checkers."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from jepsen_like.workloads import SIMULATED
from tests.sim.__main__ import main
from tests.sim.chunks import run_any
from tests.sim.whole.run import run_whole_seed

ROOT = Path(__file__).parents[3]
SECONDS = 8.0


@pytest.mark.parametrize("workload", sorted(SIMULATED))
def test_every_promise_holds_under_faults(workload: str) -> None:
    """No violation, no anomaly, and some operations succeed."""
    outcome = run_whole_seed(2, SECONDS, workload)
    assert outcome.acked > 0
    assert outcome.faults > 0


@pytest.mark.parametrize("seed", [3, 57, 107, 477])
def test_a_seed_gives_the_same_run_in_any_process(seed: int) -> None:
    """A seed gives the same history in processes with other hash seeds."""
    here = run_any(seed, 4.0)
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


def test_the_command_line_mixes_both_kinds(capfd: pytest.CaptureFixture[str]) -> None:
    """Of the first four seeds, one is a whole cluster, and the summary tells of both kinds."""
    assert main(["--seeds", "4", "--seconds", "2", "--jobs", "1"]) == 0
    said = capfd.readouterr().out
    assert "consensus: " in said
    assert "whole servers: " in said
