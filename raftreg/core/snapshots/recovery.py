"""Turns the last known state of a lost cluster into the first state of its successor (ADR 31).

The lost cluster may have gone on after that state. Clients may have seen higher indexes, and may
hold locks that the state does not show.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from raftreg.core.apply import apply
from raftreg.core.catalog.registration import end_leases
from raftreg.core.changes import Changes
from raftreg.core.commands import SessionDestroy
from raftreg.core.datacenters.writes import publish
from raftreg.core.expiry import absences
from raftreg.core.identity import IDENTITY, identity_entry
from raftreg.core.kv.writes import ALL_KEYS
from raftreg.core.mesh.connect_ca import Authority, AuthoritySet, Root, change
from raftreg.core.snapshots.lineage import lineage_of, put_lineage
from raftreg.core.state import State
from raftreg.model import LOCK_DELAY_S_MAX, Lineage

#: More than any cluster applies. An index made of the wall time with this factor is above those of
#: all earlier clusters, also of other recoveries, and stays below 2**53 for 2,800 years.
_INDEXES_PER_MS: Final = 100
#: Least rise of the index, which counts if the clock is wrong.
_JUMP_MIN: Final = 1 << 32
_MARKS_MAX: Final = 128
_ADDRESSES_MAX: Final = 32


def make_successor(
    state: State,
    members: Mapping[str, str],
    *,
    recovery_id: str,
    now_ms: int,
    is_forced: bool = False,
) -> None:
    """Give a state a new identity, lineage and index, end all sessions, and delay all locks.

    Its joins with other datacenters are paused: only an operator knows whether it is a drill.

    Args:
        state: Changed in place.
        members: Raft addresses of the lost cluster's servers, by id.
        recovery_id: A new random id.
        now_ms: Wall time.
        is_forced: See `Lineage`.
    """
    former = lineage_of(state)
    marks = filter(None, (former.id, *members, *former.replaces))
    lineage = Lineage(
        id=recovery_id,
        recovered_ms=max(now_ms, former.recovered_ms + 1),
        replaces=tuple(dict.fromkeys(marks))[:_MARKS_MAX],
        addresses=tuple(dict.fromkeys((*members.values(), *former.addresses)))[:_ADDRESSES_MAX],
        paused=tuple(row.id for row in state.datacenters.values()),
        is_forced=is_forced,
    )
    _begin(state, lineage, now_ms)


def replace_mesh_root(state: State, root: Root, *, now_s: int, grace_s: int) -> None:
    """Give a successor a new active root: the lost cluster may have replaced the saved one.

    Args:
        state: Changed in place. Its mesh has a root.
        root: The new root.
        now_s: Wall time.
        grace_s: Longest time for which the saved roots stay trusted.
    """
    is_dated = grace_s > 0
    command = AuthoritySet(previous=state.connect.roots[0].id, root=root, now_s=now_s * is_dated)
    rotated, _ = change(state.connect, command, Changes(), index=state.index, time_ms=state.time_ms)
    former = (
        msgspec.structs.replace(each, trusted_until=min(each.trusted_until or 0, now_s + grace_s))
        for each in rotated.roots[1:]
        if is_dated
    )
    state.connect = msgspec.structs.replace(rotated, roots=(rotated.roots[0], *former))


def make_drill(state: State, *, cluster_id: str, now_ms: int) -> None:
    """Do as `make_successor`, but for an unrelated cluster that replaces nothing (ADR 31).

    The drill has no joins, gets its own mesh CA, and sends no caller to the saved hosts.
    """
    state.datacenters.clear()
    publish(state, "", Changes())
    state.connect = Authority()
    _begin(state, Lineage(id=cluster_id), now_ms)
    end_leases(state)
    absences.restart(state)


def _begin(state: State, lineage: Lineage, now_ms: int) -> None:
    """Give a state its lineage, an identity and an index, and void its locks."""
    by_clock = now_ms * _INDEXES_PER_MS
    state.index = by_clock if by_clock > state.index else state.index + _JUMP_MIN
    state.staging = None
    _void_locks(state)
    state.config[IDENTITY] = identity_entry(lineage.id, index=state.index)
    put_lineage(state, lineage)
    state.catalog.index = state.catalog.index_floor = state.index


def _void_locks(state: State) -> None:
    """End all sessions, and keep every key from being locked until unknown holders have noticed.

    The LockIndex of a key rises to the registry's index, which no earlier LockIndex can exceed.
    """
    for session_id in list(state.sessions):
        apply(state, SessionDestroy(id=session_id), state.time_ms)
    state.lock_delays[ALL_KEYS] = state.time_ms + int(LOCK_DELAY_S_MAX * 1000)
    for entry in [entry for entry in state.kv.rows.values() if entry.lock_index]:
        raised = msgspec.structs.replace(entry, lock_index=state.index, modify_index=state.index)
        state.kv.put(raised, Changes())
