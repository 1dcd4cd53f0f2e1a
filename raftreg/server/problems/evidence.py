"""Finds the changes before each problem, once, on the leader. Lists do not wait long for that."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from msgspec.structs import replace

from raftreg.core.history.records import Record
from raftreg.errors import RaftregError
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
#: The server that has dated a change may be ahead of the leader.
_SKEW_MS: Final = 1000


class Evidence:
    """The changes before the present problems."""

    def __init__(self, context: Context, history: Recorder) -> None:
        self._machine, self._history = context.machine, history
        self._known: dict[tuple[Key, int], tuple[Record, ...]] = {}
        self._erasures = context.machine.state.history
        self._wanted: list[Entry] = []
        self._blamed: dict[Value, int] = {}
        self._has_work, self._is_done = asyncio.Event(), asyncio.Event()

    def inherit(self, entries: Iterable[Entry]) -> None:
        """Go on from the list of the former leader."""
        self._known = {(it.key, it.since_ms): it.changes for it in entries if it.changes}

    async def look_up(self, entries: Sequence[Entry]) -> None:
        """Begin the search for new problems. Wait for `WAIT_S`, unless an older search goes on."""
        first = (await finish(first_of(entries))).entries[:PROBLEMS_MAX]
        keys, erasures = [(it.key, it.since_ms) for it in first], self._machine.state.history
        known = self._known if erasures == self._erasures else {}
        self._known, self._erasures = {it: known[it] for it in keys if it in known}, erasures
        self._wanted = [it for it in first if (it.key, it.since_ms) not in self._known]
        if self._wanted and self._history.is_on and not self._has_work.is_set():
            self._is_done.clear()
            self._has_work.set()
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_done.wait(), WAIT_S)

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
        filed = await self._history.run(partial(recent_changes, since_ms + _SKEW_MS, names, keys))
        blamed = [each for each in self._blamed.items() if each[1] > since_ms - LATE_MS]
        self._blamed = dict(blamed[-_BLAMED_MAX:])
        related = Related(filed, state, {*self._blamed})
        for entry in entries:
            found = await finish(related.changes(entry.problem, since_ms))
            self._known[entry.key, since_ms] = found
            for it in found:
                values = ((it.kind, it.name, it.node, path, new) for path, _, new in it.differences)
                self._blamed |= dict.fromkeys(values, since_ms)
