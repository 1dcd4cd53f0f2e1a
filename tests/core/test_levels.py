"""Feature levels: what a version does with commands, rows and snapshots of another one."""

from typing import get_args

import msgspec
import pytest

from raftreg.core import compatibility, levels
from raftreg.core.apply import DECLARATIONS
from raftreg.core.commands import Command, KVOp, KVVerb, Register, Txn, decode, encode, unknown_kind
from raftreg.core.results import Refused
from raftreg.core.snapshots.decoding import SnapshotError, restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.snapshots.tables import Table
from raftreg.core.state import State
from raftreg.model import Check, Node
from raftreg.server.machine import NewerCommand, RegistryMachine

_REGISTER = Register(
    node=Node(name="n", address="127.0.0.1"),
    checks=(Check(node="n", check_id="c", name="c", notes="new"), Check(node="n", check_id="d")),
)


def test_each_command_is_declared() -> None:
    assert set(DECLARATIONS) == set(get_args(Command))


def test_newer_fields_have_their_defaults_below_their_level(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """At any depth, and in those rows only; nothing is copied where nothing changes."""
    monkeypatch.setattr(compatibility, "FIELDS", {Check: {"notes": 1}})
    older = compatibility.at_level(_REGISTER, 0)
    assert [check.notes for check in older.checks] == ["", ""]
    assert (older.checks[0].name, older.node) == ("c", _REGISTER.node)
    assert compatibility.at_level(_REGISTER, 1) is _REGISTER


def test_a_machine_applies_newer_fields_from_their_level_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """So servers of both versions hold the same rows until the level rises."""
    monkeypatch.setattr(compatibility, "FIELDS", {Check: {"notes": 1}})
    machine, notes = RegistryMachine(), []
    for level in (0, 1):
        machine.raise_level(level)
        machine.apply(encode(_REGISTER), 0)
        check = machine.state.catalog.check("n", "c")
        assert check is not None
        notes.append(check.notes)
    assert notes == ["", "new"]


def test_ranges_of_a_tree_count_from_their_level_on() -> None:
    """An operation without them has the bytes that version 0.2 writes."""
    plain = KVOp(verb=KVVerb.GET_TREE, key="a")
    assert encode(plain) == msgspec.msgpack.encode({"type": "kv", "verb": "get-tree", "key": "a"})
    narrow = Txn(operations=(msgspec.structs.replace(plain, ranges=()),))
    assert compatibility.at_level(decode(encode(narrow)), levels.READABLE_TREES) == narrow
    assert compatibility.at_level(narrow, levels.READABLE_TREES - 1) == Txn(operations=(plain,))


def test_a_command_of_a_newer_version_stops_the_server() -> None:
    """To pass over it would leave another state; bytes that no version knows are refused."""
    machine = RegistryMachine()
    newer = msgspec.msgpack.encode({"type": "from-the-future", "key": "a"})
    with pytest.raises(NewerCommand, match=r"'from-the-future': install the version"):
        machine.apply(newer, 0)
    assert machine.state.index == 1
    for broken in (b"\xc1", b"", encode(KVOp(verb=KVVerb.SET, key="a"))[:-1]):
        assert unknown_kind(broken) is None
        assert isinstance(machine.apply(broken, 0).result, Refused)


def test_a_snapshot_keeps_the_level() -> None:
    """The first level leaves no trace, so that released servers can read the snapshot."""
    state = State()
    plain = b"".join(snapshot(state))
    assert restore([plain]).level == levels.FIRST
    state.level = levels.NEWEST
    levelled = b"".join(snapshot(state))
    assert restore([levelled]).level == levels.NEWEST
    frame = bytes([Table.LEVEL]) + b"\0\0\0"
    assert frame in levelled
    assert frame not in plain


def test_a_snapshot_of_a_newer_level_is_refused() -> None:
    """Some of its rules are not known here."""
    state = State()
    state.level = levels.NEWEST + 1
    with pytest.raises(SnapshotError, match="newer version"):
        restore([b"".join(snapshot(state))])
