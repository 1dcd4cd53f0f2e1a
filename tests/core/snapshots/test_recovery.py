"""The first state of a recovered cluster."""

import hashlib

import pytest

from raftreg.core import levels, reads
from raftreg.core.apply import apply
from raftreg.core.commands import KVOp, KVVerb, Register, RestoreChunk, SessionCreate
from raftreg.core.identity import identity_of
from raftreg.core.snapshots import decoding, encoding
from raftreg.core.snapshots.lineage import lineage_of
from raftreg.core.snapshots.recovery import make_successor
from raftreg.core.state import State
from raftreg.model import Node, Session

NOW_MS = 1_800_000_000_000


def _lock(state: State, key: str, session: str, time_ms: int = 0) -> object:
    row = Session(id=session, node="host", node_checks=(), lock_delay_s=0)
    apply(state, SessionCreate(session=row), time_ms)
    return apply(state, KVOp(verb=KVVerb.LOCK, key=key, session=session), time_ms).result


def _saved() -> State:
    state = State()
    state.level = levels.NEWEST
    apply(state, Register(node=Node(name="host", address="10.0.0.1")), 0)
    assert _lock(state, "saved", "first") is True
    return state


def _recovered(state: State, name: str = "new", now_ms: int = NOW_MS) -> State:
    copy = decoding.restore(encoding.snapshot(state))
    make_successor(copy, {"s1": "10.0.0.1:8300"}, recovery_id=name, now_ms=now_ms)
    return decoding.restore(encoding.snapshot(copy))


@pytest.mark.parametrize("key", ["saved", "locked after the backup"])
def test_no_lock_is_granted_while_an_unknown_holder_may_act(key: str) -> None:
    """All sessions end, and the longest lock delay holds for every key."""
    state = _recovered(_saved())
    assert not state.sessions
    assert _lock(state, key, "first", 59_999) is False
    assert _lock(state, key, "next", 60_000) is True


def test_indexes_are_above_those_of_earlier_clusters() -> None:
    """Also above an earlier recovery from the same backup, and with a clock that is wrong."""
    saved = _saved()
    first = _recovered(saved)
    assert reads.kv_get(first, "saved").index >= first.index > saved.index + 10**9
    assert first.kv.rows["saved"].lock_index > 10**9
    assert _recovered(saved, now_ms=NOW_MS + 1_000).index > first.index + 50_000
    assert 2**53 > _recovered(first, now_ms=0).index > first.index + 10**9
    assert identity_of(first) == "new"


def test_a_restore_through_the_log_keeps_the_lineage() -> None:
    """A cluster neither forgets whom it has replaced, nor takes that over from another cluster."""

    def restored(state: State, other: State) -> State:
        data = b"".join(encoding.snapshot(other))
        digest = hashlib.sha256(data).hexdigest()
        part = RestoreChunk(restore_id="later", sequence=0, data=data, last=True, sha256=digest)
        assert apply(state, part, 0).result is True
        return state

    assert lineage_of(restored(_recovered(_saved()), _saved())).replaces == ("s1",)
    assert lineage_of(restored(_saved(), _recovered(_saved()))).replaces == ()
