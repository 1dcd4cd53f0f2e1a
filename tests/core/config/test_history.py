"""What is remembered of configuration entries, and what is not."""

from typing import Any

import msgspec
import pytest

from raftreg.core import reads
from raftreg.core.commands import ConfigDelete, ConfigSet, IntentionDelete, IntentionSet, decode
from raftreg.core.config import entry_history
from raftreg.core.config.entry_history import Stamp, Version, body_of, in_force
from raftreg.core.config.entry_table import ConfigTable
from raftreg.core.results import Refused
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.state import State
from raftreg.model import ConfigEntry
from tests.core.registry_rig import Registry

ANN = Stamp(author="ann", address="10.0.0.1", message="for the sale", written_ms=1_700_000_000_000)
DEFAULTS, CERTIFICATE = "service-defaults", "inline-certificate"


def write(registry: Registry, body: dict[str, Any], kind: str = DEFAULTS, **fields: Any) -> int:
    """Writes an entry called web; gives the index."""
    entry = ConfigEntry(kind=kind, name="web", body=body)
    assert registry.run(ConfigSet(entry=entry, **fields)) is True
    return registry.state.index


def versions(state: State, kind: str = DEFAULTS) -> list[Version]:
    """The versions of web, the newest first."""
    return reads.config_versions(state, kind, "web").value


def bodies(state: State) -> list[dict[str, Any] | None]:
    """What they held."""
    entry = state.config.get((DEFAULTS, "web"))
    return [body_of(version, entry) for version in versions(state)]


def test_each_write_and_deletion_is_a_version_with_who_when_and_why() -> None:
    """The newest first; a restart keeps them."""
    registry = Registry()
    first = write(registry, {"Protocol": "http"}, stamp=ANN)
    second = write(registry, {"Protocol": "http", "Meta": {"a": "b"}})
    assert registry.run(ConfigDelete(kind=DEFAULTS, name="web", stamp=ANN)) is True
    gone = registry.state.index
    third = write(registry, {"Protocol": "http"}, stamp=ANN, restored=first)
    for state in (registry.state, restore(snapshot(registry.state))):
        newest, deletion, middle, oldest = versions(state)
        assert (newest.revision, newest.restored, newest.is_first) == (third, first, True)
        assert (deletion.revision, deletion.deleted, deletion.stamp) == (gone, True, ANN)
        assert (middle.revision, middle.changed, middle.stamp.author) == (second, ("Meta",), "")
        assert (oldest.revision, oldest.stamp) == (first, ANN)
        http = {"Protocol": "http"}
        assert bodies(state) == [http, None, {**http, "Meta": {"a": "b"}}, http]


def test_any_index_names_the_version_that_was_in_force() -> None:
    """Also one at which the same was written again: that makes no version."""
    registry = Registry()
    first = write(registry, {"Protocol": "http"}, stamp=ANN)
    again = write(registry, {"Protocol": "http"})
    other = write(registry, {"Protocol": "grpc"})
    known = versions(registry.state)
    assert [each.revision for each in known] == [other, first]
    for revision, found in ((first, first), (again, first), (other, other), (other + 9, other)):
        version = in_force(known, revision)
        assert version is not None
        assert version.revision == found
    assert in_force(known, first - 1) is None


def test_an_entry_from_before_there_was_a_history_is_not_lost() -> None:
    """Nobody knows who wrote it, but its content is a version like any other."""
    registry = Registry()
    row = ConfigEntry(
        kind=DEFAULTS, name="web", body={"Protocol": "tcp"}, create_index=1, modify_index=1
    )
    registry.state.config = ConfigTable([row])
    assert [(each.revision, each.stamp) for each in versions(registry.state)] == [(1, Stamp())]
    write(registry, {"Protocol": "http"}, stamp=ANN)
    assert bodies(registry.state) == [{"Protocol": "http"}, {"Protocol": "tcp"}]


def test_commands_of_earlier_versions_are_read() -> None:
    """They say nothing of who and when."""
    old = {"type": "config-set", "entry": {"kind": DEFAULTS, "name": "web", "body": {}}}
    command = decode(msgspec.msgpack.encode(old))
    assert command == ConfigSet(entry=ConfigEntry(kind=DEFAULTS, name="web", body={}))
    registry = Registry()
    intention = {"type": "intention-set", "source": "a", "destination": "web", "written_ms": 5}
    registry.run(decode(msgspec.msgpack.encode(intention | {"action": "allow"})))
    (version,) = versions(registry.state, "service-intentions")
    assert version.stamp == Stamp(written_ms=5)


def test_intentions_written_one_by_one_make_versions_of_their_entry() -> None:
    """Whichever API wrote them."""
    registry = Registry()
    registry.run(IntentionSet(source="a", destination="web", action="allow", stamp=ANN))
    registry.run(IntentionSet(source="a", destination="web", action="deny"))
    registry.run(IntentionDelete(source="a", destination="web", stamp=ANN))
    found = versions(registry.state, "service-intentions")
    assert [each.stamp.author for each in found] == ["ann", "", "ann"]
    assert [each.changed for each in found] == [(), ("Sources[a].Action",), ()]


def test_the_history_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The oldest go first; what is in force stays whatever its size."""
    registry = Registry()
    for number in range(entry_history.FORMER_MAX + 10):
        write(registry, {"Meta": {"n": str(number)}})
    assert len(versions(registry.state)) == entry_history.FORMER_MAX + 1
    monkeypatch.setattr(entry_history, "BYTES_MAX", 2_000)
    large = {"Meta": {"n": "x" * 500}}
    for other in ("a", "b", "c", "d", "e"):
        for body in (large, {}):
            entry = ConfigEntry(kind=DEFAULTS, name=other, body=body)
            assert registry.run(ConfigSet(entry=entry)) is True
    assert len(versions(registry.state)) == 1
    kept = {
        name: len(reads.config_versions(registry.state, DEFAULTS, name).value) for name in "abcde"
    }
    assert kept == {"a": 1, "b": 1, "c": 2, "d": 2, "e": 2}
    write(registry, {"Meta": {str(number): "x" * 500 for number in range(10)}})
    write(registry, {})
    assert bodies(registry.state) == [{}]
    assert b"".join(snapshot(restore(snapshot(registry.state)))) == b"".join(
        snapshot(registry.state)
    )


def test_keys_that_were_replaced_are_gone() -> None:
    """Whoever takes a key out of service wants it to be nowhere."""
    registry = Registry()
    for secret in ("first", "second"):
        body = {"Certificate": "x", "PrivateKey": f"-----BEGIN KEY-----{secret}"}
        write(registry, body, CERTIFICATE)
    image = b"".join(snapshot(registry.state))
    assert (b"first" in image, b"second" in image) == (False, True)
    registry.run(ConfigDelete(kind=CERTIFICATE, name="web"))
    assert b"second" not in b"".join(snapshot(registry.state))
    assert [each.changed for each in versions(registry.state, CERTIFICATE)][1] == ("PrivateKey",)


def test_a_refused_write_leaves_no_version() -> None:
    """Only what took effect is history."""
    registry = Registry()
    write(registry, {"Protocol": "http"})
    bad = ConfigEntry(kind="service-splitter", name="web", body={"Splits": [{"Weight": 1.0}]})
    assert isinstance(registry.run(ConfigSet(entry=bad)), Refused)
    assert versions(registry.state, "service-splitter") == []
    assert registry.run(ConfigDelete(kind=DEFAULTS, name="web", cas=1)) is False
    assert len(versions(registry.state)) == 1
