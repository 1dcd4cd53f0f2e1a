"""The verdict on a planned restart."""

import pytest

from jepsen_like.nemeses.base import VIOLATION
from jepsen_like.nemeses.restarts import RESTART_LEASE_S, evidence_of
from raftreg.config import AgentSettings


@pytest.mark.parametrize(
    ("holds", "away_s", "acted", "is_violation"),
    [
        (True, 8.0, True, False),
        (True, 40.0, True, False),
        (False, 29.9, True, True),
        (False, 30.7, False, False),
    ],
)
def test_a_lock_must_survive_only_within_the_restart_lease(holds, away_s, acted, is_violation):
    evidence = evidence_of({"a1": 0, "n1": 0}, {"a1": True, "n1": holds}, {"a1": 5, "n1": away_s})
    assert (evidence.acted, VIOLATION in evidence.facts) == (acted, is_violation)


def test_a_host_that_never_answers_proves_nothing():
    assert not evidence_of({"a1": 0, "n1": 0}, {"a1": True}, {"a1": 5}).acted


def test_the_harness_knows_the_default_of_the_restart_lease():
    assert AgentSettings().restart_lease_s == RESTART_LEASE_S
