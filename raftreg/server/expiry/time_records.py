"""Keeps the cluster time in the log while a TTL or a lock delay runs (ADR 0006).

A restarted server continues from the last stamp in its log. Without these records, a quiet time
before the restart would be counted a second time.
"""

from __future__ import annotations

import asyncio

from raftreg.core.state import State
from raftreg.raft.api import ReplicaAPI
from raftreg.server.machine import RegistryMachine

PERIOD_S = 1.0


async def record_time(replica: ReplicaAPI, machine: RegistryMachine) -> None:
    """Record the time whenever the state waits for it, until cancelled."""
    while True:
        before_ms = replica.cluster_time_ms()
        await asyncio.sleep(PERIOD_S)
        if _has_deadline_after(machine.state, before_ms):
            replica.record_time()


def _has_deadline_after(state: State, time_ms: int) -> bool:
    has_ttls = state.kv.next_deadline_ms() is not None
    return has_ttls or max(state.lock_delays.values(), default=0) > time_ms
