"""Finds the changes before each problem, on the leader. Lists do not wait long for that."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from raftreg.core.history.records import Record
from raftreg.errors import RaftregError
from raftreg.mesh.reach.endpoints import topics_endpoints
from raftreg.problems import LOOK_EVERY_S
from raftreg.runtime.slices import finish, listed
from raftreg.schema.catalog.proxies import SIDECAR_SUFFIX
from raftreg.server.context import Context
from raftreg.server.handlers import frozen_state
from raftreg.server.history.recorder import Recorder
from raftreg.server.problems.ledger import Entry, Key, first_of
from raftreg.server.problems.recent import LATE_MS, recent_changes
from raftreg.server.problems.related import Related, Value, named, targets_of

#: The first problems of the list get their changes.
PROBLEMS_MAX: Final = 100
WAIT_S: Final = 0.25
_BLAMED_MAX: Final = 1000


class Evidence:
    """The changes before the present problems."""

    def __init__(self, context: Context, history: Recorder) -> None:
        self._machine, self._history = context.machine, history
        self._known: dict[tuple[Key, int], tuple[Record, ...]] = {}
        self._erasures = context.machine.state.history
        self._stamps: dict[tuple[Key, int], int] = {}
        self._wanted: list[Entry] = []
        self._blamed: dict[Value, int] = {}
        self._has_work, self._is_done = asyncio.Event(), asyncio.Event()

    def inherit(self, entries: Iterable[Entry]) -> None:
        """Go on from the list of the former leader."""
        self._known = {(it.key, it.since_ms): it.changes for it in entries if it.changes}

    async def look_up(self, entries: Sequence[Entry]) -> None:
        """Begin the search for new problems. Wait for `WAIT_S`, unless an older search goes on."""
        first = (await finish(first_of(entries))).entries[:PROBLEMS_MAX]
        stamps = {(it.key, it.since_ms): self._stamp(it) for it in first}
        known = self._known if self._machine.state.history == self._erasures else {}
        kept = (it for it, stamp in stamps.items() if self._stamps.get(it, stamp) == stamp)
        self._known = {it: known[it] for it in kept if it in known}
        self._stamps, self._erasures = stamps, self._machine.state.history
        self._wanted = [it for it in first if (it.key, it.since_ms) not in self._known]
        if self._wanted and self._history.is_on and not self._has_work.is_set():
            self._is_done.clear()
            self._has_work.set()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_done.wait(), WAIT_S)

    def _stamp(self, entry: Entry) -> int:
        """Return a number whose change repeats the search: a lost instance may return changed."""
        found = self._known.get((entry.key, entry.since_ms), ())
        is_open = entry.problem.after_s and entry.age_s * 1000 < LATE_MS
        if not is_open or any(not it.node for it in found):
            return self._stamps.get((entry.key, entry.since_ms), 0)
        topics = map(topics_endpoints, named(entry.problem, "service"))
        return max(map(self._machine.state.catalog.last_change, topics), default=0)

    def added_to(self, entry: Entry) -> Entry:
        """Return an entry with its changes, as far as these are known."""
        return replace(entry, changes=self._known.get((entry.key, entry.since_ms), ()))

    async def run(self) -> None:
        """Search the history, with one query for the problems of a pass, until cancelled."""
        while await self._has_work.wait():
            try:
                while wanted := [
                    it for it in self._wanted if (it.key, it.since_ms) not in self._known
                ]:
                    await self._search([it for it in wanted if it.since_ms == wanted[0].since_ms])
                self._is_done.set()
            except RaftregError:  # the history is slow or broken, which is a problem of its own
                self._is_done.set()
                await asyncio.sleep(LOOK_EVERY_S)
            self._has_work.clear()

    async def _search(self, entries: list[Entry]) -> None:
        state, since_ms = frozen_state(self._machine.state), entries[0].since_ms
        targets = await finish(listed(targets_of(it.problem, state) for it in entries))
        names = [it + end for each in targets for it in each for end in ("", SIDECAR_SUFFIX)]
        keys = [key for it in entries for key in named(it.problem, "key")]
        filed = await self._history.run(partial(recent_changes, since_ms, names, keys))
        blamed = [each for each in self._blamed.items() if each[1] > since_ms - LATE_MS]
        self._blamed = dict(blamed[-_BLAMED_MAX:])
        related = Related(filed, state, {*self._blamed})
        for entry in entries:
            found = await finish(related.changes(entry.problem, since_ms))
            self._known[entry.key, since_ms] = found
            for it in found:
                values = ((it.kind, it.name, it.node, path, new) for path, _, new in it.differences)
                self._blamed |= dict.fromkeys(values, since_ms)
