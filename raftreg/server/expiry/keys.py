"""Deletes keys whose TTL has ended. The leader proposes it.

Deadlines are part of the replicated state, in cluster time, which continues across leaders and
stands still while the whole cluster is down. The leader only proposes to delete expired keys. Which
keys these are is decided when the entry is applied, on every server alike: a renewal that comes
earlier in the log wins, and a leader whose estimate of the time is wrong deletes nothing.

After an election or a stall the leader waits a little, since no key could be renewed meanwhile. So
a key may end a few seconds late, but never early.
"""

import structlog

from raftreg.core.changes import ALL, Topic
from raftreg.core.commands import KVExpire
from raftreg.core.kv.table import EXPIRED_TOGETHER_MAX
from raftreg.errors import RaftregError
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime.clock import Clock
from raftreg.server.cluster.leadership import Leadership
from raftreg.server.expiry.timer import ExpiryTimer
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

NEW_LEADER_GRACE_S = 2.0
RETRY_S = 0.5
#: Delay after a proposal that deleted nothing: the estimate of cluster time was a little early.
TOO_EARLY_S = 0.05
IDLE_S = 60.0

_log = structlog.get_logger(__name__)


class KeyExpiry:
    """Expires keys while this server leads; on other servers it does nothing.

    Args:
        replica: Reports the cluster time, takes proposals.
        leadership: Reports whether this server leads.
        machine: Holds the keys.
        clock: Source of time.

    Attributes:
        timer: Sleeps until the next key ends.
        expired_keys: Number of keys that this server deleted as the leader.
    """

    def __init__(
        self, replica: ReplicaAPI, leadership: Leadership, machine: RegistryMachine, clock: Clock
    ) -> None:
        self._replica = replica
        self._leadership = leadership
        self._machine = machine
        self._clock = clock
        self._next_ms: int | None = None
        self.timer = ExpiryTimer(clock)
        self.expired_keys = 0
        machine.on_change(self._changed)

    async def run(self, term: int) -> None:
        """Expire keys until cancelled, but none during the first `NEW_LEADER_GRACE_S`."""
        self.timer.block(NEW_LEADER_GRACE_S)
        while True:
            left_s = self._left_s()
            await self.timer.sleep(IDLE_S if left_s is None else min(left_s, IDLE_S))
            if self._is_due():
                await self._expire(term)

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        """Wake the timer when a key ends earlier than the one that it waits for."""
        if self._leadership.term is None:
            return
        next_ms = self._machine.state.kv.next_deadline_ms()
        sooner = next_ms is not None and (self._next_ms is None or next_ms < self._next_ms)
        if sooner or ALL in topics:
            self.timer.wake()

    def _left_s(self) -> float | None:
        """Return the seconds until the next key ends, below 0 if it has; None without a TTL."""
        self._next_ms = next_ms = self._machine.state.kv.next_deadline_ms()
        if next_ms is None:
            return None
        return (next_ms - self._replica.cluster_time_ms()) / 1000

    def _is_due(self) -> bool:
        left_s = self._left_s()
        return left_s is not None and left_s <= 0 and not self.timer.blocked

    async def _expire(self, term: int) -> None:
        """Propose to delete one batch of expired keys; `run` continues with the rest."""
        before = len(self._machine.state.kv)
        command = KVExpire(keys_max=EXPIRED_TOGETHER_MAX)
        origin = by_servers(self._clock, "TTL expired")
        try:
            outcome = await propose_in_term(self._replica, command, term, origin)
        except RaftregError as error:
            _log.info("keys_expire_later", reason=error.message)
            self.timer.block(RETRY_S)
            return
        if outcome.result is not True:
            self.timer.block(TOO_EARLY_S)
            return
        deleted = max(before - len(self._machine.state.kv), 0)
        self.expired_keys += deleted
        _log.debug("keys_expired", count=deleted)
