"""Owners of keys that are shared with Consul: the rules that hold in the order of the log."""

from hashlib import sha256

import pytest
from msgspec.structs import replace

from raftreg.core import levels, reads
from raftreg.core.commands import (
    Command,
    KeysCopy,
    KVOp,
    KVVerb,
    RestoreChunk,
    SessionCreate,
    SessionDestroy,
    SharedKeysSet,
    Txn,
)
from raftreg.core.migration.owners import shared_keys
from raftreg.core.migration.shared_keys import ENTRY, MOVED, KeyCopies, KeyCopy, SharedKeys
from raftreg.core.results import Refused, Result
from raftreg.core.snapshots import decoding, encoding
from raftreg.model import Session
from tests.core.registry_rig import Registry

ALL_CONSULS = SharedKeys(bridge="consul", fence="f1")


class Sharing(Registry):
    """A registry that shares its keys with Consul."""

    def __init__(self) -> None:
        super().__init__(levels.NEWEST)
        assert self.change(ALL_CONSULS) is True

    @property
    def index(self) -> int:
        """ModifyIndex of the owners' entry."""
        entry = self.state.config.get(ENTRY)
        return 0 if entry is None else entry.modify_index

    def change(self, shared: SharedKeys | None, index_min: int = 0) -> Result:
        """Change the owners."""
        return self.run(SharedKeysSet(shared=shared, cas=self.index, index_min=index_min))

    def copy(self, *keys: str, index_min: int = 0) -> Result:
        """Copy keys of Consul, each with its name as the value."""
        rows = tuple(KeyCopy(key=key, value=key.encode(), lock_index=3) for key in keys)
        return self.run(
            KeysCopy(copies=KeyCopies(written=rows), cas=self.index, index_min=index_min)
        )


def code(result: Result) -> str:
    """Return the code of a refusal."""
    assert isinstance(result, Refused), result
    return result.code


def test_the_state_machine_refuses_what_consul_owns() -> None:
    """Whatever a server believes: the order of the log decides who owns a key."""
    registry = Sharing()
    assert registry.change(replace(ALL_CONSULS, own=("config/",))) is True
    write = KVOp(verb=KVVerb.SET, key="apps/x")
    refused: list[Command] = [
        write,
        Txn(operations=(KVOp(verb=KVVerb.SET, key="config/a"), write)),
        Txn(operations=(KVOp(verb=KVVerb.GET, key="apps/x"),)),
        KVOp(verb=KVVerb.DELETE_TREE, key="conf"),  # other keys may have this prefix, too
        SessionCreate(session=Session(id="s", node="n1")),
        SessionDestroy(id="s"),
    ]
    assert [code(registry.run(command)) for command in refused] == [MOVED] * len(refused)
    assert registry.kv(KVVerb.SET, "config/a") is True
    assert registry.kv(KVVerb.SET, "raftreg/rollouts/web") is True
    assert registry.kv(KVVerb.DELETE_TREE, "config/") is True


def test_locks_stay_with_the_sessions() -> None:
    """A lock of a key that moved alone would be in one registry, and its session in the other."""
    registry = Sharing()
    registry.change(replace(ALL_CONSULS, own=("config/",)))
    assert code(registry.kv(KVVerb.LOCK, "config/a", session="s1")) == "locks_of_consul"
    registry.change(replace(ALL_CONSULS, own=("",)))
    registry.host()
    registry.session()
    assert registry.kv(KVVerb.LOCK, "config/a", session="s1") is True
    assert code(registry.change(ALL_CONSULS)) == "not_movable"


def test_writes_wait_while_their_prefix_moves() -> None:
    """Also deletions of a longer or shorter prefix, but not writes of other keys."""
    registry = Sharing()
    registry.change(replace(ALL_CONSULS, own=("config/",), moving="config/web/"))
    assert code(registry.kv(KVVerb.SET, "config/web/a")) == MOVED
    assert code(registry.kv(KVVerb.DELETE_TREE, "config/")) == MOVED
    assert registry.kv(KVVerb.SET, "config/api/a") is True


