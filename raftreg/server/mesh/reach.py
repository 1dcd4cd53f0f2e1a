"""Gives the rules of `raftreg.mesh.reach` their input: recent calls and other datacenters."""

from collections.abc import Collection
from copy import copy
from functools import partial
from typing import Final

from raftreg.core.access.rights import Level, Rights
from raftreg.core.changes import fold
from raftreg.core.config.entries import OF_THE_MESH
from raftreg.core.config.entries.rollout import ROLLOUT
from raftreg.core.config.entry_table import CHAIN_KINDS, ConfigTable, Key
from raftreg.core.config.owners import owner_of
from raftreg.core.state import State
from raftreg.errors import RaftregError
from raftreg.mesh.reach.cuts import Kept, Other, Reach
from raftreg.mesh.reach.gateways import outside_warnings
from raftreg.mesh.reach.paths import Place
from raftreg.mesh.reach.peers import unknown_peers
from raftreg.mesh.reach.problems import before_revision, reach_problems
from raftreg.mesh.reach.writes import Effects, limited, write_effects
from raftreg.mesh.stats.callers import Called
from raftreg.problems import Found
from raftreg.runtime.slices import finish, listed
from raftreg.runtime.steps import Steps
from raftreg.server.access.permissions import entry_permission
from raftreg.server.cluster.leader_channel import LeaderRequest
from raftreg.server.context import Context
from raftreg.server.datacenters.remotes import Remotes
from raftreg.server.handlers import frozen_state
from raftreg.server.mesh.call_records import CallRecords
from raftreg.server.problems.routes import may_read
from raftreg.server.problems.rule import Moment

_CALLERS: Final = LeaderRequest(b"callers\n", type(None), list[Called])
_CALLERS_S: Final = 1.0
#: All results are computed again after this time, so that those of former services end.
_KEPT_S: Final = 300.0
_UNKNOWN: Final = "It is unknown whether the targets have instances: that needs read on all nodes."
_KEPT = "is kept in the files of {}: their next write will undo this change. Make it there too."
_GIVEN = "now belongs to {}: their next write with --prune deletes it, unless their files have it."


class MeshReach:
    """Finds the calls that the state cuts off, or that a write does."""

    def __init__(self, context: Context, records: CallRecords, remotes: Remotes) -> None:
        self._context, self._records, self._remotes = context, records, remotes
        self._kept = Kept()
        self._kept_since_s = context.clock.monotonic()
        context.leader.handle(_CALLERS, lambda _: finish(listed(records.callers())))

    def problems(self, moment: Moment) -> Found:
        """Yield the present problems, on the leader."""
        return reach_problems(self._reach(moment.state, self._recent()), self._records.callers())

    def called(self, state: State) -> Steps[dict[str, set[tuple[Place, ...]]]]:
        """Return the targets of each route with callers, by their services in lower case."""
        reach = self._reach(state, self._recent(), counts_failing=True)
        found: dict[str, set[tuple[Place, ...]]] = {}
        for upstream in (yield from reach.callers(self._records.callers())):
            for path in reach.routing.paths(upstream):
                found.setdefault(fold(path.places[0].service), set()).add(path.places)
                yield
        return found

    async def of_revision(self, revision: int, rights: Rights) -> list[str]:
        """Describe the calls that a past write cuts off now, and add its `owner_warnings`."""
        state = frozen_state(self._context.reads.state)
        rows = state.config_history.rows()
        keys = await finish(
            listed((row.kind, row.name) if row.revision == revision else None for row in rows)
        )
        before = await finish(before_revision(state, keys, revision))
        own = () if ROLLOUT in dict(keys) else keys  # the files leave a rollout its fields
        found = await self._effects(before, state, keys, rights, is_trial=False)
        return found.warnings + owner_warnings(before, state, own, rights)

    async def of_trial(
        self, entries: ConfigTable, changed: Collection[Key], rights: Rights
    ) -> Effects:
        """Describe the calls that these entries would cut off, in place of the present ones."""
        before = frozen_state(self._context.reads.state)
        after = copy(before)
        after.config = entries
        return await self._effects(before, after, changed, rights, is_trial=True)

    async def _effects(
        self, before: State, after: State, keys: Collection[Key], rights: Rights, *, is_trial: bool
    ) -> Effects:
        if not any(kind in OF_THE_MESH for kind, _ in keys):
            return Effects([], [], [])
        try:
            calls = await self._context.leader.send(_CALLERS, None, timeout_s=_CALLERS_S)
        except RaftregError:  # no leader: the declared upstreams remain
            calls = []
        shows = partial(may_read, rights)
        kept = Kept()
        kept.of_catalogs = self._recent().of_catalogs  # they hold for any entries
        old, new = (self._reach(state, kept, counts_failing=True) for state in (before, after))
        found = await finish(write_effects(old, new, keys, calls, shows, is_trial=is_trial))
        found.warnings.extend(await finish(listed(unknown_peers(after.config, keys, shows))))
        found.warnings.extend(await finish(listed(outside_warnings(old, new, shows))))
        is_routed = any(kind in CHAIN_KINDS and shows(("service", name)) for kind, name in keys)
        if is_routed and not rights.reads_nodes:
            found.warnings.append(_UNKNOWN)
        return found

    def _recent(self) -> Kept:
        now_s = self._context.clock.monotonic()
        if now_s - self._kept_since_s > _KEPT_S:
            self._kept, self._kept_since_s = Kept(), now_s
        return self._kept

    def _reach(self, state: State, kept: Kept, *, counts_failing: bool = False) -> Reach:
        others = {
            name: Other(None if each.copy.age_s is None else each.copy.catalog, each.copy.granted)
            for name, each in self._remotes.by_name.items()
        }
        datacenter = self._context.settings.datacenter
        return Reach(state, datacenter, others, kept, counts_failing=counts_failing)


def owner_warnings(before: State, after: State, keys: Collection[Key], rights: Rights) -> list[str]:
    """Name the readable entries whose change the next write of their owner will undo."""
    found = []
    for key in keys:
        old, new = before.config.body(*key), after.config.body(*key)
        owner, needed = owner_of(old) or owner_of(new), entry_permission(*key, Level.READ)
        if owner and old != new and (needed is None or rights.allows(*needed, Level.READ)):
            found.append(" ".join((*key, (_KEPT if owner_of(old) else _GIVEN).format(owner))))
    return limited(found, "More entries with an owner are changed.")
