"""Upkeep of the registry by its leader.

It writes the cluster id and the first entries, deletes old tombstones and versions, turns access
control on, removes replaced roots of the mesh, and deregisters the hosts of removed servers.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from contextlib import suppress

import structlog

from raftreg.core.changes import ALL, Topic, fold
from raftreg.core.commands import (
    Command,
    ConfigSet,
    Deregister,
    IntentionSet,
    ReapTombstones,
    VersionsTrim,
)
from raftreg.core.config.entry_history import Stamp
from raftreg.core.config.intentions import exact
from raftreg.core.identity import identity_entry, identity_of
from raftreg.core.results import Outcome, Refused
from raftreg.errors import RaftregError
from raftreg.model import SERF_HEALTH, SERVER_SERVICE, Status
from raftreg.raft.api import ReplicaAPI, Role
from raftreg.runtime.background import keep_running, logged_errors
from raftreg.runtime.clock import Clock
from raftreg.schema.servers import HTTP_META
from raftreg.server.access.upkeep import AccessUpkeep
from raftreg.server.config.bootstrap_entries import BootstrapEntries
from raftreg.server.history.actors import by_servers
from raftreg.server.limits.quota import Quota
from raftreg.server.machine import RegistryMachine
from raftreg.server.mesh.root_expiry import due_command
from raftreg.server.writes import propose_in_term

TOMBSTONE_AGE_S = 15 * 60.0  #: longer than any blocking query
MARK_EVERY_S = 60.0
RETRY_S = 1.0

_log = structlog.get_logger("raftreg.server.maintenance")


class Upkeep:
    """Creates the cluster's id and bootstrap entries, and deletes old tombstones, as the leader.

    On other servers it does nothing.

    Args:
        replica: Reports the role, takes proposals.
        machine: Holds the state.
        clock: Source of time.
        new_id: Makes a random UUID.
        bootstrap: Configuration entries of a new cluster.
        access: Duties for access control.
        quota: Limits the former versions of entries.
        denies_calls: Keep an intention from `*` to `*`; a missing one is written as a deny.
    """

    def __init__(
        self,
        replica: ReplicaAPI,
        machine: RegistryMachine,
        clock: Clock,
        new_id: Callable[[], str],
        bootstrap: BootstrapEntries,
        access: AccessUpkeep,
        quota: Quota,
        *,
        denies_calls: bool = False,
    ) -> None:
        self._denies_calls = denies_calls
        self._quota = quota
        self._replica = replica
        self._machine = machine
        self._clock = clock
        self._new_id = new_id
        self._bootstrap = bootstrap
        self._access = access
        self._bootstrapped_in: int | None = None
        self._term: int | None = None
        self._wake = asyncio.Event()
        #: (time, registry index at that time), the oldest first.
        self._marks: deque[tuple[float, int]] = deque()
        #: Tombstones up to the first index are old; those up to the second were deleted.
        self._old_index = self._reaped_index = 0
        replica.on_role_change(self._role_changed)
        machine.on_change(self._changed)

    def epoch(self) -> str:
        """Return the id of the history that indexes belong to; "" before the cluster has one."""
        return identity_of(self._machine.state)

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(keep_running("removed servers", self._forget_removed_servers))
            await self._run_steps()

    async def _forget_removed_servers(self) -> None:
        """Deregister the host of each removed server once its lease has ended, until cancelled.

        The server can't do it itself. A host that goes on as an agent keeps its lease, and stays.
        """
        while True:
            await asyncio.sleep(RETRY_S)
            if (term := self._term) is not None and (node := self._dead_former_server()):
                with suppress(RaftregError):  # tried again, by this leader or the next
                    await self._propose(Deregister(node=node), term)
                    _log.info("removed_server_deregistered", node=node)

    def _dead_former_server(self) -> str | None:
        """Return a node without a lease that is registered as a server but is no member."""
        catalog = self._machine.state.catalog
        for row in catalog.instances(SERVER_SERVICE):
            lease = catalog.check(row.node, SERF_HEALTH)
            if HTTP_META not in row.meta or lease is None or lease.status is not Status.CRITICAL:
                continue
            if fold(row.node) not in {fold(each.name) for each in self._replica.status().servers}:
                return row.node
        return None

    async def _run_steps(self) -> None:
        while True:
            self._wake.clear()
            try:
                await self._step()
                wait_s = MARK_EVERY_S
            except RaftregError as error:
                _log.info("upkeep_later", reason=error.message)
                wait_s = RETRY_S
            try:
                async with asyncio.timeout(wait_s):
                    await self._wake.wait()
            except TimeoutError:
                continue

    async def _step(self) -> None:
        """Do all work that is due, if this server leads. After an error `run` calls it again."""
        self._mark()
        term = self._term
        if term is None:
            return
        for name, part in (
            ("cluster id", self._write_identity),
            ("mesh roots", self._expire_roots),
            ("first entries", self._write_first_entries),
            ("default intention", self._keep_default_intention),
            ("access control", self._keep_access_control),
            ("tombstones", self._reap_tombstones),
            ("versions of entries", self._trim_versions),
        ):
            with logged_errors(name, RaftregError):
                await part(term)

    async def _write_identity(self, term: int) -> None:
        if not self.epoch():
            entry = identity_entry(self._new_id(), is_first=True)
            await self._propose(ConfigSet(entry=entry, cas=0), term)

    async def _expire_roots(self, term: int) -> None:
        state = self._machine.state
        if command := due_command(state, self._replica.cluster_time_ms(), self._clock.wall()):
            before = {root.id for root in state.connect.roots}
            await self._propose(command, term)
            for root_id in sorted(before - {root.id for root in state.connect.roots}):
                _log.info("root_removed", root=root_id)

    async def _write_first_entries(self, term: int) -> None:
        if self._bootstrapped_in != term:
            await self._bootstrap.write(term)
            self._bootstrapped_in = term

    async def _keep_default_intention(self, term: int) -> None:
        if self._lacks_default_intention():
            stamp = Stamp(
                author="default_intention_policy", written_ms=int(self._clock.wall() * 1000)
            )
            deny = IntentionSet(source="*", destination="*", action="deny", stamp=stamp)
            await self._propose(deny, term)

    def _lacks_default_intention(self) -> bool:
        return self._denies_calls and not exact(self._machine.state.config, "*", "*")

    async def _keep_access_control(self, term: int) -> None:
        """Propose the changes of access control that are due. Log a refusal, and stop at it."""
        while (command := self._access.next_command()) is not None:
            outcome = await self._propose(command, term)
            if isinstance(outcome.result, Refused):
                _log.error("access_control_refused", reason=outcome.result.message)
                return

    def _mark(self) -> None:
        """Note the age of indexes. Followers do so too, so that an election delays no deletion."""
        now = self._clock.monotonic()
        if not self._marks or now - self._marks[-1][0] >= MARK_EVERY_S:
            self._marks.append((now, self._machine.state.index))
        while self._marks and self._marks[0][0] <= now - TOMBSTONE_AGE_S:
            self._old_index = self._marks.popleft()[1]

    async def _reap_tombstones(self, term: int) -> None:
        """Delete the tombstones of keys that are older than any blocking query."""
        up_to = self._old_index
        if up_to > self._reaped_index and self._machine.state.kv.tombstones:
            self._reaped_index = up_to
            await self._propose(ReapTombstones(up_to_index=up_to), term)

    async def _trim_versions(self, term: int) -> None:
        """Drop old versions of entries, in steps that are short and leave room for many writes."""
        while self._has_too_many_versions():
            step_bytes = self._quota.versions_bytes_max // 16 + 1
            left_bytes = self._machine.state.config_history.former_bytes - step_bytes
            if (await self._propose(VersionsTrim(bytes_max=left_bytes), term)).result is not True:
                return

    def _has_too_many_versions(self) -> bool:
        return self._machine.state.config_history.former_bytes > self._quota.versions_bytes_max

    async def _propose(self, command: Command, term: int) -> Outcome:
        return await propose_in_term(
            self._replica, command, term, by_servers(self._clock, "upkeep")
        )

    def _role_changed(self, role: Role, term: int) -> None:
        self._term = term if role is Role.LEADER else None
        self._wake.set()

    def _changed(self, topics: tuple[Topic, ...], *_: object) -> None:
        """Start again after a restored snapshot, and when a change leaves work to do.

        The snapshot may hold other tombstones, and no cluster id.
        """
        if ALL in topics:
            self._reaped_index = 0
            self._wake.set()
        elif self._term is not None and (
            self._has_too_many_versions() or self._lacks_default_intention()
        ):
            self._wake.set()
