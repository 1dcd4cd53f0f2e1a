"""Restore of a snapshot through the log: collect its parts, then replace all tables.

Decoding a large snapshot takes longer than an election timeout. So empty parts follow those with
data, and each of them does a small share of that work. The last part does whatever is left.
"""

import sys
from typing import Final

import msgspec

from raftreg.core.access import writes as access
from raftreg.core.access.commands import AclTokenDelete
from raftreg.core.access.records import (
    ANONYMOUS_ID,
    MANAGEMENT_ID,
    NO_ORIGIN,
    AclSettings,
    AclToken,
    Grants,
    Mode,
)
from raftreg.core.catalog.registration import end_leases
from raftreg.core.changes import ALL, Changes, Note
from raftreg.core.commands import RestoreChunk
from raftreg.core.config.entries import KINDS
from raftreg.core.config.entries.chaos import EXPERIMENT
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.config.entry_history import History
from raftreg.core.datacenters.directory import directory_of
from raftreg.core.datacenters.writes import publish
from raftreg.core.expiry import absences
from raftreg.core.identity import IDENTITY, identity_entry
from raftreg.core.levels import LASTING_REVOCATIONS
from raftreg.core.migration.owners import shared_keys
from raftreg.core.migration.shared_keys import ENTRY, entry_of, owners_after_restore
from raftreg.core.results import Refused
from raftreg.core.sessions import permits
from raftreg.core.sessions.writes import lock_delay_ms
from raftreg.core.snapshots.decoding import SnapshotError, restoring
from raftreg.core.snapshots.lineage import LINEAGE, lineage_of, put_lineage
from raftreg.core.snapshots.staging import Decoding, Staging
from raftreg.core.state import State

#: Steps of `restoring` that an empty part does.
STEPS_OF_PART: Final = 16
#: Kinds that `keep_entries` keeps. Rollouts and experiments depend on the entries of users.
_KEPT_KINDS: Final = frozenset((*KINDS, ROLLOUT, EXPERIMENT))


def stage(state: State, chunk: RestoreChunk, changes: Changes) -> bool | Refused:
    """Add a part to the restore. Any error drops the whole restore.

    Part 0 starts a restore and replaces an unfinished one.
    """
    if chunk.sequence == 0:
        state.staging = Staging(chunk.restore_id, state.time_ms)
    staging = state.staging
    if staging is None:
        return _refused(f"restore: part {chunk.sequence} came first: start again with part 0")
    refusal = staging.refusal(chunk)
    if refusal is not None:
        state.staging = None
        return _refused(refusal)
    staging.add(chunk, state.time_ms)
    if not chunk.last:
        if not chunk.data:
            _decode(staging, state.level, STEPS_OF_PART)
        return True
    state.staging = None
    return _finish(state, chunk, staging, changes)


def wants_empty_part(state: State, restore_id: str) -> bool:
    """Return whether a restore that has all its data is still being decoded."""
    staging = state.staging
    if staging is None or staging.restore_id != restore_id:
        return False
    return staging.decoding is None or staging.decoding.result is None


def _decode(staging: Staging, level: int, steps_max: int) -> Decoding:
    """Go on decoding the parts, for at most some steps."""
    if staging.decoding is None or staging.decoding.level != level:
        staging.decoding = Decoding(level, restoring(list(staging.parts), level))
    decoding = staging.decoding
    try:
        for _ in range(steps_max if decoding.result is None else 0):
            next(decoding.steps)
    except StopIteration as end:
        decoding.result = end.value
    except SnapshotError as error:
        decoding.result = error
    return decoding


def _finish(state: State, last: RestoreChunk, staging: Staging, changes: Changes) -> bool | Refused:
    """Verify the snapshot, replace the tables and give the registry a new identity."""
    if staging.sha256() != last.sha256.lower():
        return _refused("restore: the SHA-256 of the parts differs from the one given")
    restored = _decode(staging, state.level, sys.maxsize).result
    if isinstance(restored, SnapshotError):
        return _refused(f"restore: {restored}")
    owners = owners_after_restore(shared_keys(state), shared_keys(restored))
    former = state.former
    if not former.restore_takes_lineage:
        _keep_lineage(state, restored)
    delays = {} if former.restore_frees_locks else _delays_of_holders(state, restored)
    lost_permits = {} if former.restore_frees_locks else _delays_of_permits(state, restored)
    public_name = directory_of(state.config).name
    caller = state.acl.tokens.get(last.caller)
    _keep_denials(state, restored, last)
    takes_ca = last.take_mesh_ca or former.restore_takes_mesh_ca
    state.replace_content(restored, keep_acl=last.keep_acl, take_mesh_ca=takes_ca)
    if caller is not None:
        _keep_caller(state, caller, last.caller_until_ms)
    if last.is_copy:
        end_leases(state)
    absences.restart(state)
    publish(state, public_name, changes)
    _delay_locks(state, delays)
    for key, delay_ms in sorted(lost_permits.items()):
        permits.start_delay(state, key, delay_ms, changes)
    if owners is not None:
        state.config[ENTRY] = entry_of(owners, state.index)
    # The id of the restore is unique, and all servers have it.
    state.config[IDENTITY] = identity_entry(last.restore_id, index=state.index)
    changes.replaced.append(Note("restore", "changed"))
    changes.topics[ALL] = None
    return True


