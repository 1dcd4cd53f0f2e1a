"""Keeps the cluster time in the log while a deadline runs (ADR 6).

A restarted server continues from the last stamp in its log. Without these records, a quiet time
before the restart would be counted a second time.
"""

import asyncio

from raftreg.core.history.ages import VALUES_MS
from raftreg.core.state import State
from raftreg.raft.api import ReplicaAPI
from raftreg.server.machine import RegistryMachine

PERIOD_S = 1.0
#: For deadlines of hours and days. A restart of all servers delays them by at most this time.
LONG_PERIOD_MS = 300_000


async def record_time(replica: ReplicaAPI, machine: RegistryMachine, _term: int) -> None:
    """Record the time whenever the state waits for it, until cancelled."""
    recorded_ms = machine.state.time_ms
    while True:
        before_ms = replica.cluster_time_ms()
        await asyncio.sleep(PERIOD_S)
        state, now_ms = machine.state, replica.cluster_time_ms()
        is_due = now_ms - recorded_ms >= LONG_PERIOD_MS and _has_long_deadline(state, now_ms)
        if is_due or _has_deadline_after(state, before_ms):
            recorded_ms = now_ms
            replica.record_time()


def _has_long_deadline(state: State, now_ms: int) -> bool:
    if state.critical_since or state.absent_since or state.logins.used_ms:
        return True
    return state.history.keeps_values and LONG_PERIOD_MS <= now_ms - state.time_ms < VALUES_MS


def _has_deadline_after(state: State, time_ms: int) -> bool:
    has_ttls = state.kv.next_deadline_ms() is not None
    return has_ttls or max(state.lock_delays.values(), default=0) > time_ms
