"""Rules for changes of access control: names are unique, and fixed rows stay.

Rules of policies are checked before they are proposed, since servers of two versions may know
different resources.
"""

from collections.abc import Iterable
from typing import Final

import msgspec

from raftreg.core.access.builtin import FIXED_POLICIES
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
    AclPolicy,
    AclRole,
    AclSettings,
    AclToken,
    row_topic,
)
from raftreg.core.changes import ACL, Cause, Changes, Note, action_of
from raftreg.core.login.records import AuthMethod, BindingRule
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State

TOKENS_MAX: Final = 50_000
POLICIES_MAX: Final = 5_000
ROLES_MAX: Final = 5_000
DELETED_TOGETHER_MAX: Final = 1_000


def configure(state: State, command: AclConfigure, changes: Changes) -> bool:
    """Change the mode, and the default policy if the command has one."""
    old = state.acl.settings
    if old.mode is not command.expected_mode:
        return False
    default = command.allow_by_default
    new = msgspec.structs.replace(
        old,
        mode=command.mode,
        allow_by_default=old.allow_by_default if default is None else default,
        create_index=old.create_index or state.index,
        modify_index=state.index,
    )
    state.acl.put_settings(new)
    _publish(Note("acl", "changed", detail=new.mode.name.lower(), rows=(old, new)), changes)
    return True


def bootstrap(state: State, command: AclBootstrap, changes: Changes) -> str | Refused:
    """Create the first management token, or one more after a reset. Return its accessor."""
    settings = state.acl.settings
    refused = bootstrap_refusal(settings, command.reset_index)
    if refused is not None:
        return refused
    result = write_token(state, AclTokenSet(token=command.token), changes, is_limited=False)
    if not isinstance(result, Refused):
        index = state.index
        new = msgspec.structs.replace(
            settings,
            bootstrap_index=index,
            initial_token=command.initial_token or settings.initial_token,
            create_index=settings.create_index or index,
            modify_index=index,
        )
        state.acl.put_settings(new)
        _publish(Note("acl", "changed", detail="bootstrapped"), changes)
    return result


def bootstrap_refusal(settings: AclSettings, reset_index: int) -> Refused | None:
    """Return the refusal of a bootstrap if there has been one that `reset_index` does not name."""
    if settings.bootstrap_index in (0, reset_index):
        return None
    text = (
        "Permission denied: ACL bootstrap no longer allowed "
        f"(reset index: {settings.bootstrap_index})"
    )
    return Refused("acl_bootstrapped", text, 403)


def write_token(
    state: State, command: AclTokenSet, changes: Changes, *, is_limited: bool = True
) -> str | Refused:
    """Create or replace a token, and return its accessor.

    A bootstrap is not limited by `TOKENS_MAX`: without it nobody could delete tokens.
    """
    table, token = state.acl, command.token
    old = table.tokens.get(token.accessor)
    if command.update:
        if old is None:
            return missing("token", token.accessor)
        token = msgspec.structs.replace(
            token,
            secret_hash=old.secret_hash,
            local=old.local,
            created_ms=old.created_ms,
            expires_ms=old.expires_ms,
            origin=old.origin,
            dormant=old.dormant,
            former=old.former,
        )
    elif old is not None:
        return invalid("Invalid Token: AccessorID is already in use")
    elif table.token_with(token.secret_hash) is not None:
        return invalid("Invalid Token: SecretID is already in use")
    elif is_limited and token_room(state) < 1:
        return too_many(TOKENS_MAX, "tokens")
    put_token(state, token, changes)
    return token.accessor


def token_room(state: State) -> int:
    """Return the number of tokens that may be added. Tokens of logins have their own limit."""
    return TOKENS_MAX - len(state.acl.tokens) + len(state.logins.used_ms)


def put_token(state: State, token: AclToken, changes: Changes) -> None:
    """Create or replace a token without any check."""
    old = state.acl.tokens.get(token.accessor)
    state.acl.put_token(indexed(token, old, state.index))
    _publish(_note(state, "token", old, token), changes)


def delete_tokens(state: State, command: AclTokenDelete, changes: Changes) -> bool | Refused:
    """Delete tokens, with the tokens whose parents they are. Missing ones are ignored."""
    if ANONYMOUS_ID in command.accessors:
        return invalid("Delete operation not permitted on the anonymous token")
    found = [accessor for accessor in command.accessors if accessor in state.acl.tokens]
    children = [child.accessor for accessor in found for child in state.acl.children(accessor)]
    _remove_tokens(state, found, changes)
    with changes.because(Cause("the token of its host was deleted")):
        _remove_tokens(state, children, changes)
    return bool(found)


def _remove_tokens(state: State, accessors: Iterable[str], changes: Changes) -> None:
    for accessor in accessors:
        if (token := state.acl.tokens.get(accessor)) is not None:
            state.logins.remove_token(token)
            state.acl.remove_token(accessor)
            state.absent_since.pop(accessor, None)
            _publish(_note(state, "token", token, None), changes)


