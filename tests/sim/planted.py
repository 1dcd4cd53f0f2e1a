"""Bugs for testing the simulator: each one disables a rule of `raftreg.raft`."""

from typing import Any

import pytest

from raftreg.raft import node, outbox
from raftreg.raft.api import Role
from raftreg.raft.cluster.membership import Configuration
from raftreg.raft.cluster_clock import ClusterClock
from raftreg.raft.dedup import AppliedRequests
from raftreg.raft.election import Election
from raftreg.raft.engine import Engine
from raftreg.raft.network.wire import Message
from raftreg.raft.reads.catch_up import CatchUp
from raftreg.raft.reads.read_index import ReadRequests, ReadRounds
from raftreg.raft.storage.journal import DurableJournal, RecordKind, _encode_hard_state
from raftreg.raft.storage.retained import RetainedLog
from tests.sim.hunt import Bug


def commit_not_clamped(patch: pytest.MonkeyPatch) -> None:
    """A follower commits up to the leader's commit index even if the append proves less (S2)."""

    def on_append(self: Engine, sender: str, message: Message) -> None:
        if message["term"] < self.term:
            self._send(sender, {"type": "stale_term", "term": self.term})
            return
        self._deliver(sender, message)

    patch.setattr(Engine, "_on_append", on_append)


def acks_of_any_term(patch: pytest.MonkeyPatch) -> None:
    """An acknowledgement counts in any term (S3)."""
    real = Engine._on_acknowledgement

    def on_acknowledgement(self: Engine, sender: str, message: Message) -> None:
        real(self, sender, {**message, "term": self.term})

    patch.setattr(Engine, "_on_acknowledgement", on_acknowledgement)


def acks_before_sync(patch: pytest.MonkeyPatch) -> None:
    """Acknowledgements are sent before the entries are on disk (S4)."""
    patch.setattr(outbox, "_AFTER_SYNC", outbox._AFTER_SYNC - {"next_node_idx"})


def votes_before_sync(patch: pytest.MonkeyPatch) -> None:
    """Votes are sent before they are on disk."""
    patch.setattr(outbox, "_AFTER_SYNC", outbox._AFTER_SYNC - {"response_vote", "request_vote"})


def leader_counts_unsynced(patch: pytest.MonkeyPatch) -> None:
    """A leader counts its own entries that are not on disk."""

    def set_commit(self: Engine, index: int) -> None:
        if self._ready:
            self._commit = max(self._commit, index)

    patch.setattr(
        Engine, "_SyncObj__raftCommitIndex", property(lambda self: self._commit, set_commit)
    )


def commit_of_an_older_term(patch: pytest.MonkeyPatch) -> None:
    """A leader limits its commit index to its durable entries, even if their term is older."""

    def set_commit(self: Engine, index: int) -> None:
        if self._ready:
            self._proved = max(self._proved, index)
            self._commit = max(self._commit, min(index, self._log.durable_index))

    patch.setattr(
        Engine, "_SyncObj__raftCommitIndex", property(lambda self: self._commit, set_commit)
    )


def truncate_after_every_append(patch: pytest.MonkeyPatch) -> None:
    """The journal removes all entries after prevLogIdx, as PySyncObj requests (S1)."""

    def delete(self: DurableJournal, position: int) -> None:
        self._log.truncate_from(self._log.first_index + position)

    patch.setattr(DurableJournal, "deleteEntriesFrom", delete)


def requests_repeated(patch: pytest.MonkeyPatch) -> None:
    """A proposal that is in the log twice takes effect twice."""
    patch.setattr(AppliedRequests, "seen", lambda *_: (False, None))


def reads_without_echo(patch: pytest.MonkeyPatch) -> None:
    """A leader answers reads without confirming that it still leads."""
    real = ReadRounds.start

    def start(self: ReadRounds, *arguments: Any) -> int:
        number = real(self, *arguments)
        self.close_if(1)
        return number

    patch.setattr(ReadRounds, "start", start)


def reads_before_the_no_op(patch: pytest.MonkeyPatch) -> None:
    """A new leader answers reads before an entry of its own term is committed."""
    patch.setattr(node.RaftNode, "leads", property(lambda self: self._engine.role is Role.LEADER))


def vote_not_persisted(patch: pytest.MonkeyPatch) -> None:
    """The vote is only kept in memory (S8)."""
    real = DurableJournal.setCurrentTerm

    def set_term(self: DurableJournal, term: int, voted_for: str | None) -> None:
        if term > self._term or voted_for is None:
            real(self, term, None)
        self._wal.append(RecordKind.HARD_STATE, _encode_hard_state(term, None))
        self._voted_for = voted_for

    patch.setattr(DurableJournal, "setCurrentTerm", set_term)


