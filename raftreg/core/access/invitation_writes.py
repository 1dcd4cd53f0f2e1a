"""Rules for invitations: which host or person is admitted, and under which name."""

from typing import Final

from msgspec.structs import replace

from raftreg.core import levels
from raftreg.core.access import host_writes, writes
from raftreg.core.access.commands import AclPolicyDelete, AclPolicySet, AclTokenDelete, AclTokenSet
from raftreg.core.access.host_tokens import (
    is_of_narrow_hosts,
    is_of_person,
    person_accessor,
    policy_ids,
)
from raftreg.core.access.invitations import (
    HostAdmit,
    HostPoliciesTrim,
    Invitation,
    InvitationCreate,
    InvitationRevoke,
    PersonAdmit,
    Standing,
    invitation_id,
)
from raftreg.core.changes import Cause, Changes, Note
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Status

#: Invitations that have ended stay until there are this many, so that a refusal names its cause.
INVITATIONS_MAX: Final = 1_000
#: Time for which a host that was admitted counts as alive before it has registered.
ARRIVAL_MS: Final = 30_000
NEW_INVITATION: Final = "get a new one with `sudo raftreg invite` on a server"
ENDED: Final = {
    Standing.REVOKED: "was revoked",
    Standing.USED: "is used up",
    Standing.EXPIRED: "has expired",
}


def create(state: State, command: InvitationCreate, changes: Changes) -> str | Refused:
    """Add an invitation, in a full table in place of the oldest one that has ended."""
    rows, new = state.invitations, command.invitation
    if new.id in rows:
        return Refused("conflict", f"invitation {new.id} exists already", 409)
    if len(rows) >= INVITATIONS_MAX:
        unused = (row.id for row in rows.values() if is_replaceable(state, row, new.created_ms))
        if (oldest := next(unused, None)) is None:
            text = f"there are {INVITATIONS_MAX} valid invitations: see `raftreg invite list`"
            return Refused("too_many", f"{text}, and revoke some", 400)
        del rows[oldest]
    rows[new.id] = new
    names = state.acl.linked_names(new)
    changes.replaced.append(Note("invitation", "created", new.id, rows=(None, new), names=names))
    return new.id


def is_replaceable(state: State, row: Invitation, now_ms: int) -> bool:
    """Return whether a full table may drop an invitation.

    The invitation of a person stays, since its revocation ends that person's token.
    """
    return row.standing(now_ms) in ENDED and person_accessor(row.id) not in state.acl.tokens


def revoke(state: State, command: InvitationRevoke, changes: Changes) -> bool:
    """End an invitation, and the token of its person; return False if it is unknown."""
    row = state.invitations.get(command.id)
    if row is not None:
        state.invitations[row.id] = new = replace(row, revoked=True)
        changes.replaced.append(Note("invitation", "deleted", row.id, "revoked", rows=(row, new)))
        if row.user:
            with changes.because(Cause("its invitation was revoked")):
                writes.delete_tokens(
                    state, AclTokenDelete(accessors=(person_accessor(row.id),)), changes
                )
    return row is not None


def unneeded_policies(state: State, now_ms: int) -> list[str]:
    """Return the policies of invited hosts that nothing links to, and no valid invitation needs.

    An edited policy also outlasts the expiry of an invitation: the clock may be wrong, and the next
    host would get the policy without the edit.
    """
    table = state.acl
    found = {row.id: row for row in table.policies.values() if is_of_narrow_hosts(row)}
    if not found:  # most clusters need no scan of their tokens
        return []
    needed = {each for token in table.tokens.values() for each in token.grants.policies}
    needed.update(each for role in table.roles.values() for each in role.grants.policies)
    others = [row.terms for row in state.datacenters.values()]
    others += (row.datacenter for row in state.invitations.values() if row.datacenter)
    needed.update(each for terms in others for each in terms.policies)
    bound = {rule.bind_name.lower() for rule in state.logins.rules.values()}
    for row in state.invitations.values():
        for policy in filter(None, map(found.get, policy_ids(row.services))):
            is_edited = policy.modify_index != policy.create_index
            if row.standing(0 if is_edited else now_ms) is Standing.VALID:
                needed.add(policy.id)
    return sorted(row.id for row in found.values() if not (row.id in needed or row.name in bound))


def trim_policies(state: State, command: HostPoliciesTrim, changes: Changes) -> bool:
    """Delete a batch of the `unneeded_policies`."""
    with changes.because(Cause("no host or invitation needs it")):
        for each in unneeded_policies(state, command.now_ms)[: writes.DELETED_TOGETHER_MAX]:
            writes.delete_policy(state, AclPolicyDelete(id=each), changes)
    return True


def tracked_invitation(state: State, accessor: str) -> Invitation | None:
    """Return the invitation that records the uses of a token; None unless it is a person's."""
    token = state.acl.tokens.get(accessor)
    if state.level < levels.PEOPLE or token is None or not is_of_person(token):
        return None
    return state.invitations.get(token.origin.invitation)


def invitation_with(state: State, secret_hash: bytes) -> Invitation | None:
    """Return the invitation whose secret has this hash, whether or not it has ended."""
    row = state.invitations.get(invitation_id(secret_hash))
    return row if row is not None and row.secret_hash == secret_hash else None


