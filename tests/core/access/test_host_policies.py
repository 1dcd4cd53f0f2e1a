"""The policies that an invitation has made end when nothing needs them."""

import pytest
from msgspec.structs import replace

from raftreg.core.access.commands import AclPolicySet, AclRoleSet, AclTokenDelete
from raftreg.core.access.host_tokens import accessors_of, host_admit
from raftreg.core.access.invitations import HostPoliciesTrim, InvitationRevoke
from raftreg.core.access.records import AclPolicy, AclRole, Grants
from tests.core.access.test_invitations import invited
from tests.core.registry_rig import Registry

END_MS = 1000


@pytest.fixture
def registry():
    return Registry()


def joined(registry, *services):
    row = invited(registry, services=services, keys=True, expires_ms=END_MS)
    assert registry.run(host_admit(row, "n1", "s1", 0)) is True
    return row


def forget(registry):
    assert registry.run(AclTokenDelete(accessors=accessors_of("n1"))) is True


def left(registry, now_ms):
    assert registry.run(HostPoliciesTrim(now_ms=now_ms)) is True
    return registry.state.acl.written_policies()


def test_they_stay_for_a_host_and_for_a_valid_invitation(registry):
    joined(registry, "web", "api", "web")
    assert len(left(registry, END_MS)) == 2
    forget(registry)
    assert len(left(registry, END_MS - 1)) == 2
    assert left(registry, END_MS) == []


def test_an_edit_stays_until_the_invitation_is_revoked_whatever_the_clock_says(registry):
    row = joined(registry, "web")
    narrowed = replace(left(registry, 0)[1], rules="")
    registry.run(AclPolicySet(policy=narrowed, update=True))
    forget(registry)
    assert [each.id for each in left(registry, END_MS)] == [narrowed.id]
    assert registry.run(host_admit(row, "n1", "s1", 0)) is True
    assert registry.state.acl.policies[narrowed.id].rules == ""
    forget(registry)
    registry.run(InvitationRevoke(id=row.id))
    assert left(registry, 0) == []


def test_the_default_policies_and_those_of_operators_stay(registry):
    row = joined(registry)
    registry.run(AclPolicySet(policy=AclPolicy(id="own", name="joined-hosts-0123abcd")))
    forget(registry)
    registry.run(InvitationRevoke(id=row.id))
    assert len(left(registry, END_MS)) == 3


def test_a_role_keeps_a_policy(registry):
    joined(registry, "web")
    linked = left(registry, 0)[0]
    registry.run(AclRoleSet(role=AclRole(id="r", name="r", grants=Grants(policies=(linked.id,)))))
    forget(registry)
    assert left(registry, END_MS) == [linked]
