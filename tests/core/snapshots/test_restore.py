"""A restore through the log: in parts, one at a time, all or nothing."""

from hashlib import sha256
from itertools import count

import pytest

from raftreg.core.access.records import AclSettings
from raftreg.core.changes import ALL
from raftreg.core.commands import ConfigSet, KVVerb, ReapTombstones, RestoreChunk, SessionDestroy
from raftreg.core.identity import identity_entry, identity_of
from raftreg.core.kv.table import KVStore
from raftreg.core.snapshots import staging
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.snapshots.restore import wants_empty_part
from raftreg.core.state import PARTS, Part, State
from tests.core.registry_rig import Registry


def image() -> bytes:
    """A snapshot with one key."""
    source = Registry()
    source.kv(KVVerb.SET, "restored")
    return b"".join(snapshot(source.state))


def part(data: bytes, sequence: int = 0, restore_id: str = "r", **fields: object) -> RestoreChunk:
    """One part."""
    return RestoreChunk(restore_id=restore_id, sequence=sequence, data=data, **fields)  # type: ignore[arg-type]


def registry_with_key() -> Registry:
    """A registry whose content must survive every refused restore."""
    registry = Registry()
    registry.kv(KVVerb.SET, "kept")
    return registry


def test_the_last_part_replaces_everything_and_wakes_everyone() -> None:
    """Parts before it change nothing that can be seen."""
    registry, data = registry_with_key(), image()
    first = registry.apply(part(data[:20]))
    assert (first.result, first.topics) == (True, ())
    assert list(registry.state.kv.rows) == ["kept"]
    last = registry.apply(part(data[20:], 1, last=True, sha256=sha256(data).hexdigest().upper()))
    assert (last.result, last.topics) == (True, (ALL,))
    assert list(registry.state.kv.rows) == ["restored"]
    assert registry.state.staging is None
    assert registry.state.index_floor == registry.state.index


def test_a_restore_begins_another_history() -> None:
    """The registry that the snapshot is of may live on: their indexes must not be taken for one."""
    source = Registry()
    source.run(ConfigSet(entry=identity_entry("first")))
    data = b"".join(snapshot(source.state))
    registry = registry_with_key()
    for restore_id in ("second", "third"):
        index = registry.state.index
        registry.run(part(data, 0, restore_id, last=True, sha256=sha256(data).hexdigest()))
        assert identity_of(registry.state) == restore_id
        assert registry.state.index > max(index, source.state.index)


@pytest.mark.parametrize(
    ("second", "message"),
    [
        (part(b"x", 2), "expected part 1"),
        (part(b"x", 1, "other"), "does not follow"),
        (part(b"x", 1, last=True, sha256="00"), "SHA-256"),
        (part(b"x", 1, last=True, sha256=sha256(b"firstx").hexdigest()), "cut short"),
        (part(b"x" * 100, 1), "at most 50 bytes"),
    ],
)
def test_a_wrong_part_drops_the_restore(
    monkeypatch: pytest.MonkeyPatch, second: RestoreChunk, message: str
) -> None:
    """The content stays, and the next part finds nothing to continue."""
    monkeypatch.setattr(staging, "RESTORE_BYTES_MAX", 50)
    registry = registry_with_key()
    assert registry.run(part(b"first")) is True
    assert message in registry.refusal(second)
    assert registry.state.staging is None
    assert "start again with part 0" in registry.refusal(part(b"x", 1))
    assert list(registry.state.kv.rows) == ["kept"]


def test_a_new_restore_takes_the_place_of_one_under_way() -> None:
    """An operator who starts again need not clean up."""
    registry, data = registry_with_key(), image()
    registry.run(part(b"left behind"))
    command = part(data, restore_id="again", last=True, sha256=sha256(data).hexdigest())
    assert registry.run(command) is True
    assert list(registry.state.kv.rows) == ["restored"]


def test_a_snapshot_in_the_middle_of_a_restore_keeps_the_parts() -> None:
    """A server that starts from it finishes the restore like the others."""
    registry, data = registry_with_key(), image()
    registry.run(part(data[:20]))
    registry.state = restore(snapshot(registry.state))
    command = part(data[20:], 1, last=True, sha256=sha256(data).hexdigest())
    assert registry.run(command) is True
    assert list(registry.state.kv.rows) == ["restored"]


def test_an_abandoned_restore_is_dropped_in_time() -> None:
    """Its parts do not fill memory for ever; one that goes on is left alone."""
    registry = Registry()
    registry.run(part(b"first"))
    registry.now_ms += staging.ABANDONED_AFTER_MS
    registry.run(ReapTombstones(up_to_index=0))
    assert registry.state.staging is not None
    registry.now_ms += 1
    registry.run(ReapTombstones(up_to_index=0))
    assert registry.state.staging is None