def admit(state: State, command: HostAdmit, changes: Changes) -> bool | Refused:
    """Count a use of an invitation, and give the host its tokens in place of a former host's."""
    own = state.acl.tokens.get(command.token.accessor)
    if own is not None and own.secret_hash == command.token.secret_hash:
        return True
    if refused := admit_refusal(state, command):
        return refused
    policies = [each for each in (command.policy, command.keys_policy) if each is not None]
    new = (each for each in policies if each.id not in state.acl.policies)
    refused = writes.policies_refusal(state, new)
    if refused and not state.former.refused_host_leaves_policy:
        return refused
    for policy in policies:
        if policy.id not in state.acl.policies:
            written = writes.write_policy(state, AclPolicySet(policy=policy), changes)
            if isinstance(written, Refused):
                return written
    tokens = (command.token, command.lookup_token)
    former = AclTokenDelete(accessors=tuple(token.accessor for token in tokens))
    with changes.because(Cause("a host with the same name joined")):
        writes.delete_tokens(state, former, changes)
    for token in tokens:
        writes.write_token(state, AclTokenSet(token=token), changes, is_limited=False)
    host_writes.follow_presence(state, command.node, changes)
    count_use(state, command.secret_hash, changes)
    return True


def admit_person(state: State, command: PersonAdmit, changes: Changes) -> bool | Refused:
    """Count a use of an invitation, and give the person a token."""
    own = state.acl.tokens.get(command.token.accessor)
    if own is not None and own.secret_hash == command.token.secret_hash:
        return True
    is_limited = state.former.full_table_refuses_people
    written = admit_refusal(state, command) or writes.write_token(
        state, AclTokenSet(token=command.token), changes, is_limited=is_limited
    )
    if isinstance(written, Refused):
        return written
    count_use(state, command.secret_hash, changes)
    return True


def count_use(state: State, secret_hash: bytes, changes: Changes) -> None:
    """Count a use of an existing invitation."""
    row = state.invitations[invitation_id(secret_hash)]
    state.invitations[row.id] = replace(row, uses=row.uses + 1)
    changes.replaced.append(Note("invitation", "changed", row.id, "used"))


def admit_refusal(state: State, command: HostAdmit | PersonAdmit) -> Refused | None:
    """Return why a new host or person is not admitted; None if it is."""
    row = invitation_with(state, command.secret_hash)
    if row is None:
        return unknown_invitation()
    if ended := ENDED.get(row.standing(command.token.created_ms)):
        return Refused("forbidden", f"invitation {row.id} {ended}: {NEW_INVITATION}", 403)
    if row.datacenter is not None:
        return Refused("forbidden", f"invitation {row.id} is for `raftreg datacenter join`", 403)
    if bool(row.user) != isinstance(command, PersonAdmit):
        kind = "a person" if row.user else "hosts"
        return Refused("forbidden", f"invitation {row.id} is for {kind}", 403)
    return _host_refusal(state, command, row) if isinstance(command, HostAdmit) else None


def _host_refusal(state: State, command: HostAdmit, invitation: Invitation) -> Refused | None:
    if why := _why_name_is_taken(state, command, invitation):
        return Refused("conflict", f"the name {quoted(command.node)} {why}", 409)
    table = state.acl
    for token in (command.token, command.lookup_token):
        if table.token_with(token.secret_hash) not in (None, table.tokens.get(token.accessor)):
            text = "this host has joined under another name: use that one, or `sudo raftreg leave`"
            return Refused("conflict", text, 409)
    if invitation.server and not state.former.full_table_refuses_servers:
        return None
    if command.token.accessor not in table.tokens and writes.token_room(state) < 2:
        text = f"there are {writes.TOKENS_MAX} tokens: `raftreg forget` hosts that are gone"
        return Refused("too_many", text, 400)
    return None


def unknown_invitation() -> Refused:
    """Return the refusal of a secret that no invitation has."""
    return Refused("forbidden", f"the cluster does not know this invitation: {NEW_INVITATION}", 403)


def _why_name_is_taken(state: State, command: HostAdmit, invitation: Invitation) -> str:
    """Return the end of a sentence about the name of a host; "" if it may have the name."""
    former = state.acl.tokens.get(command.token.accessor)
    node = state.catalog.node_named(command.node)
    if node is None and former is None:
        return ""
    lease = None if node is None else state.catalog.check(node.name, SERF_HEALTH)
    if node is not None and lease is None:
        return "is that of a host without an agent: choose another with --node, or deregister it"
    is_new = former is not None and abs(command.token.created_ms - former.created_ms) < ARRIVAL_MS
    is_arriving = is_new and former and (lease is None or lease.modify_index < former.create_index)
    if is_arriving:
        return (
            "is taken by a host that has just joined: choose another with --node, or if that host "
            f"is gone, try again in {ARRIVAL_MS // 1000} s"
        )
    if lease is not None and lease.status is not Status.CRITICAL:
        return "is taken by a host that is alive: choose another with --node"
    if not invitation.may_replace:
        return (
            "is taken by a host that is down: choose another with --node, remove that host with "
            f"`sudo raftreg forget {command.node}` on a server, or use an invitation with "
            "--may-replace"
        )
    return ""