def no_pre_vote(patch: pytest.MonkeyPatch) -> None:
    """A server starts an election without a pre-vote and so deposes a healthy leader."""
    real = Election.start_round

    def start_round(self: Election, term: int, now: float) -> int:
        self.engine.start_election()  # type: ignore[attr-defined]
        return real(self, term, now)

    built = node.RaftNode.__init__

    def init(self: node.RaftNode, **parts: Any) -> None:
        built(self, **parts)
        self._election.engine = self._engine  # type: ignore[attr-defined]

    patch.setattr(node.RaftNode, "__init__", init)
    patch.setattr(Election, "start_round", start_round)


def new_servers_without_a_log(patch: pytest.MonkeyPatch) -> None:
    """A majority is counted over the initial servers only (S9, in part)."""
    real = Engine.adopt

    def adopt(self: Engine, configuration: Configuration) -> None:
        if not self._SyncObj__otherNodes:
            real(self, configuration)

    patch.setattr(Engine, "adopt", adopt)


def stub_sent_as_entry(patch: pytest.MonkeyPatch) -> None:
    """A leader sends the stub of an installed snapshot in place of the real entry."""
    patch.setattr(DurableJournal, "begins_with_stubs", False)


def install_keeps_members(patch: pytest.MonkeyPatch) -> None:
    """A server ignores the configuration of a snapshot if its log had no such entry."""
    real = RetainedLog.clear

    def clear(self: RetainedLog) -> None:
        version = self.config_version + bool(self.config_entries)
        real(self)
        self.config_version = version

    patch.setattr(RetainedLog, "clear", clear)


def read_ids_repeat(patch: pytest.MonkeyPatch) -> None:
    """Each process numbers its read requests from 1."""
    patch.setattr(node, "first_request_id", lambda _: 0)


def late_read_replies_dropped(patch: pytest.MonkeyPatch) -> None:
    """Only the reply to the newest read request counts, which starves a distant follower."""
    real = ReadRequests.answered

    def answered(self: ReadRequests, request_id: int, index: int | None) -> Any:
        return real(self, request_id, index) if request_id == self._id else []

    patch.setattr(ReadRequests, "answered", answered)


def entries_set_the_clock_back(patch: pytest.MonkeyPatch) -> None:
    """The stamp of an applied entry is taken for the present time."""
    real = ClusterClock.applied

    def applied(self: ClusterClock, stamp_ms: int) -> None:
        real(self, stamp_ms)
        self.follow(stamp_ms)

    patch.setattr(ClusterClock, "applied", applied)


def followers_stamp(patch: pytest.MonkeyPatch) -> None:
    """A forwarded batch keeps the stamp of its follower."""
    patch.setattr(node, "stamped", lambda entry, _: entry)


def age_counts_heartbeats(patch: pytest.MonkeyPatch) -> None:
    """A server that hears the leader is current, whatever it has applied."""
    patch.setattr(CatchUp, "committed", lambda self, _index, _term, at_s: self.confirmed(at_s))


def no_sign_of_life(patch: pytest.MonkeyPatch) -> None:
    """A follower is silent until its sync ends."""
    patch.setattr(outbox.Outbox, "is_reply_late", lambda *_: False)


def slow_leader_stays(patch: pytest.MonkeyPatch) -> None:
    """A leader with a slow disk does not hand over."""
    patch.setattr(node, "successors", lambda *_: [])


BUGS = (
    Bug(commit_not_clamped, "committed"),
    Bug(acks_of_any_term, "without an ack"),
    Bug(acks_before_sync, "acknowledged"),
    Bug(votes_before_sync, "before it was on disk"),
    Bug(leader_counts_unsynced, "durable on"),
    Bug(commit_of_an_older_term, "only an entry of its own term"),
    Bug(truncate_after_every_append, "lost its durable entry"),
    Bug(requests_repeated, "twice"),
    Bug(reads_without_echo, "no majority has confirmed"),
    Bug(reads_before_the_no_op, "stale read"),
    Bug(vote_not_persisted, "came back in term"),
    Bug(no_pre_vote, "deposed", seeds=range(0, 400, 8)),
    Bug(new_servers_without_a_log, "durable on|leads term"),
    Bug(stub_sent_as_entry, "appended another entry"),
    Bug(install_keeps_members, "its log has"),
    Bug(read_ids_repeat, "stale read"),
    Bug(late_read_replies_dropped, "with distance", seeds=range(0, 400, 2)),
    Bug(entries_set_the_clock_back, "cluster time has lost"),
    Bug(followers_stamp, "cluster time"),
    Bug(age_counts_heartbeats, "behind, and reports", seeds=range(0, 400, 2)),
    Bug(no_sign_of_life, "with slow_disks", seeds=range(0, 400, 2)),
    Bug(slow_leader_stays, "with slow_disk:", seeds=range(0, 400, 2)),
)
