"""Keeps the starts of long deadlines in the state, so that they outlast leaders (ADR 6).

`State.critical_since` has the checks for which servers remove a host or an instance.
`State.absent_since` has the joined hosts without a valid lease. Both are in cluster time.
"""

from raftreg.core.access import host_writes
from raftreg.core.access.host_tokens import host_of
from raftreg.core.changes import Changes
from raftreg.core.state import State
from raftreg.model import EXTERNAL_HEALTH, SERF_HEALTH, Check, Status


def follow(state: State, changes: Changes) -> None:
    """Start and end the times of the checks that a command has changed."""
    for delta in () if state.former.no_absences else changes.deltas:
        if delta.kind != "check":
            continue
        if isinstance(delta.row, Check) and _has_deadline(delta.row):
            state.critical_since.setdefault((delta.node, delta.id), state.time_ms)
        elif state.critical_since:
            state.critical_since.pop((delta.node, delta.id), None)
        if delta.id == SERF_HEALTH:
            host_writes.follow_presence(state, delta.node, changes)


def restart(state: State) -> None:
    """Start all times now: a snapshot of an old level has none, and those of a backup are old."""
    if state.former.no_absences:
        return
    critical = filter(_has_deadline, state.catalog.checks_by_state(Status.CRITICAL))
    state.critical_since = {(row.node, row.check_id): state.time_ms for row in critical}
    state.absent_since = {}
    for name in filter(None, map(host_of, list(state.acl.tokens.values()))):
        host_writes.follow_presence(state, name, Changes())


def critical_s(state: State, node: str, check_id: str, now_ms: int) -> float:
    """Return the seconds for which a check has been critical; 0 if that is not stored."""
    return (now_ms - state.critical_since.get((node, check_id), now_ms)) / 1000


def _has_deadline(row: Check) -> bool:
    return row.status is Status.CRITICAL and (
        row.check_id in (SERF_HEALTH, EXTERNAL_HEALTH)
        or any(name.lower().startswith("deregister") for name in row.definition)
    )
