"""Restore of a snapshot through the log: collect its parts, then replace all tables."""

from __future__ import annotations

import msgspec

from raftreg.core.changes import ALL, Changes
from raftreg.core.commands import RestoreChunk
from raftreg.core.identity import IDENTITY, identity_entry
from raftreg.core.results import Refused
from raftreg.core.shared_keys import ENTRY, entry_of, owners_after_restore, shared_keys
from raftreg.core.snapshot import SnapshotError, restore
from raftreg.core.staging import Staging
from raftreg.core.state import State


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
        return True
    state.staging = None
    return _finish(state, chunk, staging, changes)


def _finish(state: State, last: RestoreChunk, staging: Staging, changes: Changes) -> bool | Refused:
    """Verify the snapshot, replace all tables and give the registry a new identity."""
    if staging.sha256() != last.sha256.lower():
        return _refused("restore: the SHA-256 of the parts differs from the one given")
    try:
        restored = restore(staging.parts, state.level)
    except SnapshotError as error:
        return _refused(f"restore: {error}")
    owners = owners_after_restore(shared_keys(state), shared_keys(restored))
    state.replace_content(restored, keep_acl=last.keep_acl)
    if owners is not None:
        state.config[ENTRY] = entry_of(owners, state.index)
    # The id of the restore is unique, and all servers have it.
    entry = identity_entry(last.restore_id)
    state.config[IDENTITY] = msgspec.structs.replace(
        entry, create_index=state.index, modify_index=state.index
    )
    changes.topics[ALL] = None
    return True


def _refused(message: str) -> Refused:
    return Refused("restore_refused", message, 400)
