"""Which host an invitation admits, and what its tokens may do."""

from hashlib import sha256

import pytest

from raftreg.core.access import invitation_writes, writes
from raftreg.core.access.host_tokens import accessors_of, host_admit, lookup_secret
from raftreg.core.access.invitation_writes import ARRIVAL_MS
from raftreg.core.access.invitations import Invitation, InvitationCreate, InvitationRevoke
from raftreg.core.access.principals import Principals
from raftreg.core.access.records import hash_secret
from raftreg.core.access.rights import Level, Resource
from raftreg.core.commands import Deregister, Register, RestoreChunk, SetLiveness
from raftreg.core.snapshots.decoding import restore
from raftreg.core.snapshots.encoding import snapshot
from raftreg.model import Node
from tests.core.registry_rig import Registry

LATER_MS = 10 * ARRIVAL_MS


@pytest.fixture
def registry():
    return Registry()


def invited(registry, secret="i", **terms):
    row = Invitation(secret_hash=hash_secret(secret), **terms)
    assert registry.run(InvitationCreate(invitation=row)) == row.id
    return row


def rights(registry, secret):
    principal = Principals(lambda: registry.state.acl, "dc1").find(secret, 0)
    return principal and principal.rights


def test_each_way_to_end_is_named(registry):
    once = invited(registry, "a", uses_max=1)
    short, revoked = invited(registry, "b", expires_ms=5), invited(registry, "c")
    assert registry.run(host_admit(once, "n1", "s1", 0)) is True
    assert registry.run(host_admit(short, "n2", "s2", 4)) is True
    assert registry.run(InvitationRevoke(id=revoked.id)) is True
    forged = Invitation(secret_hash=once.secret_hash[:8] + bytes(24))
    causes = {once: "is used up", short: "expired", revoked: "revoked", forged: "does not know"}
    for row, cause in causes.items():
        assert cause in registry.refusal(host_admit(row, "n3", "s3", 5))
    assert rights(registry, "s3") is None


def test_a_host_that_repeats_its_request_uses_the_invitation_once(registry):
    row = invited(registry, uses_max=1)
    for now_ms in (0, LATER_MS):
        assert registry.run(host_admit(row, "n1", "s1", now_ms)) is True
    assert registry.state.invitations[row.id].uses == 1


def test_one_secret_is_not_for_two_names(registry):
    row = invited(registry)
    registry.run(host_admit(row, "n1", "s1", 0))
    assert "under another name" in registry.refusal(host_admit(row, "n2", "s1", 0))


@pytest.mark.parametrize("name", ["n1", "N1"])
def test_a_name_is_taken_until_its_lease_ends_and_then_only_free_to_replace(registry, name):
    plain, replacing = invited(registry, "a"), invited(registry, "b", may_replace=True)
    registry.run(host_admit(plain, "n1", "old", 0))
    assert "just joined" in registry.refusal(host_admit(replacing, name, "new", ARRIVAL_MS - 1))
    registry.host("n1")
    assert "is alive" in registry.refusal(host_admit(replacing, name, "new", LATER_MS))
    registry.run(SetLiveness(node="n1", alive=False))
    assert "--may-replace" in registry.refusal(host_admit(plain, name, "new", LATER_MS))
    assert registry.run(host_admit(replacing, name, "new", 1)) is True
    assert rights(registry, "old") is rights(registry, lookup_secret("old")) is None
    assert "just joined" in registry.refusal(host_admit(replacing, name, "third", 2))


def test_the_name_of_a_stopped_host_stays_taken(registry):
    row = invited(registry)
    registry.run(host_admit(row, "n1", "old", 0))
    registry.host("n1")
    registry.run(Deregister(node="n1"))
    assert "is down" in registry.refusal(host_admit(row, "n1", "new", LATER_MS))


def test_hosts_that_never_joined_keep_their_names(registry):
    row = invited(registry, may_replace=True)
    registry.host("by-hand")
    registry.run(Register(node=Node(name="database", address="10.0.0.9")))
    assert "is alive" in registry.refusal(host_admit(row, "By-Hand", "s", 0))
    assert "without an agent" in registry.refusal(host_admit(row, "database", "s", 0))


def test_a_host_changes_only_itself_and_its_programs_change_nothing(registry):
    registry.run(host_admit(invited(registry), "n1", "s", 0))
    asked = [
        (resource, name, level)
        for resource in Resource
        for name in ("n1", "other", "consul")
        for level in (Level.READ, Level.WRITE)
    ]
    own, lookup = (
        {each for each in asked if rights(registry, secret).allows(*each)}
        for secret in ("s", lookup_secret("s"))
    )
    assert {(resource, name) for resource, name, level in own if level is Level.WRITE} == {
        (Resource.NODE, "n1"),
        (Resource.AGENT, "n1"),
        (Resource.SERVICE, "n1"),
        (Resource.SERVICE, "other"),
    }
    assert lookup == {each for each in own if each[2] is Level.READ}
    assert not {resource for resource, _, _ in own} & {Resource.KEY, Resource.SESSION, Resource.ACL}


def test_an_invitation_narrows_the_services_of_its_hosts(registry):
    registry.run(host_admit(invited(registry, services=("web", "shop-*")), "n1", "s", 0))
    names = ("web", "web-sidecar-proxy", "web2", "shop-a", "db")
    allowed = [n for n in names if rights(registry, "s").allows(Resource.SERVICE, n, Level.WRITE)]
    assert allowed == ["web", "web-sidecar-proxy", "shop-a"]


def test_a_server_may_do_everything(registry):
    registry.run(host_admit(invited(registry, server=True), "s2", "s", 0))
    assert rights(registry, "s").allows(Resource.ACL, "", Level.WRITE)


def test_full_tables_refuse_without_a_change(registry, monkeypatch):
    monkeypatch.setattr(invitation_writes, "INVITATIONS_MAX", 2)
    monkeypatch.setattr(writes, "TOKENS_MAX", 2)
    first, second = invited(registry, "a"), invited(registry, "b")
    third = InvitationCreate(invitation=Invitation(secret_hash=hash_secret("c")))
    assert "revoke some" in registry.refusal(third)
    assert "raftreg forget" in registry.refusal(host_admit(first, "n1", "s", 0))
    assert accessors_of("n1")[0] not in registry.state.acl.tokens
    registry.run(InvitationRevoke(id=second.id))
    registry.run(third)
    assert list(registry.state.invitations) == [first.id, third.invitation.id]


def test_snapshots_keep_invitations_and_a_restore_revives_none(registry):
    row = invited(registry, services=("web",), uses_max=3)
    data = b"".join(snapshot(registry.state))
    assert restore([data]).invitations == {row.id: row}
    registry.run(InvitationRevoke(id=row.id))
    digest = sha256(data).hexdigest()
    assert registry.run(
        RestoreChunk(restore_id="r", sequence=0, data=data, last=True, sha256=digest)
    )
    assert "revoked" in registry.refusal(host_admit(row, "n1", "s", 0))
