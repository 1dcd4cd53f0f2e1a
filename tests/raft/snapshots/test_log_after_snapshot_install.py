"""A server that has installed a snapshot has two stubs in its log instead of the real entries."""

import pytest

from tests.raft.lab import EnvelopeLab

SNAPSHOT_INDEX = 11


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("lacking", [0, 1, 2])
def test_as_the_leader_it_sends_no_stub(lacking: int, restarts: bool) -> None:
    """A follower that lacks the last entries of the snapshot gets their writes all the same."""
    lab = EnvelopeLab("ABCDE", compact_after=SNAPSHOT_INDEX - 1)
    lab.elect("A", "BCDE")
    lab.flow("ABCDE")
    lab.cut("A", "E")
    while (last := lab.last("A")[0]) < SNAPSHOT_INDEX:
        if last == SNAPSHOT_INDEX - lacking:
            lab.cut("A", "D")
        lab.write("A", f"k{last}")
        lab.flow("ABCD", rounds=3)
    lab.connect("A", "E")
    lab.flow("ABCE", rounds=12)
    assert lab.nodes["E"].status().first_log_index == SNAPSHOT_INDEX - 1
    assert lab.last("D")[0] == SNAPSHOT_INDEX - lacking
    written = lab.values("A")
    lab.crash("A")
    if restarts:
        lab.lose_unsynced_tail("E")
    assert lab.elect("E", "BCD")
    lab.flow("BCDE", rounds=12)
    assert [lab.values(name) for name in "BCDE"] == [written] * 4
    assert lab.last("D") == lab.last("E")


def test_it_takes_over_the_members_of_the_snapshot() -> None:
    """With the former members it would count majorities that the others do not know."""
    lab = EnvelopeLab("ABCDE", compact_after=SNAPSHOT_INDEX - 1)
    lab.elect("A", "BCDE")
    lab.flow("ABCDE")
    lab.cut("A", "B")
    leader = lab.nodes["A"]
    leader.change_configuration(leader.configuration.without("E"), print)
    for number in range(SNAPSHOT_INDEX):
        lab.write("A", f"k{number}")
        lab.flow("ACD", rounds=3)
    lab.connect("A", "B")
    lab.flow("ABCD", rounds=12)
    assert lab.nodes["B"].metrics.snapshots_installed_total == 1
    assert lab.nodes["B"].configuration.voters() == set("ABCD")
