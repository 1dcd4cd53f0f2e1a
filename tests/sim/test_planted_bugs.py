"""The simulator proves itself: it must find every bug that is planted."""

import pytest

from tests.sim.__main__ import main
from tests.sim.hunt import Bug
from tests.sim.planted import BUGS, acks_before_sync


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_a_planted_bug_is_found(bug: Bug) -> None:
    """With one rule switched off, a random seed reports a violation, by the right check."""
    assert bug.find() is not None


def test_a_violation_is_reported_with_its_trace(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    """The report names the seed, how to replay it, the faults before it and every server."""
    acks_before_sync(monkeypatch)
    assert main(["--seed", "0", "--seconds", "6"]) == 1
    said = capsys.readouterr().out
    for part in ("seed 0 at", "make sim SEED=0", "acknowledged", "leads term", "n0: ", "applied"):
        assert part in said