def _keep_lineage(state: State, restored: State) -> None:
    """Give the restored tables the lineage of this cluster: it describes servers, not content."""
    is_implied = LINEAGE not in state.config and lineage_of(state).id
    if is_implied and not state.former.restore_changes_cluster_id:
        put_lineage(state, lineage_of(state))
    if LINEAGE in state.config:
        restored.config[LINEAGE] = state.config[LINEAGE]
    elif LINEAGE in restored.config:
        del restored.config[LINEAGE]


def _keep_denials(state: State, restored: State, last: RestoreChunk) -> None:
    """Give the restored tables the default policy `deny`, and the entries if they must stay."""
    saved = restored.acl.settings
    if state.level >= LASTING_REVOCATIONS and ends_default_deny(state.acl.settings, saved):
        restored.acl.put_settings(msgspec.structs.replace(saved, allow_by_default=False))
    if last.keep_entries:
        _keep_entries(state, restored)


def _keep_entries(state: State, restored: State) -> None:
    """Give the restored tables the present entries of `_KEPT_KINDS`, and their versions."""
    table = state.config.fork()
    for key in [key for key in table if key[0] not in _KEPT_KINDS]:
        del table[key]
    for key, entry in restored.config.items():
        if entry.kind not in _KEPT_KINDS:
            table[key] = entry
    restored.config = table
    versions = [row for row in restored.config_history.rows() if row.kind not in _KEPT_KINDS]
    versions += (row for row in state.config_history.rows() if row.kind in _KEPT_KINDS)
    restored.config_history = History(versions)


def ends_default_deny(present: AclSettings, saved: AclSettings) -> bool:
    """Return whether saved settings allow what no rule mentions, and the present ones deny it."""
    return present.mode is not Mode.OFF and saved.allow_by_default and not present.allow_by_default


def _keep_caller(state: State, token: AclToken, until_ms: int) -> None:
    """Add the token of the caller again if the snapshot lacks it.

    The token's policies, roles and origin may be gone. So the token gets management rights, which
    `acl = "write"` implies. A token that gains rights in this way expires at `until_ms`.
    """
    if token.accessor == ANONYMOUS_ID or state.acl.token_with(token.secret_hash) is not None:
        return
    if MANAGEMENT_ID not in token.grants.policies or token.origin.method or token.origin.parent:
        token = msgspec.structs.replace(
            token,
            grants=Grants(policies=(MANAGEMENT_ID,)),
            origin=NO_ORIGIN,
            expires_ms=min(token.expires_ms or until_ms, until_ms),
        )
    # A host of the same name has the same accessor.
    access.delete_tokens(state, AclTokenDelete(accessors=(token.accessor,)), Changes())
    access.put_token(state, token, Changes())


def _delays_of_holders(state: State, restored: State) -> dict[str, int]:
    """Return until which cluster time a holder that a restore forgets may still use each key."""
    delays = dict(state.lock_delays)
    for session_id, keys in state.kv.held.items():
        delay_ms = lock_delay_ms(state.sessions[session_id])
        lost = set(keys).difference(restored.kv.held.get(session_id, ()))
        delays.update(dict.fromkeys(lost, state.time_ms + delay_ms))
    return {key: until_ms for key, until_ms in delays.items() if until_ms > state.time_ms}


def _delays_of_permits(state: State, restored: State) -> dict[str, int]:
    """Return the delay key and its milliseconds for each permit that a restore forgets."""
    delays = dict(permits.running_delays(state))
    for session_id, keys in state.kv.held.items():
        for key in keys:
            if (lost := permits.delay_key(state, key)) and not permits.delay_key(restored, key):
                delays[lost] = lock_delay_ms(state.sessions[session_id])
    return delays


def _delay_locks(state: State, delays: dict[str, int]) -> None:
    """Start lock delays. A restored holder loses the key, or it would get it without a delay."""
    for key, until_ms in sorted(delays.items()):
        state.lock_delays[key] = max(until_ms, state.lock_delays.get(key, 0))
        entry = state.kv.rows.get(key)
        if entry is not None and entry.session is not None:
            freed = msgspec.structs.replace(entry, session=None, modify_index=state.index)
            state.kv.put(freed, Changes())


def _refused(message: str) -> Refused:
    return Refused("restore_refused", message, 400)
