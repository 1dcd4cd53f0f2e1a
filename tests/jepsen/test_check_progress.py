"""The checker of progress during a lasting fault."""

import pytest

from jepsen_like.checkers.progress import WATCHES, check_progress
from jepsen_like.checkers.verdict import Valid
from tests.jepsen.script import Script

SILENT = object()


def history(odd=(), outcome=SILENT, *, length_s=40, alive=False, busy=False):
    """Return a fault with the victim a1. The probes of the (host, mode) `odd` have `outcome`."""
    script = Script()
    if busy:
        script.nemesis("start-busy")
    script.nemesis("start-cut-agent")
    script.nemesis("start-cut-agent", {"victims": ["a1"]})
    script.nemesis("liveness", {"hosts": {"a1": {"alive": alive, "index": 1}}})
    for second in range(5, length_s, 5):
        for topic, mode in (("key", "write"), ("instance", "write"), *WATCHES):
            for host in ("a1", "a2"):
                index = outcome if (host, mode) == odd else second
                if index is not SILENT:
                    script.at(second)
                    script.nemesis(
                        "probe", {"host": host, "topic": topic, "mode": mode, "index": index}
                    )
    script.nemesis("stop-cut-agent")
    return script.events


@pytest.mark.parametrize(
    ("odd", "outcome", "kinds"),
    [
        (("a1", "write"), None, set()),
        (("a1", "consistent"), None, set()),
        (("a1", "stale"), SILENT, set()),
        (("a1", "consistent"), SILENT, {"watch-stalled"}),
        (("a1", "default"), 1, {"watch-stalled"}),
        (("a1", "stale"), 0, {"empty-answer"}),
        (("a2", "write"), None, {"no-write"}),
        (("a2", "default"), None, {"watch-stalled"}),
        (("a2", "stale"), SILENT, {"watch-stalled"}),
    ],
)
def test_only_a_victim_may_fail(odd, outcome, kinds):
    verdict = check_progress(history(odd, outcome))
    assert {anomaly.kind for anomaly in verdict.anomalies} == kinds


def test_a_lost_agent_must_be_declared_dead():
    assert check_progress(history(alive=True)).figures == {"not-declared-dead": 1}


@pytest.mark.parametrize("excuse", [{"length_s": 15}, {"busy": True}])
def test_nothing_is_late_in_a_short_fault_or_on_a_busy_machine(excuse):
    assert check_progress(history(("a2", "stale"), **excuse)).valid is Valid.TRUE


def test_a_fault_without_probes_proves_nothing():
    assert check_progress(history(length_s=0)).valid is Valid.UNKNOWN
