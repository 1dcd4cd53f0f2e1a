"""Feature levels: what a version does with commands, rows and snapshots of another one."""

from typing import get_args

import msgspec
import pytest

from raftreg.core import compatibility, levels
from raftreg.core.apply import DECLARATIONS
from raftreg.core.commands import Command, KVOp, KVVerb, Register, encode, unknown_kind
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
    monkeypatch.setattr(compatibility, "FIELDS", {(Check, "notes"): levels.NEWEST})
    older = compatibility.at_level(_REGISTER, levels.OLDEST)
    assert [check.notes for check in older.checks] == ["", ""]
    assert (older.checks[0].name, older.node) == ("c", _REGISTER.node)
    assert compatibility.at_level(_REGISTER, levels.NEWEST) is _REGISTER


def test_a_machine_applies_newer_fields_from_their_level_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """So servers of both versions hold the same rows until the level rises."""
    monkeypatch.setattr(compatibility, "FIELDS", {(Check, "notes"): levels.NEWEST})
    machine, notes = RegistryMachine(), []
    for level in (levels.OLDEST, levels.NEWEST):
        machine.raise_level(level)
        machine.apply(encode(_REGISTER), 0)
        check = machine.state.catalog.check("n", "c")
        assert check is not None
        notes.append(check.notes)
    assert notes == ["", "new"]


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


@pytest.mark.parametrize("level", range(levels.FIRST, levels.NEWEST + 1))
def test_a_snapshot_keeps_the_level_and_has_one_form(level: int) -> None:
    state = State()
    state.level = level
    _magic, *frames = chunks = list(snapshot(state))
    assert restore(chunks).level == level
    tables = [Table.HEADER, Table.LEVEL, Table.TAGS_OMITTED, Table.TRAILER]
    assert [frame[0] for frame in frames] == tables


def test_a_snapshot_of_a_newer_level_is_refused() -> None:
    """Some of its rules are not known here."""
    state = State()
    state.level = levels.NEWEST + 1
    with pytest.raises(SnapshotError, match="newer version"):
        restore([b"".join(snapshot(state))])
