"""Changes of access control, against a plain model and around a restore."""

from hashlib import sha256

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftreg.core.access import writes
from raftreg.core.access.commands import (
    AclBootstrap,
    AclConfigure,
    AclPolicyDelete,
    AclPolicySet,
    AclRoleDelete,
    AclRoleSet,
    AclTokenDelete,
    AclTokenSet,
)
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    AclPolicy,
    AclRole,
    AclToken,
    Mode,
    hash_secret,
)
from raftreg.core.commands import RestoreChunk
from raftreg.core.results import Refused
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.core.state import State
from tests.core.registry_rig import Registry

IDS = st.sampled_from(("a", "b", "c"))
NAMES = st.sampled_from(("x", "X", "y"))


def token(accessor="t", secret="s", **fields):
    return AclToken(accessor=accessor, secret_hash=hash_secret(secret), **fields)


class PlainTable:
    """Rows with a unique second key, as one dict."""

    def __init__(self):
        self.rows = {}

    def put(self, id_, name, update, index):
        """Return whether the row was written; the same rules in a few lines."""
        if update != (id_ in self.rows):
            return False
        if any(other[0] == name for key, other in self.rows.items() if key != id_):
            return False
        self.rows[id_] = (name, index)
        return True


KINDS = {
    "token": (
        lambda id_, name, update: AclTokenSet(token=token(id_, name), update=update),
        lambda id_: AclTokenDelete(accessors=(id_,)),
    ),
    "policy": (
        lambda id_, name, update: AclPolicySet(policy=AclPolicy(id=id_, name=name), update=update),
        lambda id_: AclPolicyDelete(id=id_),
    ),
    "role": (
        lambda id_, name, update: AclRoleSet(role=AclRole(id=id_, name=name), update=update),
        lambda id_: AclRoleDelete(id=id_),
    ),
}


@given(
    st.lists(
        st.tuples(
            st.sampled_from(sorted(KINDS)),
            IDS,
            NAMES,
            st.sampled_from(("create", "update", "delete")),
        ),
        max_size=30,
    )
)
def test_rows_are_written_as_in_a_plain_model(script):
    registry, model = Registry(), {kind: PlainTable() for kind in KINDS}
    for kind, id_, name, action in script:
        write, delete = KINDS[kind]
        table = model[kind]
        index = registry.state.index + 1
        if action == "delete":
            existed = table.rows.pop(id_, None) is not None
            assert registry.run(delete(id_)) is existed
            continue
        update = action == "update"
        key = name.lower()
        if kind == "token" and update and id_ in table.rows:
            key = table.rows[id_][0]  # its secret stays
        written = table.put(id_, key, update, index)
        applied = registry.apply(write(id_, name, update))
        assert (applied.result == id_) is written
        assert isinstance(applied.result, Refused) is not written
        assert applied.topics == ((("acl", ""), ("acl-row", f"{kind}/{id_}")) if written else ())
    acl = registry.state.acl
    assert {row.accessor: row.modify_index for row in acl.written_tokens()} == {
        id_: index for id_, (_, index) in model["token"].rows.items()
    }
    assert {row.id: row.modify_index for row in acl.written_policies()} == {
        id_: index for id_, (_, index) in model["policy"].rows.items()
    }
    assert {id_: row.modify_index for id_, row in acl.roles.items()} == {
        id_: index for id_, (_, index) in model["role"].rows.items()
    }
    image = b"".join(snapshot(registry.state))
    assert b"".join(snapshot(restore([image]))) == image
    assert restore([image]).size_bytes == registry.state.size_bytes


def test_only_one_bootstrap_succeeds_until_a_reset():
    registry = Registry()
    assert registry.run(AclBootstrap(token=token())) == "t"
    index = registry.state.acl.settings.bootstrap_index
    assert index == registry.state.index
    text = registry.refusal(AclBootstrap(token=token("u", "v")))
    assert text == f"Permission denied: ACL bootstrap no longer allowed (reset index: {index})"
    assert registry.run(AclBootstrap(token=token("u", "v"), reset_index=index)) == "u"
    registry.refusal(AclBootstrap(token=token("w", "w"), reset_index=index))


