"""A server is ready when it votes, hears a leader, and keeps up with the leader's commits."""

import math

import pytest
from msgspec.structs import replace

from raftreg.raft import engine
from raftreg.raft.errors import ProtocolViolation
from raftreg.raft.node import Timing
from raftreg.raft.reads.catch_up import LAG_S_MAX, CatchUp
from raftreg.server.cluster.status import why_not_ready
from tests.raft.lab import BY_HAND, EnvelopeLab


def led(timing: Timing = BY_HAND, **options: int) -> EnvelopeLab:
    lab = EnvelopeLab("abc", timing=timing, **options)
    assert all("no leader" in why(lab, name) for name in "abc")
    assert lab.elect("a", "bc")
    lab.flow("abc")
    assert [why(lab, name) for name in "abc"] == ["", "", ""]
    return lab


def why(lab: EnvelopeLab, name: str) -> str:
    return why_not_ready(lab.nodes[name].status())


def test_the_lag_is_a_time_and_not_a_number_of_entries() -> None:
    steady, falling = CatchUp(), CatchUp()
    for second in range(1, 30):
        for each, applied in ((steady, (second - 1) * 10_000), (falling, second * 5_000 + 5_000)):
            each.applied(applied, 1)
            each.committed(second * 10_000, 1, second)
        assert steady.age_s(second) == (1 if second > 1 else math.inf)
    assert falling.age_s(second) == 14


@pytest.mark.parametrize("compact_after", [30, 10_000], ids=["snapshot", "log"])
def test_a_server_that_returns_is_ready_once_it_has_all_writes(
    compact_after: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = led(compact_after=compact_after)
    lab.crash("c")
    lab.cut("a", "c")
    for number in range(100):
        lab.write("a", f"key{number}")
        lab.flow("ab", rounds=1)
    lab.flow("ab")
    monkeypatch.setattr(engine, "APPLY_PROPOSALS_MAX", 4)
    lab.start("c")
    lab.connect("a", "c")
    reasons = set()
    for _ in range(1000):
        if not why(lab, "c"):
            break
        reasons.add(why(lab, "c").partition(":")[0])
        lab.tick("a", dt=0.01 if lab.queues["a", "c"] else 0.11)
        lab.tick("c", dt=0.0)
        lab.deliver("a", "c", 1)
        lab.deliver("c", "a")
    assert why(lab, "c") == ""
    assert len(lab.values("c")) == 100
    assert reasons == {"This server hears no leader", "This server is catching up"}
    assert lab.nodes["c"].metrics.snapshots_installed_total == (compact_after == 30)


def test_followers_stay_ready_under_steady_writes_unless_their_disk_stalls() -> None:
    lab = led(compact_after=10_000)
    lab.disks["c"].stall(1e9)
    for number in range(int(2 * LAG_S_MAX / 0.11)):
        lab.write("a", f"key{number}")
        lab.flow("abc", rounds=1)
        assert (why(lab, "a"), why(lab, "b")) == ("", "")
    assert "catching up" in why(lab, "c")


def test_a_leader_that_is_cut_off_is_not_ready() -> None:
    lab = led(replace(BY_HAND, fallback_s=0.6))
    lab.cut("a", "b")
    lab.cut("a", "c")
    lab.flow("a", rounds=7)
    assert "no leader" in why(lab, "a")


def test_a_server_without_a_vote_is_not_ready() -> None:
    status = led().nodes["b"].status()
    a, b, c = status.servers
    assert "not vote" in why_not_ready(replace(status, servers=(a, replace(b, voter=False), c)))
    assert "not vote" in why_not_ready(replace(status, servers=(a, c)))
    assert "removed" in why_not_ready(replace(status, removed=True, why_no_leader="it was removed"))


def test_the_commit_index_of_a_new_leader_counts_only_with_an_entry_of_its_term() -> None:
    catch_up = CatchUp()
    catch_up.committed(7, term=2, at_s=10.0)
    catch_up.applied(8, term=1)
    assert catch_up.age_s(11.0) == math.inf
    catch_up.applied(9, term=2)
    assert catch_up.age_s(11.0) == 1.0


def test_messages_that_waited_for_a_paused_server_do_not_make_it_current() -> None:
    lab = led()
    lab.tick("a")
    lab.deliver("a", "b")
    lab.tick(dt=20.0)
    assert lab.deliver("a", "c")
    assert lab.deliver("b", "a")
    assert all(lab.nodes[name].state_age_s() >= 20 for name in "ac")


@pytest.mark.parametrize("times", [None, {}, [1.0], [math.nan, 0, 0], [0, "x", 0], [0, 0, -1]])
def test_invalid_times_are_refused(times: object) -> None:
    with pytest.raises(ProtocolViolation, match="times"):
        led().nodes["a"].receive("b", {"type": "stalled", "term": 1, "times": times})
