"""The simulator of whole servers proves itself: it must find every bug that is planted."""

import pytest

from tests.sim.hunt import Bug
from tests.sim.scheduler import Violation
from tests.sim.whole.plants import BUGS, blind_cas
from tests.sim.whole.run import run_whole_seed


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.name)
def test_a_planted_bug_is_found(bug: Bug) -> None:
    """With one rule switched off, a random seed reports a violation, by the right check."""
    assert bug.find() is not None


def test_a_violation_is_reported_with_its_trace(monkeypatch: pytest.MonkeyPatch) -> None:
    """The report names the seed, how to replay it, what shows the anomaly, and every server."""
    blind_cas(monkeypatch)
    with pytest.raises(Violation) as caught:
        run_whole_seed(0, 4.0, "unique")
    said = str(caught.value)
    for part in ("make sim SEED=", "trace:", "leads term", "anomaly ", "servers:", "n1 (n1-1): "):
        assert part in said
