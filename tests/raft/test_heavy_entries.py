"""Commands that are much work to apply do not hold the event loop together, or unseat a leader."""

import pytest

from raftreg.raft.election import HEAVY_S
from raftreg.raft.engine import APPLY_S_MAX
from raftreg.raft.node import Timing
from raftreg.raft.proposals import HEAVY_LOAD, ProposalQueue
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


STEP_S = 0.02


def run(lab: EnvelopeLab, names: str, seconds: float) -> None:
    """Let some servers work for a time. The others are held, and read no message."""
    for _ in range(round(seconds / STEP_S)):
        lab.tick(*names, dt=STEP_S)
        for source in "ABC":
            for target in names:
                lab.deliver(source, target)


@pytest.fixture
def lab() -> EnvelopeLab:
    """Three servers with the usual timeouts, led by A."""
    lab = EnvelopeLab("ABC", timing=Timing())
    assert lab.elect("A", "BC")
    run(lab, "ABC", 0.2)
    return lab


def slow_down_leader(lab: EnvelopeLab, command_s: float) -> None:
    lab.machines["A"]._applied = lambda _key: run(lab, "BC", command_s)


def propose(lab: EnvelopeLab, at: str, count: int, load: float = 0.0) -> None:
    for number in range(count):
        lab.nodes[at].propose(b"k%d" % number, lambda *_: None, load=load)


def assert_no_election(lab: EnvelopeLab, count: int) -> None:
    run(lab, "ABC", 2.0)
    assert lab.leads("A")
    assert [(lab.term(name), len(lab.values(name))) for name in "ABC"] == [(1, count)] * 3


@pytest.mark.parametrize("at", ["A", "B"])
def test_a_batch_of_any_length_causes_no_election(lab: EnvelopeLab, at: str) -> None:
    """Also if no estimate has foreseen its work."""
    slow_down_leader(lab, 0.2)
    propose(lab, at, 50)
    assert_no_election(lab, 50)


@pytest.mark.parametrize("at", ["A", "B"])
def test_a_heavy_command_causes_no_election(lab: EnvelopeLab, at: str) -> None:
    slow_down_leader(lab, HEAVY_S)
    propose(lab, at, 1, HEAVY_LOAD)
    assert_no_election(lab, 1)


def test_a_leader_waits_for_followers_that_apply_more_slowly(lab: EnvelopeLab) -> None:
    slow_down_leader(lab, 0.5)
    propose(lab, "A", 1, HEAVY_LOAD)
    while not lab.values("A"):
        run(lab, "ABC", STEP_S)
    run(lab, "A", 1.5)
    assert_no_election(lab, 1)


def test_the_usual_timeouts_return_after_a_heavy_command(lab: EnvelopeLab) -> None:
    slow_down_leader(lab, 0.1)
    propose(lab, "A", 1, HEAVY_LOAD)
    assert_no_election(lab, 1)
    run(lab, "BC", 1.0)
    assert lab.leads("B") or lab.leads("C")


def test_a_leader_that_falls_silent_before_a_heavy_command_is_replaced(lab: EnvelopeLab) -> None:
    propose(lab, "A", 1, HEAVY_LOAD)
    lab.tick("A", dt=0.0)
    run(lab, "BC", HEAVY_S + 1.0)
    assert lab.leads("B") or lab.leads("C")


def test_many_light_commands_do_not_delay_a_failover(lab: EnvelopeLab) -> None:
    propose(lab, "A", 9, 0.1)
    lab.tick("A", dt=0.0)
    run(lab, "BC", 1.0)
    assert lab.leads("B") or lab.leads("C")


def test_a_broken_connection_ends_the_wait_for_a_heavy_command(lab: EnvelopeLab) -> None:
    propose(lab, "A", 1, HEAVY_LOAD)
    lab.tick("A", dt=0.0)
    run(lab, "BC", STEP_S)
    lab.cut("A", "B")
    lab.cut("A", "C")
    run(lab, "BC", 0.3)
    assert lab.leads("B") or lab.leads("C")