@pytest.mark.parametrize(
    "command",
    [
        AclTokenDelete(accessors=(ANONYMOUS_ID,)),
        AclPolicyDelete(id=MANAGEMENT_ID),
        AclPolicySet(policy=AclPolicy(id=MANAGEMENT_ID, name="x"), update=True),
        AclPolicySet(policy=AclPolicy(id="p", name="Global-Management")),
        AclTokenSet(token=token("u", "anonymous")),
    ],
)
def test_what_is_fixed_stays(command):
    Registry().refusal(command)


def test_the_number_of_rows_is_limited(monkeypatch):
    """The anonymous token and the fixed policies count, too."""
    for name, most in (("TOKENS_MAX", 2), ("POLICIES_MAX", 3), ("ROLES_MAX", 1)):
        monkeypatch.setattr(writes, name, most)
    registry = Registry()
    for make, _ in KINDS.values():
        assert registry.run(make("a", "x", False)) == "a"
        assert "already" in registry.refusal(make("b", "y", False))
        assert registry.run(make("a", "y", True)) == "a"
    assert registry.run(AclBootstrap(token=token("b"))) == "b"  # to delete others


def test_the_anonymous_token_can_get_rights():
    registry = Registry()
    row = msgspec.structs.replace(registry.state.acl.tokens[ANONYMOUS_ID], roles=("r",))
    assert registry.run(AclTokenSet(token=row, update=True)) == ANONYMOUS_ID
    assert restore(snapshot(registry.state)).acl.tokens[ANONYMOUS_ID].roles == ("r",)


def test_the_mode_changes_only_from_the_expected_one():
    registry = Registry()
    on = AclConfigure(mode=Mode.AUDIT, expected_mode=Mode.OFF, allow_by_default=True)
    assert registry.run(on) is True
    assert registry.run(on) is False
    assert registry.run(AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.AUDIT)) is True
    found = registry.state.acl.settings
    assert (found.mode, found.allow_by_default) == (Mode.ENFORCE, True)


def restored(registry, other, **fields):
    """Restore the state of another registry through the log."""
    data = b"".join(snapshot(other.state))
    digest = sha256(data).hexdigest()
    chunk = RestoreChunk(restore_id="r", sequence=0, data=data, last=True, sha256=digest, **fields)
    assert registry.run(chunk) is True
    return registry.state.acl


def test_a_restore_update_tokens_and_never_relaxes_the_mode():
    here, there = Registry(), Registry()
    here.run(AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.OFF))
    here.run(AclBootstrap(token=token("here", "h")))
    there.run(AclBootstrap(token=token("there", "t")))

    older, unmanaged = Registry(), Registry()
    unmanaged.run(AclConfigure(mode=Mode.AUDIT, expected_mode=Mode.OFF))
    for other in (older, unmanaged):  # otherwise everybody could bootstrap this cluster
        found = restored(here, other)
        assert set(found.tokens) == {ANONYMOUS_ID, "here"}
        assert found.settings.bootstrap_index
    kept = restored(here, there, keep_acl=True)
    assert set(kept.tokens) == {ANONYMOUS_ID, "here"}
    replaced = restored(here, there)
    assert set(replaced.tokens) == {ANONYMOUS_ID, "there"}
    assert replaced.settings.mode is Mode.ENFORCE
    assert restore(snapshot(here.state)).acl.settings == replaced.settings


def test_a_restore_does_not_turn_access_control_on():
    """Agents and programs of this cluster have no tokens, so they would all be refused."""
    here, there = Registry(), Registry()
    there.run(AclConfigure(mode=Mode.ENFORCE, expected_mode=Mode.OFF))
    there.run(AclBootstrap(token=token("there", "t")))
    found = restored(here, there)
    assert found.settings.mode is Mode.OFF
    assert "there" in found.tokens


def test_two_rows_with_one_name_or_secret_are_no_snapshot():
    for tables in (
        {"tokens": [token("a"), token("b")]},
        {"policies": [AclPolicy(id="p", name="x"), AclPolicy(id="q", name="X")]},
        {"policies": [AclPolicy(id=MANAGEMENT_ID, name="x")]},
        {"roles": [AclRole(id="p", name="x"), AclRole(id="p", name="y")]},
    ):
        rows = {"tokens": [], "policies": [], "roles": []} | tables
        state = State()
        with pytest.raises(ValueError, match=r"two|twice"):
            state.acl.load(state.acl.settings, **rows)
