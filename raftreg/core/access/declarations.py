"""Declarations of the commands for access control, invitations and grants."""

from typing import Final

from raftreg.core.access import host_writes, invitation_writes, rotation, writes
from raftreg.core.access.commands import (
    AclBootstrap,
    AclConfigure,
    AclPolicyDelete,
    AclPolicySet,
    AclRoleDelete,
    AclRoleSet,
    AclTokenDelete,
    AclTokenRotate,
    AclTokenSet,
)
from raftreg.core.access.invitations import (
    AbsentSuspend,
    GrantSet,
    HostAdmit,
    HostForget,
    HostPoliciesTrim,
    InvitationCreate,
    InvitationRevoke,
    PersonAdmit,
)
from raftreg.core.access.records import AclToken
from raftreg.core.access.rule_limits import rules_refusal
from raftreg.core.declaration import COUNTER_MAX, Declaration
from raftreg.core.levels import PEOPLE, ROTATION
from raftreg.core.limits import effort
from raftreg.core.results import Refused
from raftreg.core.state import State


def _refusal(state: State, command: AclTokenSet | AclRoleSet | AclPolicySet) -> Refused | None:
    return rules_refusal(state.acl, command)


def _method_flaw(*tokens: AclToken) -> str:
    """Find a token of an auth method: only `Login` records the use that each of them needs."""
    has_method = any(token.origin.method for token in tokens)
    return "only a login writes a token of an auth method" if has_method else ""


def _grant_flaw(state: State, command: GrantSet) -> str:
    new = command.token
    return _method_flaw(new, state.acl.tokens.get(new.accessor, new))


def _invitation_flaw(_: State, command: InvitationCreate) -> str:
    return "the invitation has too many uses" if command.invitation.uses > COUNTER_MAX else ""


COMMANDS: Final = (
    Declaration(AclConfigure, writes.configure),
    Declaration(AclBootstrap, writes.bootstrap, flaw=lambda _, c: _method_flaw(c.token)),
    Declaration(
        AclTokenSet,
        writes.write_token,
        flaw=lambda _, c: "" if c.update else _method_flaw(c.token),
        refusal=_refusal,
    ),
    Declaration(AclTokenRotate, rotation.rotate, level=ROTATION, effort=effort.unknown),
    Declaration(AclTokenDelete, writes.delete_tokens),
    Declaration(AclPolicySet, writes.write_policy, refusal=_refusal),
    Declaration(AclPolicyDelete, writes.delete_policy),
    Declaration(AclRoleSet, writes.write_role, refusal=_refusal),
    Declaration(AclRoleDelete, writes.delete_role),
    Declaration(InvitationCreate, invitation_writes.create, flaw=_invitation_flaw),
    Declaration(InvitationRevoke, invitation_writes.revoke),
    Declaration(
        HostPoliciesTrim, invitation_writes.trim_policies, level=PEOPLE, effort=effort.unknown
    ),
    Declaration(
        HostAdmit,
        invitation_writes.admit,
        flaw=lambda _, c: _method_flaw(c.token, c.lookup_token),
    ),
    Declaration(
        PersonAdmit,
        invitation_writes.admit_person,
        flaw=lambda _, c: _method_flaw(c.token),
    ),
    Declaration(GrantSet, host_writes.grant, flaw=_grant_flaw),
    Declaration(HostForget, host_writes.forget),
    Declaration(AbsentSuspend, host_writes.suspend, effort=effort.of_absent),
)
