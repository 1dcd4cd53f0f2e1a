"""A leader's rounds over a network that loses messages: who is asked, and when again."""

import math
from dataclasses import dataclass
from typing import Any, cast

import pytest

from raftreg.raft.api import Role, Server
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.engine import Engine
from raftreg.raft.reads.linear_reads import HEDGE_S, LinearReads
from raftreg.raft.reads.read_index import ReadRequests
from tests.raft.lab import EnvelopeLab

RETRY_S = 0.5


@dataclass
class Leader:
    """Part of a leading engine that `LinearReads` uses."""

    role: Role = Role.LEADER
    term: int = 3
    commit_index: int = 7
    applied_index: int = 7
    leader_id: str = "a"


class Rig:
    """A leader of three, and what it sends."""

    def __init__(self) -> None:
        self.sent: list[tuple[str, int]] = []
        self.read: list[int | None] = []
        self.members = "abc"
        self.reads = LinearReads(
            engine=cast(Engine, Leader()),
            server_id="a",
            configuration=self._configuration,
            leads=lambda: True,
            connected={"b", "c"},
            send=self._send,
            requests=ReadRequests(RETRY_S),
        )

    def _configuration(self) -> Configuration:
        servers = (Server(id=name, name=name, address=f"{name}:1") for name in self.members)
        return Configuration(tuple(servers))

    def _send(self, peer: str, message: dict[str, Any]) -> bool:
        assert message["type"] == "read_ping"
        self.sent.append((peer, message["sequence"]))
        return True

    def begin(self, now: float) -> list[str]:
        """A reader comes; gives who is asked for it."""
        self.sent.clear()
        self.reads.read(self.read.append)
        return self.drive(now)

    def drive(self, now: float) -> list[str]:
        """A tick; gives who is asked."""
        self.sent.clear()
        self.reads.drive(now)
        return [peer for peer, _ in self.sent]

    def echo(self, peer: str, sequence: int, term: int = 3) -> None:
        """An echo arrives."""
        message = {"type": "read_echo", "term": term, "sequence": sequence}
        self.reads.handlers["read_echo"](peer, message)


def test_one_echo_of_three_is_asked_for_and_enough() -> None:
    """The leader itself and one more are a majority."""
    rig = Rig()
    assert rig.begin(10.0) == ["b"]
    rig.echo("b", 1)
    assert rig.read == [7]
    assert rig.reads.due() == math.inf


def test_a_silent_peer_costs_a_moment_once() -> None:
    """Soon everybody is asked; from then on, who answered is asked first."""
    rig = Rig()
    rig.begin(10.0)
    due = rig.reads.due()
    assert due is not None
    assert 10.0 < due <= 10.0 + HEDGE_S
    assert rig.drive(10.0 + HEDGE_S / 2) == []
    assert rig.drive(due) == ["b", "c"]
    rig.echo("c", 1)
    assert rig.read == [7]
    assert rig.begin(11.0) == ["c"]


def test_all_are_asked_again_while_nobody_answers() -> None:
    """Every one of these messages may be lost."""
    rig = Rig()
    rig.begin(10.0)
    rig.drive(10.0 + HEDGE_S)
    assert rig.reads.due() == 10.0 + HEDGE_S + RETRY_S
    assert rig.drive(10.0 + HEDGE_S + RETRY_S) == ["b", "c"]
    rig.echo("b", 1, term=2)
    assert rig.read == []


def test_without_enough_connections_all_voters_are_asked() -> None:
    """Disconnected voters may return in time."""
    rig = Rig()
    rig.reads._connected = set()
    assert rig.begin(10.0) == ["b", "c"]


def test_a_round_ends_when_the_only_peer_is_removed() -> None:
    """That peer will never echo, and all later reads wait behind the round."""
    rig = Rig()
    rig.members = "ab"
    rig.begin(10.0)
    rig.members = "a"
    rig.drive(10.0)
    assert rig.read == [7]


def test_the_echo_of_a_removed_server_does_not_count() -> None:
    """With it, `a` and `c` would pass for a majority of five."""
    rig = Rig()
    rig.members = "abcdef"
    rig.begin(10.0)
    rig.echo("b", 1)
    rig.members = "acdef"
    rig.echo("c", 1)
    rig.drive(10.0)
    rig.echo("c", 2)
    assert rig.read == []
    rig.echo("d", 2)
    assert rig.read == [7]


def test_a_reply_to_the_former_process_completes_no_read() -> None:
    """The reply was confirmed before the restart, and misses a write of a later leader."""
    lab, indexes = EnvelopeLab("abcde"), []
    assert lab.elect("a", "bcde")
    lab.flow("abcde")
    lab.nodes["e"].read(indexes.append)
    lab.tick("e")
    lab.deliver("e", "a")
    for follower in "bcd":
        lab.deliver("a", follower)  # their echoes are delayed
    lab.crash("e")
    assert lab.elect("b", "cd")
    acknowledged = lab.write("b", "x")
    lab.flow("bcd")
    assert acknowledged == ["ok"]

    lab.start("e")
    lab.tick("a")
    lab.deliver("a", "e")
    lab.nodes["e"].read(indexes.append)
    lab.tick("e")
    for follower in "bc":
        echoes = [sent for sent in lab.queues[follower, "a"] if b"read_echo" in sent]
        lab.queues[follower, "a"] = echoes
        lab.deliver(follower, "a")
    assert any(b"read_reply" in sent for sent in lab.queues["a", "e"])
    lab.deliver("a", "e")
    assert indexes == []
    lab.flow("abcde", rounds=12)
    assert (len(indexes), lab.values("e")) == (1, {"x": 1})


def led(ids: str) -> EnvelopeLab:
    lab = EnvelopeLab(ids)
    assert lab.elect("a", ids[1:])
    lab.flow(ids)
    return lab


def read_between(lab: EnvelopeLab, follower: str) -> list[int | None]:
    """Read at a follower, with one message to `a` and one back."""
    indexes: list[int | None] = []
    lab.nodes[follower].read(indexes.append)
    lab.tick(follower, dt=0.0)
    lab.deliver(follower, "a")
    lab.deliver("a", follower)
    return indexes


@pytest.mark.parametrize(("ids", "is_enough"), [("abc", True), ("abcd", False), ("abcde", False)])
def test_a_request_confirms_the_leader_if_both_are_a_majority(ids: str, is_enough: bool) -> None:
    lab = led(ids)
    assert read_between(lab, "b") == [lab.nodes["a"].status().commit_index] * is_enough


@pytest.mark.parametrize(("sender", "term"), [("b", 0), ("b", 2), ("b", None), ("no voter", 1)])
def test_a_request_of_another_term_or_without_a_vote_needs_a_round(
    sender: str, term: int | None
) -> None:
    lab = led("abc")
    request = {"type": "read_request", "id": 1} | ({} if term is None else {"term": term})
    lab.up.add(("a", sender))
    lab.nodes["a"].receive(sender, request)
    assert not any(b"read_reply" in sent for sent in lab.queues["a", sender])


def test_a_request_does_not_confirm_a_leader_that_lacks_the_former_commits() -> None:
    """Its commit index is current only once an entry of its own term is applied."""
    lab = EnvelopeLab("abc")
    assert lab.elect("a", "bc")
    lab.drop("a", "b")
    lab.nodes["a"].receive("b", {"type": "read_request", "id": 1, "term": 1})
    assert not any(b"read_reply" in sent for sent in lab.queues["a", "b"])