def test_copies_need_the_present_owners() -> None:
    """A copy that comes late must not undo a write of the new owner."""
    registry = Sharing()
    before = registry.index
    assert registry.copy("config/a") is True
    registry.change(replace(ALL_CONSULS, own=("config/",)))
    registry.kv(KVVerb.SET, "config/a", b"newer")
    late = KeyCopies(written=(KeyCopy(key="config/a", value=b"old"),))
    assert registry.run(KeysCopy(copies=late, cas=before)) is False
    assert code(registry.run(KeysCopy(copies=late, cas=registry.index))) == "invalid_request"
    assert registry.state.kv.rows["config/a"].value == b"newer"
    assert registry.state.kv.rows["config/a"].lock_index == 3


def test_indexes_go_on_above_those_of_consul() -> None:
    """A client compares them: for a condition of a write, and for the next blocking query."""
    registry = Sharing()
    registry.copy("config/a", index_min=5_000)
    assert reads.kv_get(registry.state, "config/a").index > 5_000
    applied = registry.apply(
        SharedKeysSet(
            shared=replace(ALL_CONSULS, own=("config/",)), cas=registry.index, index_min=7_000
        )
    )
    assert ("kv-tree", "") in applied.topics
    assert reads.kv_get(registry.state, "config/missing").index > 7_000
    assert reads.kv_list(registry.state, "config/").index > 7_000
    registry.change(replace(ALL_CONSULS, own=("",)), index_min=9_000)
    for found in (
        reads.sessions(registry.state),
        reads.sessions_of_node(registry.state, "n1"),
        reads.session_info(registry.state, "s1"),
    ):
        assert found.index > 9_000


@pytest.mark.parametrize(
    ("own", "keys", "expected"), [((), ("a",), "keys_exist"), ((), (), True), (("",), ("a",), True)]
)
def test_sharing_ends_when_one_registry_has_all_keys(
    own: tuple[str, ...], keys: tuple[str, ...], expected: object
) -> None:
    """Otherwise programs would find old copies."""
    registry = Sharing()
    registry.copy(*keys)
    registry.change(replace(ALL_CONSULS, own=own))
    result = registry.change(None)
    assert (result.code if isinstance(result, Refused) else result) == expected
    assert (shared_keys(registry.state) is None) is (expected is True)


def test_sharing_begins_without_keys() -> None:
    """Raftreg's keys would disappear behind those of Consul."""
    registry = Registry()
    registry.kv(KVVerb.SET, "raftreg/x")
    registry.kv(KVVerb.SET, "mine")
    assert 'such as "mine"' in registry.refusal(SharedKeysSet(shared=ALL_CONSULS, cas=0))
    registry.kv(KVVerb.DELETE, "mine")
    assert registry.run(SharedKeysSet(shared=ALL_CONSULS, cas=1)) is False
    assert registry.run(SharedKeysSet(shared=ALL_CONSULS, cas=0)) is True


def test_a_snapshot_keeps_the_owners() -> None:
    """A restarted server must not take Consul's keys for its own."""
    registry = Sharing()
    registry.change(replace(ALL_CONSULS, own=("config/",), moving="apps/"))
    restored = decoding.restore(encoding.snapshot(registry.state))
    assert shared_keys(restored) == shared_keys(registry.state)
    assert shared_keys(restored) is not None


@pytest.mark.parametrize(
    ("present", "backup", "expected"),
    [
        (("config/",), None, ()),
        (("config/", "apps/"), ("apps/web/",), ("apps/web/",)),
        (("config/",), ("",), ("config/",)),
        (("",), ("",), ("",)),
        (None, ("config/",), ("config/",)),
        (None, None, None),
    ],
)
def test_a_restore_leaves_keys_to_consul(
    present: tuple[str, ...] | None,
    backup: tuple[str, ...] | None,
    expected: tuple[str, ...] | None,
) -> None:
    """The backup lacks keys that were Consul's then, and two programs could hold one lock."""
    registry, source = (Registry() if own is None else Sharing() for own in (present, backup))
    for each, own in ((registry, present), (source, backup)):
        if isinstance(each, Sharing) and own is not None:
            each.change(replace(ALL_CONSULS, own=own))
    before = registry.state.index
    data = b"".join(encoding.snapshot(source.state))
    digest = sha256(data).hexdigest()
    part = RestoreChunk(restore_id="r", sequence=0, data=data, last=True, sha256=digest)
    assert registry.run(part) is True
    found = shared_keys(registry.state)
    assert (None if found is None else found.own) == expected
    if found is not None:
        assert registry.state.config[ENTRY].modify_index == registry.state.index > before
