"""Partial ticks move entries, and leave everything else to a whole tick that follows in time."""

import pytest

from raftreg.raft.network.wire import decode_message
from raftreg.raft.ticks import Tick, tick_after
from tests.raft.lab import EnvelopeLab


@pytest.fixture
def lab() -> EnvelopeLab:
    lab = EnvelopeLab("ABC")
    assert lab.elect("A", "BC")
    lab.flow("ABC")
    return lab


def run_partial_ticks(lab: EnvelopeLab) -> list[str]:
    """Deliver and sync all, while no time passes; return the nodes that ask for a whole tick."""
    asked = []
    for _ in range(6):
        for (source, target), queue in list(lab.queues.items()):
            while queue:
                message = decode_message(queue.pop(0))
                assert tick_after(message) is Tick.ENTRIES
                lab.nodes[target].receive(source, message)
        for name, node in lab.nodes.items():
            if node.tick_part(Tick.ENTRIES) is None:
                asked.append(name)
                node.tick()
        lab.scheduler.run_until(lab.scheduler.now)
    return asked


@pytest.mark.parametrize("at", ["A", "B"])
def test_a_write_needs_no_whole_tick(lab: EnvelopeLab, at: str) -> None:
    before = lab.nodes["A"].last_log_index
    errors = []
    lab.nodes[at].propose(b"key", lambda _, error: errors.append(error))
    assert run_partial_ticks(lab) == []
    assert errors == [None]
    assert {node.status().applied_index for node in lab.nodes.values()} == {before + 1}


def test_steady_writes_do_not_starve_the_timers(lab: EnvelopeLab) -> None:
    lab.scheduler.run_until(lab.scheduler.now + lab.nodes["A"].timing.heartbeat_s / 2)
    assert [node.tick_part(Tick.ENTRIES) for node in lab.nodes.values()] == [None] * 3


def test_a_leader_that_learns_of_a_new_term_asks_for_a_whole_tick(lab: EnvelopeLab) -> None:
    leader = lab.nodes["A"]
    reply = {"type": "next_node_idx", "next_node_idx": 1, "reset": False, "success": False}
    leader.receive("B", {**reply, "term": leader.status().term + 1})
    assert leader.tick_part(Tick.ENTRIES) is None


def test_a_new_member_causes_whole_ticks_everywhere(lab: EnvelopeLab) -> None:
    leader = lab.nodes["A"]
    after = leader.configuration.of(leader.configuration.servers[:2])
    leader.change_configuration(after, lambda _: None)
    leader.tick()
    assert {"A", "B"} <= set(run_partial_ticks(lab))
