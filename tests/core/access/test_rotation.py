"""A token gets a new secret, and keeps all else."""

import pytest
from msgspec.structs import replace

from raftreg.core.access.commands import AclTokenRotate, AclTokenSet
from raftreg.core.access.host_tokens import accessors_of, lookup_secret
from raftreg.core.access.principals import Principals
from raftreg.core.access.records import ANONYMOUS_ID, hash_secret
from raftreg.core.results import Refused
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from tests.core.access.test_grants import grant, joined

HOST, LOOKUP = accessors_of("n1")


def rotation(old="host", new="new", until_ms=100, accessor=HOST):
    return AclTokenRotate(
        accessor=accessor,
        present_hash=hash_secret(old),
        secret_hash=hash_secret(new),
        lookup_hash=hash_secret(lookup_secret(new)),
        until_ms=until_ms,
    )


def valid(state, now_ms):
    """Return the valid secrets of the host. Its token for look-ups must have the same ones."""
    find = Principals(lambda: state.acl, "dc1").find
    secrets = ("host", "new", "third")
    found = [each for each in secrets if find(each, now_ms)]
    assert found == [each for each in secrets if find(lookup_secret(each), now_ms)]
    return found


def test_the_former_secret_ends_with_its_grace_period_and_grants_stay():
    registry = joined()
    registry.run(grant(registry, "web"))
    before = registry.state.acl.tokens[HOST]
    registry.run(rotation())
    registry.run(AclTokenSet(token=replace(before, description="x"), update=True))
    for state in (registry.state, restore(snapshot(registry.state))):
        assert (valid(state, 99), valid(state, 100)) == (["host", "new"], ["new"])
    find = Principals(lambda: registry.state.acl, "dc1").find
    old, new = find("host", 0), find("new", 0)
    assert (old.accessor, old.rights, old.expires_ms, old.is_former) == (
        HOST,
        new.rights,
        100,
        True,
    )
    assert (new.expires_ms, new.is_former, find("app", 100) is not None) == (0, False, True)


def test_a_repetition_only_shortens_the_grace_period():
    registry = joined()
    for until_ms in (100, 200):
        registry.run(rotation(until_ms=until_ms))
    assert valid(registry.state, 100) == ["new"]
    for until_ms in (0, 200):
        registry.run(rotation(until_ms=until_ms))
    assert valid(registry.state, 0) == ["new"]


def test_a_second_rotation_ends_the_first_secret():
    registry = joined()
    registry.run(rotation())
    registry.run(rotation("new", "third"))
    assert valid(registry.state, 0) == ["new", "third"]


@pytest.mark.parametrize(
    "command",
    [
        rotation("host", "third"),
        rotation("new", "host"),
        rotation("new", lookup_secret("new")),
        rotation("anonymous", "third", accessor=ANONYMOUS_ID),
        rotation("new", "third", accessor="ghost"),
    ],
)
def test_a_refused_rotation_changes_nothing(command):
    registry = joined()
    registry.run(rotation())
    assert isinstance(registry.run(command), Refused)
    assert valid(registry.state, 0) == ["host", "new"]
