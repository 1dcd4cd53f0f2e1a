"""The state machine: `apply(state, command, time_ms)` runs one command and returns its changes.

`apply` is deterministic, so the same commands produce the same state on every server. It never
fails: if the rules forbid a command, the result is `Refused` and only the index and time advance.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from raftreg.core import events, levels, txn
from raftreg.core.access import host_writes, invitation_writes
from raftreg.core.access import writes as access_writes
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
from raftreg.core.catalog import registration
from raftreg.core.changes import ALL, Changes, Replaced, Topic
from raftreg.core.commands import (
    Command,
    ConfigBatch,
    ConfigDelete,
    ConfigSet,
    CoordinateUpdate,
    Deregister,
    EventFire,
    IntentionDelete,
    IntentionSet,
    KeysCopy,
    KVExpire,
    KVOp,
    NodeSync,
    QueryDelete,
    QuerySet,
    ReapTombstones,
    Register,
    RequestClaim,
    RestoreChunk,
    SessionCreate,
    SessionDestroy,
    SetLiveness,
    SharedKeysSet,
    Txn,
)
from raftreg.core.config import entry_writes, intention_writes
from raftreg.core.coordinates import operations as coordinates
from raftreg.core.datacenters import writes as datacenters
from raftreg.core.datacenters.records import (
    DatacenterAdd,
    DatacenterGrant,
    DatacenterRefresh,
    DatacenterRemove,
)
from raftreg.core.history import rules as history
from raftreg.core.history.rules import HistoryConfigure, HistoryErase
from raftreg.core.kv import writes as kv
from raftreg.core.limits import rules as limits
from raftreg.core.login import writes as logins
from raftreg.core.login.records import (
    AuthMethodDelete,
    AuthMethodSet,
    BindingRuleDelete,
    BindingRuleSet,
    Login,
    LoginUse,
)
from raftreg.core.mesh import connect_ca
from raftreg.core.mesh.connect_ca import AuthoritySet
from raftreg.core.migration import owners
from raftreg.core.migration import writes as migration_writes
from raftreg.core.prepared_queries import operations as prepared_queries
from raftreg.core.results import Refused, Result
from raftreg.core.sessions import writes as sessions
from raftreg.core.snapshots import restore
from raftreg.core.state import State
from raftreg.core.view.delta import CatalogDelta

__all__ = ["ALL", "Applied", "apply"]


class Applied(msgspec.Struct, frozen=True):
    """Outcome of a command.

    Attributes:
        result: Result for the client that proposed it.
        index: Registry index of the command. For a write that left a key unchanged, the key's
            ModifyIndex.
        topics: Topics to publish to watchers.
        deltas: Changed catalog rows, for the views of agents. Empty after a restore (`topics` holds
            `ALL`): views then load the whole catalog again.
        replaced: Changes for the history.
    """

    result: Result
    index: int
    topics: tuple[Topic, ...] = ()
    deltas: tuple[CatalogDelta, ...] = ()
    replaced: Sequence[Replaced] = ()


def apply(state: State, command: Command, time_ms: int) -> Applied:
    """Run one command.

    Args:
        state: Changed in place.
        command: The command.
        time_ms: Cluster time of the log entry in milliseconds. An earlier time than the state's
            counts as the state's.
    """
    index = state.index = state.index + 1
    state.time_ms = max(state.time_ms, time_ms)
    kind = type(command)
    changes = Changes(reversible=kind is Txn)
    refused = limits.refusal(state, command) if state.level >= levels.LIMITS else None
    result = refused or owners.refusal(state, command) or _HANDLERS[kind](state, command, changes)
    if changes.deltas:
        state.catalog.commit(changes, index)
    elif state.catalog.index < index:
        state.catalog.index = index
    _delete_dependents(state, changes)
    if kind is KVOp and result is True and not changes.topics:
        index = kv.index_of_write(state, command)  # type: ignore[arg-type]
    return Applied(
        result, index, tuple(changes.topics), tuple(changes.deltas), changes.replaced or ()
    )


def _delete_dependents(state: State, changes: Changes) -> None:
    """Delete coordinates of removed nodes and prepared queries of ended sessions.

    It runs last, when a transaction can no longer roll back. The recorded changes name the removed
    rows.
    """
    if state.coordinates.rows:
        for delta in changes.deltas:
            if delta.kind == "node" and delta.node not in state.catalog.nodes:
                coordinates.forget(state, delta.node, changes)
    if state.queries.rows:
        for kind, name in list(changes.topics):
            if kind == "session" and name not in state.sessions:
                prepared_queries.delete_of_session(state, name, changes)


def _reap(state: State, command: ReapTombstones, changes: Changes) -> bool:
    """Drop tombstones and an abandoned restore. Watchers are not notified; the result is True."""
    del changes
    state.kv.forget_tombstones(command.up_to_index, None)
    if state.staging is not None and state.staging.is_abandoned(state.time_ms):
        state.staging = None
    return True


def _event_fire(state: State, command: EventFire, changes: Changes) -> bool | Refused:
    return events.fire(state.events, command.event, changes)


def _authority_set(state: State, command: AuthoritySet, changes: Changes) -> bool | Refused:
    state.connect, result = connect_ca.change(
        state.connect, command, changes, index=state.index, time_ms=state.time_ms
    )
    return result


def _history(state: State, command: HistoryErase | HistoryConfigure, changes: Changes) -> bool:
    state.history = history.change(state.history, command, state.index, changes)
    return True


_HANDLERS: dict[type[Any], Callable[[State, Any, Changes], Result]] = {
    KVOp: kv.write,
    Txn: txn.run,
    Register: registration.register,
    Deregister: registration.deregister,
    NodeSync: registration.node_sync,
    SetLiveness: registration.set_liveness,
    SessionCreate: sessions.create,
    SessionDestroy: sessions.destroy,
    ConfigSet: entry_writes.write,
    ConfigDelete: entry_writes.write,
    ConfigBatch: entry_writes.run_batch,
    IntentionSet: intention_writes.write,
    IntentionDelete: intention_writes.delete,
    AuthoritySet: _authority_set,
    ReapTombstones: _reap,
    RestoreChunk: restore.stage,
    EventFire: _event_fire,
    CoordinateUpdate: coordinates.update,
    QuerySet: prepared_queries.write,
    QueryDelete: prepared_queries.delete,
    KVExpire: kv.expire,
    AclConfigure: access_writes.configure,
    AclBootstrap: access_writes.bootstrap,
    AclTokenSet: access_writes.write_token,
    AclTokenDelete: access_writes.delete_tokens,
    AclPolicySet: access_writes.write_policy,
    AclPolicyDelete: access_writes.delete_policy,
    AclRoleSet: access_writes.write_role,
    AclRoleDelete: access_writes.delete_role,
    SharedKeysSet: migration_writes.change,
    KeysCopy: migration_writes.copy,
    RequestClaim: migration_writes.claim,
    InvitationCreate: invitation_writes.create,
    InvitationRevoke: invitation_writes.revoke,
    HostAdmit: invitation_writes.admit,
    PersonAdmit: invitation_writes.admit_person,
    GrantSet: host_writes.grant,
    HostForget: host_writes.forget,
    HistoryErase: _history,
    HistoryConfigure: _history,
    DatacenterAdd: datacenters.add,
    DatacenterGrant: datacenters.grant,
    DatacenterRefresh: datacenters.refresh,
    DatacenterRemove: datacenters.remove,
    AuthMethodSet: logins.write_method,
    AuthMethodDelete: logins.delete_method,
    BindingRuleSet: logins.write_rule,
    BindingRuleDelete: logins.delete_rule,
    Login: logins.login,
    LoginUse: logins.record_use,
}