def test_lock_delays_keep_what_was_left_of_them() -> None:
    """Cluster time of the snapshot and of the cluster it goes into differ."""
    source = Registry()
    source.host()
    source.session("s1")
    source.session("s2")
    source.kv(KVVerb.LOCK, "k", session="s1")
    source.run(SessionDestroy(id="s1"))
    source.now_ms += 5_000
    source.kv(KVVerb.SET, "other")
    data = b"".join(snapshot(source.state))
    registry = Registry()
    registry.now_ms = 900_000
    registry.run(part(data, last=True, sha256=sha256(data).hexdigest()))
    registry.now_ms += 9_999
    assert registry.kv(KVVerb.LOCK, "k", session="s2") is False
    registry.now_ms += 1
    assert registry.kv(KVVerb.LOCK, "k", session="s2") is True


def restore_of(registry: Registry) -> RestoreChunk:
    """Return the command that brings back the present state."""
    data = b"".join(snapshot(registry.state))
    return part(data, last=True, sha256=sha256(data).hexdigest())


@pytest.mark.parametrize("in_backup", ["missing", "free", "held by the next"])
@pytest.mark.parametrize("holder_ended", [False, True])
def test_a_lock_that_a_restore_takes_has_its_delay(in_backup: str, holder_ended: bool) -> None:
    registry = Registry()
    registry.host()
    registry.session("next", lock_delay_s=0)
    if in_backup != "missing":
        registry.kv(KVVerb.SET if in_backup == "free" else KVVerb.LOCK, "k", session="next")
    back = restore_of(registry)
    registry.now_ms += 100_000
    registry.kv(KVVerb.UNLOCK, "k", session="next")
    registry.session("holder", lock_delay_s=15)
    assert registry.kv(KVVerb.LOCK, "k", session="holder") is True
    if holder_ended:
        registry.run(SessionDestroy(id="holder"))
    assert registry.run(back) is True
    assert not registry.state.kv.held
    registry.now_ms += 14_999
    assert registry.kv(KVVerb.LOCK, "k", session="next") is False
    assert registry.kv(KVVerb.LOCK, "other", session="next") is True
    registry.now_ms += 1
    assert registry.kv(KVVerb.LOCK, "k", session="next") is True


def test_a_holder_that_the_backup_knows_keeps_its_lock() -> None:
    registry = Registry()
    registry.host()
    registry.session("holder")
    registry.kv(KVVerb.LOCK, "k", session="holder")
    assert registry.run(restore_of(registry)) is True
    assert registry.state.kv.rows["k"].session == "holder"
    assert not registry.state.lock_delays


@pytest.mark.parametrize("empty_parts", [0, 2, None])
@pytest.mark.parametrize("is_damaged", [False, True])
def test_empty_parts_do_the_work_and_change_no_result(empty_parts, is_damaged, monkeypatch) -> None:
    source = Registry()
    for number in range(10_000):
        source.kv(KVVerb.SET, f"k{number}")
    data = b"".join(snapshot(source.state))[: -1 if is_damaged else None]
    registry, loaded, load = registry_with_key(), [], KVStore.load
    monkeypatch.setattr(KVStore, "load", lambda *given: loaded.extend(given[1]) or load(*given))
    monkeypatch.setattr("raftreg.core.snapshots.restore.STEPS_OF_PART", 4)
    # An empty part before the end of the data makes no difference either.
    chunks = [data[:50], b"", data[50:]]
    for sequence in count():
        wants_more = wants_empty_part(registry.state, "r")
        if not chunks and (not wants_more if empty_parts is None else sequence - 3 == empty_parts):
            break
        loaded.clear()
        assert registry.run(part(chunks.pop(0) if chunks else b"", sequence)) is True
        assert len(loaded) <= 512
    loaded.clear()
    result = registry.run(part(b"", sequence, last=True, sha256=sha256(data).hexdigest()))
    assert (result is True, len(registry.state.kv)) == (
        (False, 1) if is_damaged else (True, 10_000)
    )
    assert bool(loaded) == (empty_parts is not None and not is_damaged)


#: The parts that every restore copies, and why that gives nobody a right.
WITHOUT_TRUST = {
    "catalog": "instances are data; a host needs its token to keep its lease",
    "config": "configuration; `keep_entries` keeps protections, and joins are published again",
    "config_deleted": "an index",
    "config_history": "former versions have no effect",
    "coordinates": "measurements",
    "kv": "values",
    "lock_delays": "they only delay",
    "queries": "a query has the hash of its token, which must exist when it runs",
    "sessions": "each use of a session needs a token",
    "sessions_changed": "an index",
    "sessions_ended": "an index",
}


@pytest.mark.parametrize("name", PARTS)
def test_a_part_is_copied_without_an_option_only_if_it_carries_no_trust(name: str) -> None:
    here, there = State(), State()
    there.acl.put_settings(AclSettings(bootstrap_index=1))
    own = getattr(here, name)
    here.replace_content(there, keep_acl=True, take_mesh_ca=False)
    assert (PARTS[name] is Part.DATA) is (name in WITHOUT_TRUST)
    assert name in WITHOUT_TRUST or name == "index" or getattr(here, name) is own
