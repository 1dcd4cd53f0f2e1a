"""Commands that are much work to apply do not hold the event loop together."""

import pytest

from raftreg.raft.engine import APPLY_S_MAX
from raftreg.raft.proposals import ProposalQueue
from tests.raft.lab import EnvelopeLab


def test_a_batch_ends_at_its_load() -> None:
    """A command above the limit has a batch of its own."""
    queue = ProposalQueue("p", retry_s=1.0, in_flight_max=9)
    for load in (0.5, 0.5, 0.1, 7.0, 0.0, 0.9):
        queue.add(b"", None, None, lambda *_: None, load)
    assert [len(queue.take_batch(0.0, 1)) for _ in range(5)] == [2, 1, 1, 2, 0]


def test_a_tick_ends_after_a_slow_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    """The next one is due at once."""
    lab = EnvelopeLab("A")
    lab.stand("A")
    for number in range(5):
        lab.write("A", f"k{number}")
    lab.flow("A")
    lab.lose_unsynced_tail("A")

    def slowly(_key: str) -> None:
        lab.scheduler.now += 2 * APPLY_S_MAX

    monkeypatch.setattr(lab.machines["A"], "_applied", slowly)
    for count in range(1, 5):
        assert lab.nodes["A"].tick() <= lab.scheduler.now
        assert len(lab.values("A")) == count