def write_policy(state: State, command: AclPolicySet, changes: Changes) -> str | Refused:
    """Create or replace a policy, and return its id."""
    table, policy = state.acl, command.policy
    old = table.policies.get(policy.id)
    if policy.id in FIXED_POLICIES:
        name = FIXED_POLICIES[policy.id].name
        return invalid(f"Changing the builtin {name} policy is not permitted")
    if command.update is not (old is not None):
        return wrong_id("policy", policy.id, exists=old is not None)
    if refused := policies_refusal(state, (policy,)):
        return refused
    table.put_policy(indexed(policy, old, state.index))
    _publish(_note(state, "policy", old, policy), changes)
    return policy.id


def policies_refusal(state: State, policies: Iterable[AclPolicy]) -> Refused | None:
    """Refuse policies that are written together if a name is taken, or the table is full."""
    table, count = state.acl, len(state.acl.policies)
    ids: dict[str, str] = {}
    for policy in policies:
        name = policy.name
        if ids.setdefault(name.lower(), (table.policy_named(name) or policy).id) != policy.id:
            return invalid(f"Invalid Policy: A Policy with Name {quoted(name)} already exists")
        if policy.id not in table.policies and (count := count + 1) > POLICIES_MAX:
            return too_many(POLICIES_MAX, "policies")
    return None


def delete_policy(state: State, command: AclPolicyDelete, changes: Changes) -> bool | Refused:
    """Delete a policy. Tokens and roles that link to it lose its rights."""
    if command.id in FIXED_POLICIES:
        name = FIXED_POLICIES[command.id].name
        return invalid(f"Delete operation not permitted on the builtin {name} policy")
    if command.id not in state.acl.policies:
        return False
    _publish(_note(state, "policy", state.acl.policies[command.id], None), changes)
    state.acl.remove_policy(command.id, state.index)
    return True


def write_role(state: State, command: AclRoleSet, changes: Changes) -> str | Refused:
    """Create or replace a role, and return its id."""
    table, role = state.acl, command.role
    old = table.roles.get(role.id)
    if command.update is not (old is not None):
        return wrong_id("role", role.id, exists=old is not None)
    if table.role_named(role.name) not in (None, old):
        return invalid(f"Invalid Role: A Role with Name {quoted(role.name)} already exists")
    if old is None and len(table.roles) >= ROLES_MAX:
        return too_many(ROLES_MAX, "roles")
    table.put_role(indexed(role, old, state.index))
    _publish(_note(state, "role", old, role), changes)
    return role.id


def delete_role(state: State, command: AclRoleDelete, changes: Changes) -> bool:
    """Delete a role. Tokens that link to it lose its rights."""
    if command.id not in state.acl.roles:
        return False
    _publish(_note(state, "role", state.acl.roles[command.id], None), changes)
    state.acl.remove_role(command.id, state.index)
    return True


def _note[Row: AclToken | AclPolicy | AclRole](
    state: State, kind: str, old: Row | None, new: Row | None
) -> Note:
    """Return the note of a changed row for the history."""
    row: AclToken | AclPolicy | AclRole | None = new or old
    assert row is not None
    key, name = (row.accessor, row.label) if isinstance(row, AclToken) else (row.id, row.name)
    names = state.acl.linked_names(old, new)
    return Note(kind, action_of(old, new), key, name, rows=(old, new), names=names)


def _publish(note: Note, changes: Changes) -> None:
    changes.replaced.append(note)
    changes.topics[ACL] = None
    changes.topics[row_topic("settings" if note.kind == "acl" else note.kind, note.name)] = None


def indexed[Row: (AclToken, AclPolicy, AclRole, AuthMethod, BindingRule)](
    row: Row, old: Row | None, index: int
) -> Row:
    """Return a row with the indexes of its creation and of this change."""
    created = index if old is None else old.create_index
    return msgspec.structs.replace(row, create_index=created, modify_index=index)


def wrong_id(kind: str, row_id: str, *, exists: bool) -> Refused:
    """Return the refusal to create a row that exists, or to update one that does not."""
    if exists:
        return invalid(f"{kind} {quoted(row_id)} already exists")
    return missing(kind, row_id)


def missing(kind: str, id_or_name: str) -> Refused:
    """Return the refusal for a row that does not exist.

    Programs written for Consul look for its last three words, to tell this from other errors.
    """
    return Refused("not_found", f"{kind} {quoted(id_or_name)} not found: ACL not found", 404)


def invalid(text: str) -> Refused:
    """Return the refusal of an invalid write."""
    return Refused("invalid_request", text, 400)


def too_many(most: int, kind: str) -> Refused:
    """Return the refusal of a row in a full table."""
    return Refused("too_many", f"there are {most} {kind} already", 400)
