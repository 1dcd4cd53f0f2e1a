"""Rules for the tokens of a host after it has joined: its grants, and their end with its node."""

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from raftreg.core.access import writes
from raftreg.core.access.commands import AclTokenDelete, AclTokenSet
from raftreg.core.access.host_tokens import accessors_of, host_of
from raftreg.core.access.invitations import AbsentForget, AbsentSuspend, GrantSet, HostForget
from raftreg.core.access.records import MANAGEMENT_ID
from raftreg.core.changes import Cause, Changes
from raftreg.core.expiry.lease import forget_after_s
from raftreg.core.results import Refused
from raftreg.core.state import State
from raftreg.model import SERF_HEALTH, Status

#: Users with a grant on one host.
GRANTS_MAX: Final = 100


def grant(state: State, command: GrantSet, changes: Changes) -> bool | Refused:
    """Write the token of a local user, unless it or the host's token has changed meanwhile."""
    table, token = state.acl, command.token
    parent, former = table.tokens.get(token.origin.parent), table.tokens.get(token.accessor)
    indexes = tuple(row.modify_index if row else 0 for row in (parent, former))
    if parent is None or indexes != (command.parent_index, command.former_index):
        return Refused("conflict", "the tokens of this host have just changed: try again", 409)
    if former is not None and table.token_with(token.secret_hash) in (None, former):
        writes.put_token(state, token, changes)
        return True
    if len(table.children(parent.accessor)) >= GRANTS_MAX:
        text = f"{GRANTS_MAX} users of this host have a grant: see `sudo raftreg grant list`"
        return Refused("too_many", f"{text}, and revoke some", 400)
    written = writes.write_token(state, AclTokenSet(token=token), changes)
    return written if isinstance(written, Refused) else True


def before_removal(state: State, name: str, changes: Changes) -> None:
    """End the tokens of a host with `forget_after_s`, whose node is about to be deleted.

    A dead host loses them now. A host that stops cleanly may only be restarting, so its token
    records the time, after which the leader proposes `HostForget`.
    """
    token = state.acl.tokens.get(accessors_of(name)[0])
    lease = state.catalog.check(name, SERF_HEALTH)
    if token is None or lease is None or MANAGEMENT_ID in token.grants.policies:
        return
    if lease.modify_index < token.create_index:  # the token of a successor that is arriving
        return
    after_s = forget_after_s(state.catalog.nodes[name], 0.0)
    if after_s and lease.status is Status.CRITICAL:
        with changes.because(Cause("its dead host, which had forget_after_s, was removed")):
            writes.delete_tokens(state, AclTokenDelete(accessors=accessors_of(name)), changes)
    elif after_s != token.origin.forget_after_s:
        origin = replace(token.origin, holder=name, forget_after_s=after_s)
        writes.put_token(state, replace(token, origin=origin), changes)


def absence_s_max(state: State, name: str) -> float:
    """Return the seconds for which a stopped host keeps its tokens; 0 if they don't end."""
    if state.catalog.node_named(name) is not None:
        return 0.0
    token = state.acl.tokens.get(accessors_of(name)[0])
    return 0.0 if token is None else token.origin.forget_after_s


def forget(state: State, command: HostForget, changes: Changes) -> bool | Refused:
    """Delete the tokens of a stopped host, unless it has returned or was replaced."""
    if not absence_s_max(state, command.node):
        return False
    with changes.because(Cause("its host was stopped for longer than forget_after_s")):
        return writes.delete_tokens(
            state, AclTokenDelete(accessors=accessors_of(command.node)), changes
        )


def follow_presence(state: State, name: str, changes: Changes) -> None:
    """Note when the absence of a joined host begins. At its end, wake the host's tokens."""
    token, catalog = state.acl.tokens.get(accessors_of(name)[0]), state.catalog
    if token is None or state.former.no_absences:
        return
    leases = (catalog.check(each, SERF_HEALTH) for each in catalog.spellings(name))
    if any(lease and lease.status is not Status.CRITICAL for lease in leases):
        state.absent_since.pop(token.accessor, None)
        with changes.because(Cause("its host has returned")):
            _set_dormant(state, name, changes, dormant=False)
    elif host_of(token):
        state.absent_since.setdefault(token.accessor, state.time_ms)


def absent_s(state: State, name: str, now_ms: int) -> float:
    """Return the seconds for which a joined host has been absent; 0 if that is not stored."""
    return (now_ms - state.absent_since.get(accessors_of(name)[0], now_ms)) / 1000


def absent(state: State, command: AbsentForget | AbsentSuspend) -> Iterator[str]:
    """Yield the hosts of a command that have been absent for its time, up to now."""
    for name in command.nodes:
        since_ms = state.absent_since.get(own := accessors_of(name)[0])
        is_due = since_ms is not None and state.time_ms - since_ms >= command.absent_ms
        if is_due and host_of(state.acl.tokens[own]):
            yield name


def suspend(state: State, command: AbsentSuspend, changes: Changes) -> bool:
    """Make the tokens of absent hosts dormant."""
    with changes.because(Cause("its host has long been absent")):
        for name in absent(state, command):
            _set_dormant(state, name, changes, dormant=True)
    return True


def _set_dormant(state: State, name: str, changes: Changes, *, dormant: bool) -> None:
    table, (own, lookup) = state.acl, accessors_of(name)
    for token in (table.tokens[own], table.tokens.get(lookup), *table.children(own)):
        if token is not None and token.dormant != dormant:
            writes.put_token(state, replace(token, dormant=dormant), changes)
