"""Commands that would stop `apply`, or leave a state that no snapshot restores, are refused."""

import pytest

from raftreg.core import levels
from raftreg.core.access.commands import AclBootstrap, AclTokenDelete, AclTokenSet
from raftreg.core.access.invitations import (
    GrantSet,
    HostAdmit,
    Invitation,
    InvitationCreate,
    PersonAdmit,
)
from raftreg.core.access.records import AclPolicy
from raftreg.core.commands import ConfigBatch, ConfigSet, IntentionSet, KeysCopy, SharedKeysSet
from raftreg.core.datacenters import directory
from raftreg.core.login.records import ANY_TOKEN, Login
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.core.migration import shared_keys
from raftreg.core.migration.shared_keys import KeyCopies, KeyCopy, SharedKeys
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import ConfigEntry
from tests.core.generated import ROOT, prepared, token
from tests.core.registry_rig import Registry
from tests.core.test_every_command import Servers

_TOKEN = token("new", method="a", parent="a")
WITH_METHOD = [
    AclTokenSet(token=_TOKEN),
    AclBootstrap(token=_TOKEN, reset_index=7),
    HostAdmit(secret_hash=b"a", node="new", token=_TOKEN, lookup_token=token("lookup")),
    HostAdmit(secret_hash=b"a", node="new", token=token("own"), lookup_token=_TOKEN),
    PersonAdmit(secret_hash=b"b", token=_TOKEN),
    GrantSet(token=_TOKEN, parent_index=7, former_index=0),
]
_LARGEST = 2**64 - 1


def with_rows():
    registry = Registry()
    registry.state = restore([prepared("rows", levels.NEWEST)])
    return registry


def entry_set(kind, name):
    return ConfigSet(entry=ConfigEntry(kind=kind, name=name, body={"name": 1}))


@pytest.mark.parametrize(
    ("command", "text"),
    [
        *((command, "only a login") for command in WITH_METHOD),
        (GrantSet(token=token("b", parent="a"), parent_index=7, former_index=6), "only a login"),
        (Login(token=token("new"), revision=5), "auth method"),
        (Login(token=token(ANY_TOKEN, method="a"), revision=5), "accessor"),
        (AuthoritySet(previous="", root=ROOT), "cluster id"),
        (InvitationCreate(invitation=Invitation(secret_hash=b"new", uses=_LARGEST)), "uses"),
        (IntentionSet(source="b", destination="b", id="b", written_ms=2**62), "time"),
        (SharedKeysSet(shared=None, cas=0, index_min=2**62), "index"),
        (KeysCopy(copies=KeyCopies(), cas=0, index_min=2**62), "index"),
        (
            KeysCopy(
                copies=KeyCopies(written=(KeyCopy(key="b", value=b"", lock_index=_LARGEST),)), cas=0
            ),
            "LockIndex",
        ),
        (entry_set(*shared_keys.ENTRY), "own commands"),
        (ConfigBatch(operations=(entry_set(*directory.ENTRY),)), "own commands"),
    ],
)
def test_a_command_with_a_flaw_is_refused(command, text):
    assert text in with_rows().refusal(command)


@pytest.mark.parametrize("command", WITH_METHOD)
def test_an_older_snapshot_with_such_a_token_opens(command):
    """Level 3 applied such a command."""
    state = with_rows().state
    state.level = 3
    servers = Servers(b"".join(snapshot(state)))
    assert servers.apply(command)
    assert "new" in restore(snapshot(servers.state)).acl.tokens
    assert servers.apply(AclTokenDelete(accessors=("new",)))


@pytest.mark.parametrize("taken_name", ["A", "First"])
def test_a_refused_host_leaves_no_policy(taken_name):
    registry = with_rows()
    command = HostAdmit(
        secret_hash=b"a",
        node="new",
        token=token("own"),
        lookup_token=token("lookup"),
        policy=AclPolicy(id="first", name="first"),
        keys_policy=AclPolicy(id="second", name=taken_name),
    )
    assert "already exists" in registry.run(command).message
    assert "first" not in registry.state.acl.policies


def test_a_restarted_server_records_the_same_change_of_owners():
    servers = Servers(prepared("empty", levels.NEWEST))
    for fence, cas in (("first", 0), ("second", 101)):
        shared = SharedKeys(bridge="a", fence=fence, own=("a",))
        assert servers.apply(SharedKeysSet(shared=shared, cas=cas, index_min=100))
    assert servers.state.config_history.rows()[-1].changed == ("Fence",)
