"""Rules for changes of auth methods and binding rules, and for logins."""

from itertools import islice
from typing import Final

from msgspec.structs import replace

from raftreg.core.access import writes
from raftreg.core.access.commands import AclTokenDelete, AclTokenSet
from raftreg.core.access.invitation_writes import tracked_invitation
from raftreg.core.access.rule_limits import rules_refusal
from raftreg.core.changes import Cause, Changes, Note, action_of
from raftreg.core.login.records import (
    ANY_TOKEN,
    AuthMethodDelete,
    AuthMethodSet,
    BindingRule,
    BindingRuleDelete,
    BindingRuleSet,
    Login,
    LoginUse,
)
from raftreg.core.login.table import subject_of
from raftreg.core.results import Refused, quoted
from raftreg.core.state import State

METHODS_MAX: Final = 100
METHOD_RULES_MAX: Final = 256
#: Counted apart from other tokens, so that a leak never keeps a host from joining.
LOGIN_TOKENS_MAX: Final = 50_000
SUBJECT_TOKENS_MAX: Final = 10_000


def write_method(state: State, command: AuthMethodSet, changes: Changes) -> str | Refused:
    """Create or replace an auth method, which keeps its type and the spelling of its name."""
    new, old = command.method, state.logins.method(command.method.name)
    if old is None and len(state.logins.methods) >= METHODS_MAX:
        return writes.too_many(METHODS_MAX, "auth methods")
    if old is not None and old.type != new.type:
        return writes.invalid("the Type field of an Auth Method is immutable")
    new = replace(new, name=(old or new).name, revision=state.index)
    state.logins.put_method(writes.indexed(new, old, state.index))
    changes.replaced.append(Note("auth-method", action_of(old, new), new.name, rows=(old, new)))
    return new.name


def delete_method(state: State, command: AuthMethodDelete, changes: Changes) -> bool:
    """Delete the rules of an auth method and a batch of its tokens; with the last, the method."""
    if (method := state.logins.method(command.name)) is None:
        return True
    own = (row.accessor for row in state.acl.tokens.values() if row.origin.method == method.name)
    batch = tuple(islice(own, writes.DELETED_TOGETHER_MAX))
    with changes.because(Cause("its auth method was deleted")):
        for rule in state.logins.rules_of(method.name):
            delete_rule(state, BindingRuleDelete(id=rule.id), changes)
        writes.delete_tokens(state, AclTokenDelete(accessors=batch), changes)
    if len(batch) == writes.DELETED_TOGETHER_MAX:
        return False
    state.logins.remove_method(method.name)
    changes.replaced.append(Note("auth-method", "deleted", method.name, rows=(method, None)))
    return True


def write_rule(state: State, command: BindingRuleSet, changes: Changes) -> str | Refused:
    """Create or replace a binding rule, which keeps its method."""
    table, new = state.logins, command.rule
    old, method = table.rules.get(new.id), table.method(new.method)
    if command.update is not (old is not None):
        return writes.wrong_id("binding rule", new.id, exists=old is not None)
    if method is None:
        return writes.missing("auth method", new.method)
    if old is not None and old.method != method.name:
        return writes.invalid("the AuthMethod field of a Binding Rule is immutable")
    if old is None and len(table.rules_of(method.name)) >= METHOD_RULES_MAX:
        return writes.too_many(METHOD_RULES_MAX, f"binding rules of {quoted(method.name)}")
    table.put_rule(writes.indexed(replace(new, method=method.name), old, state.index))
    _rule_changed(state, new, old, changes)
    return new.id


def delete_rule(state: State, command: BindingRuleDelete, changes: Changes) -> bool:
    """Delete a binding rule. Existing tokens keep their rights."""
    if (old := state.logins.rules.get(command.id)) is not None:
        state.logins.remove_rule(old)
        _rule_changed(state, old, old, changes)
    return old is not None


def _rule_changed(
    state: State, rule: BindingRule, old: BindingRule | None, changes: Changes
) -> None:
    method = state.logins.method(rule.method)
    assert method is not None
    state.logins.put_method(replace(method, revision=state.index))
    rows = old, state.logins.rules.get(rule.id)
    detail = f"{method.name}: {rule.bind_type} {rule.bind_name}"
    changes.replaced.append(Note("binding-rule", action_of(*rows), rule.id, detail, rows=rows))


def login_refusal(state: State, command: Login) -> Refused | None:
    """Refuse a login above a limit; name the subject that has probably leaked its tokens."""
    subjects, subject = state.logins.subjects, subject_of(command.token)
    if len(state.logins.used_ms) >= LOGIN_TOKENS_MAX:
        subject = max(subjects, key=lambda each: (subjects[each], each))
    elif subjects[subject] < SUBJECT_TOKENS_MAX:
        return rules_refusal(state.acl, AclTokenSet(token=command.token))
    text = (
        f"too many tokens from logins: {quoted(subject[1])} has {subjects[subject]} of "
        f"{len(state.logins.used_ms)}; see `raftreg acl token list --method {subject[0]} "
        "--unused 2d`"
    )
    return Refused("conflict", text, 429)  # with this code, clients don't retry


def login(state: State, command: Login, changes: Changes) -> str | bool | Refused:
    """Create the token of a login."""
    method = state.logins.method(command.token.origin.method)
    if method is None or method.revision != command.revision:
        return False
    result = writes.write_token(state, AclTokenSet(token=command.token), changes, is_limited=False)
    if not isinstance(result, Refused):
        state.logins.add_token(command.token, state.time_ms)
    return result


def record_use(state: State, command: LoginUse, changes: Changes) -> bool:
    """Record uses. No watcher or agent is notified."""
    del changes
    for accessor in command.accessors:
        if accessor in state.logins.used_ms:
            state.logins.used_ms[accessor] = state.time_ms
        elif accessor == ANY_TOKEN:
            state.logins.any_used_ms = state.time_ms
        elif row := tracked_invitation(state, accessor):
            used = replace(row.person, used_ms=state.time_ms)
            state.invitations[row.id] = replace(row, person=used)
    return True
