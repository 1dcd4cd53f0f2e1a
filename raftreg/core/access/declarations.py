"""Declarations of the commands for access control, invitations and grants."""

from __future__ import annotations

from typing import Final

from raftreg.core.access import host_writes, invitation_writes, writes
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
from raftreg.core.access.invitations import (
    GrantSet,
    HostAdmit,
    HostForget,
    InvitationCreate,
    InvitationRevoke,
    PersonAdmit,
)
from raftreg.core.access.rule_limits import rules_refusal
from raftreg.core.declaration import Declaration
from raftreg.core.levels import DATACENTERS, GRANTS, INVITATIONS
from raftreg.core.results import Refused
from raftreg.core.state import State


def _refusal(state: State, command: AclTokenSet | AclRoleSet | AclPolicySet) -> Refused | None:
    return rules_refusal(state.acl, command)


def _invitation_level(command: InvitationCreate) -> int:
    """Return the level of the kind of an invitation. Older servers would admit a host by it."""
    if command.invitation.user:
        return GRANTS
    return DATACENTERS if command.invitation.datacenter else INVITATIONS


COMMANDS: Final = (
    Declaration(AclConfigure, writes.configure, level=1),
    Declaration(AclBootstrap, writes.bootstrap, level=1),
    Declaration(AclTokenSet, writes.write_token, level=1, refusal=_refusal),
    Declaration(AclTokenDelete, writes.delete_tokens, level=1),
    Declaration(AclPolicySet, writes.write_policy, level=1, refusal=_refusal),
    Declaration(AclPolicyDelete, writes.delete_policy, level=1),
    Declaration(AclRoleSet, writes.write_role, level=1, refusal=_refusal),
    Declaration(AclRoleDelete, writes.delete_role, level=1),
    Declaration(
        InvitationCreate,
        invitation_writes.create,
        level=INVITATIONS,
        content_level=_invitation_level,
    ),
    Declaration(InvitationRevoke, invitation_writes.revoke, level=INVITATIONS),
    Declaration(HostAdmit, invitation_writes.admit, level=INVITATIONS),
    Declaration(PersonAdmit, invitation_writes.admit_person, level=GRANTS),
    Declaration(GrantSet, host_writes.grant, level=GRANTS),
    Declaration(HostForget, host_writes.forget, level=GRANTS),
)
