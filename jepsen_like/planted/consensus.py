"""Bugs of consensus and of its log on disk: each removes one rule of the safety envelope (ADR 1).

The simulator has counterparts of most of them (tests/sim/planted.py). Here they run in real
processes, and clients must notice them. All of them patch private attributes.
"""

# ruff: noqa: SLF001 - patches private attributes

import os
from collections import deque
from itertools import count
from typing import Any, Final

from pysyncobj.node import Node

from jepsen_like.planted.bug import replace
from raftreg.raft import engine, proposals
from raftreg.raft.api import Role
from raftreg.raft.dedup import AppliedRequests
from raftreg.raft.engine import Engine, EnginePort
from raftreg.raft.entries import BATCH, decode_batch
from raftreg.raft.network.wire import Message
from raftreg.raft.node import RaftNode
from raftreg.raft.proposals import ProposalQueue
from raftreg.raft.reads.linear_reads import LinearReads
from raftreg.raft.reads.read_index import ReadDone
from raftreg.raft.storage import real_disk
from raftreg.raft.storage.journal import DurableJournal, RecordKind
from raftreg.runtime.clock import SystemClock
from raftreg.runtime.durable import sync_data

#: Number by which the index of a restarted server goes back.
_BACK: Final = 7
_HELD_S: Final = 1.0
_APPENDS_AT_START: Final = 200
_REPEATED_EVERY: Final = 4


def truncation() -> None:
    """Let an append truncate the log after its entries, as PySyncObj does (S1 of the audit in ADR
    1).

    An old append that arrives again then removes acknowledged entries. PySyncObj repeats appends
    under load. Here the leader repeats every fourth append, four appends later, and sends many
    small ones at a time. It begins when the cluster has started, so that clients see the effect.
    """
    append_bytes_max, proposals_max, in_flight_max = 2048, 4, 64

    def delete(self: DurableJournal, position: int) -> None:
        self._log.truncate_from(self._log.first_index + position)

    built, sent = ProposalQueue.__init__, EnginePort.send
    recent: dict[str, deque[Message]] = {}
    appends = count()

    def init(self: ProposalQueue, proposer: str, retry_s: float) -> None:
        built(self, proposer, retry_s, in_flight_max)

    def send(self: EnginePort, node: Node, message: Message) -> bool:
        done = sent(self, node, message)
        if message.get("entries") and next(appends) > _APPENDS_AT_START:
            before = recent.setdefault(node.id, deque())
            before.append(dict(message))
            if len(before) > _REPEATED_EVERY:
                sent(self, node, before[0])
                before.clear()
        return done

    replace(DurableJournal, "deleteEntriesFrom", delete)
    replace(EnginePort, "send", send)
    replace(engine, "APPEND_BYTES_MAX", append_bytes_max)
    replace(proposals, "BATCH_PROPOSALS_MAX", proposals_max)
    replace(ProposalQueue, "__init__", init)


def forgotten_vote() -> None:
    """Do not restore term and vote: a restarted server may vote twice in one term.

    PySyncObj then takes the term of the last entry, which hides most of the bug, so this is removed
    as well.
    """
    real, built = DurableJournal._replay, Engine.__init__

    def replay(self: DurableJournal, lsn: int, kind: int, payload: bytes) -> None:
        if kind != RecordKind.HARD_STATE:
            real(self, lsn, kind, payload)

    def init(self: Engine, **parts: Any) -> None:
        built(self, **parts)
        self._SyncObj__raftCurrentTerm = self._log.getCurrentTerm()

    replace(DurableJournal, "_replay", replay)
    replace(Engine, "__init__", init)


def skipped_fsync() -> None:
    """Report log entries as durable without syncing them to disk."""

    def commit(self: real_disk._RealHandle, parts: list[bytes], after: bytes = b"") -> None:
        for part in parts:
            self._write_all(part)
        if after:
            self._write_all(after)
        else:
            sync_data(self._fd)  # a whole new file, not the log

    replace(real_disk._RealHandle, "commit", commit)


def held_back_log() -> None:
    """Report log entries as durable while they wait in memory for up to a second."""
    clock = SystemClock()
    held: dict[int, list[bytes]] = {}
    written_at: dict[int, float] = {}
    real = real_disk._RealHandle.commit

    def commit(self: real_disk._RealHandle, parts: list[bytes], after: bytes = b"") -> None:
        waiting = held.setdefault(self._fd, [])
        waiting += [*parts, after]
        now = clock.monotonic()
        if after and now - written_at.setdefault(self._fd, now) < _HELD_S:
            return
        written_at[self._fd] = now
        del held[self._fd]
        real(self, waiting)

    replace(real_disk._RealHandle, "commit", commit)


def early_commit() -> None:
    """Let a leader commit the entries that its own disk has."""
    real = Engine.log_durable

    def log_durable(self: Engine) -> None:
        real(self)
        if self.role is Role.LEADER:
            self._commit = max(self._commit, self._log.durable_index)

    replace(Engine, "log_durable", log_durable)


def stale_read() -> None:
    """Answer linearizable reads from the state of this server, without asking the leader."""

    def read(self: LinearReads, done: ReadDone) -> None:
        done(self._engine.applied_index)

    replace(LinearReads, "read", read)


def repeated_request() -> None:
    """Forget request ids, so that a repeated request takes effect again."""
    replace(AppliedRequests, "seen", lambda *_: (False, None))


def repeated_entry() -> None:
    """Let a restarted server apply the first new entry twice."""

    def again(node: RaftNode, entry: bytes) -> None:
        for proposal in decode_batch(entry).proposals:
            node._machine.apply(proposal.command, node._time.stamp_ms)

    _after_restart(again)


def backward_index() -> None:
    """Let the registry's index of a restarted server go back."""

    def back(node: RaftNode, _: bytes) -> None:
        machine: Any = node._machine
        machine.state.index = max(1, machine.state.index - _BACK)

    _after_restart(back)


def _after_restart(harm: Any) -> None:
    """Call `harm` once in a restarted process, after the first entry that its log did not have at
    the start.
    """
    built, real = RaftNode.__init__, RaftNode._apply

    def init(self: RaftNode, **parts: Any) -> None:
        journal: DurableJournal = parts["journal"]
        restarted = not journal.recovery.created
        self.harmless_up_to = journal.last_index if restarted else None  # type: ignore[attr-defined]
        built(self, **parts)

    def apply(self: RaftNode, index: int, term: int, entry: bytes) -> int:
        count = real(self, index, term, entry)
        limit: int | None = self.harmless_up_to  # type: ignore[attr-defined]
        if limit is not None and index > limit and entry[0] == BATCH:
            self.harmless_up_to = None  # type: ignore[attr-defined]
            harm(self, entry)
        return count

    replace(RaftNode, "__init__", init)
    replace(RaftNode, "_apply", apply)


def small_snapshots() -> None:
    """Let snapshots be taken often, for bugs that need one."""
    os.environ["RAFTREG_RAFT_SNAPSHOT_THRESHOLD"] = "60"
    os.environ["RAFTREG_RAFT_TRAILING_LOGS"] = "10"
