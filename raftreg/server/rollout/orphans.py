"""Deletes the rollouts of services that no longer exist, and the keys of deleted rollouts.

The time at which a rollout lost its service is stored under a key, so that it outlasts leaders.
"""

from functools import partial
from typing import Final

from raftreg.core import reads
from raftreg.core.commands import Command, KVOp, KVVerb
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.config.entry_history import Stamp
from raftreg.core.kv.reserved_keys import ROLLOUTS
from raftreg.mesh.rollout.ending import deletion, is_orphan, kept_s
from raftreg.mesh.rollout.entries import StoredRollout, stored_rollout
from raftreg.raft.api import ReplicaAPI
from raftreg.runtime import slices
from raftreg.runtime.clock import Clock
from raftreg.runtime.steps import Steps
from raftreg.server.cluster.leadership import repeat
from raftreg.server.history.actors import by_servers
from raftreg.server.machine import RegistryMachine
from raftreg.server.writes import propose_in_term

LOOK_EVERY_S: Final = 60.0
#: One leader must have seen an orphan for so long: after an outage, instances register again.
GRACE_S: Final = 600.0
#: The flags of such a key are the Unix time since which a revision of a rollout is an orphan.
_SINCE_KEY: Final = ROLLOUTS + "{0.service}/unused-{0.index}"


class OrphanedRollouts:
    """Deletes rollouts while this server leads."""

    def __init__(self, replica: ReplicaAPI, machine: RegistryMachine, clock: Clock) -> None:
        self._replica = replica
        self._machine = machine
        self._clock = clock
        #: Monotonic time at which this leader has first seen each orphan, by its key.
        self._seen_s: dict[str, float] = {}

    async def run(self, term: int) -> None:
        """Look for orphans until cancelled."""
        self._seen_s = {}
        await repeat(LOOK_EVERY_S, partial(self.look, term), "rollouts_deleted_later")

    async def look(self, term: int) -> None:
        """Write all changes that are due. Raises `RaftregError` if one was perhaps not written."""
        orphans, now_s = await slices.finish(self._orphans()), self._clock.monotonic()
        self._seen_s = {key: self._seen_s.get(key, now_s) for key in orphans}
        for key, stored in orphans.items():
            if now_s - self._seen_s.get(key, now_s) >= GRACE_S:
                await self._propose(self._due(key, stored), term)
        state = self._machine.state
        for row in reads.kv_list(state, ROLLOUTS).value:
            is_record = (ROLLOUT, row.key.removeprefix(ROLLOUTS)) in state.config
            if not is_record and row.key not in orphans:
                await self._propose(KVOp(verb=KVVerb.DELETE, key=row.key), term)

    def _orphans(self) -> Steps[dict[str, StoredRollout]]:
        state, found = self._machine.state, {}
        for service in list(state.config.names(ROLLOUT)):
            if (stored := stored_rollout(state.config, service)) and is_orphan(state, stored):
                found[_SINCE_KEY.format(stored)] = stored
            yield
        return found

    def _due(self, key: str, stored: StoredRollout) -> Command | None:
        """Return the command that deletes an orphan or starts its time; None if neither is due."""
        state, now_s = self._machine.state, int(self._clock.wall())
        if stored_rollout(state.config, stored.service) != stored or not is_orphan(state, stored):
            return None  # it has changed during an earlier proposal
        since = reads.kv_get(state, key).value
        if (now_s - since.flags if since else 0) < kept_s(state, stored.service):
            return None if since else KVOp(verb=KVVerb.SET, key=key, flags=now_s)
        del self._seen_s[key]  # a refused deletion is retried after another `GRACE_S`
        author, reason = f"rollout {stored.rollout.number}", "the service has no instances any more"
        return deletion(
            state, stored, Stamp(author=author, message=reason, written_ms=now_s * 1000)
        )

    async def _propose(self, command: Command | None, term: int) -> None:
        if command is not None:
            actor = by_servers(self._clock, "rollout")
            await propose_in_term(self._replica, command, term, actor)
