"""Keeps the results of a changing set of queries current, with one watch per query."""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing, nullcontext
from itertools import count
from typing import Any

import structlog

from raftreg.client.api import RegistryClient
from raftreg.client.work_reports import note_error
from raftreg.errors import Forbidden, RaftregError
from raftreg.problems.work import note
from raftreg_cli.template.functions import Query, watch

#: Time without a response after which a warning is logged. The query is still repeated.
_SILENCE_S = 10.0
_log = structlog.get_logger(__name__)


class Follower:
    """Watches queries and stores their results, which stay while the registry can't be reached.

    Args:
        client: Client of the registry.
        group: Task group for the watches.
        changed: Called with a query when its first result has arrived, and after each change.
        patience_s: Seconds of failures after which a watch raises the error in the group; None: it
            never does.
    """

    def __init__(
        self,
        client: RegistryClient,
        group: asyncio.TaskGroup,
        changed: Callable[[Query], None],
        patience_s: float | None = None,
    ) -> None:
        self._client = client
        self._group = group
        self._changed = changed
        self._patience_s = patience_s
        self._watches: dict[Query, asyncio.Task[None]] = {}
        self._results: dict[Query, Any] = {}
        #: Refused queries, which are repeated in turns; and how many of them were allowed later.
        self._refused: set[Query] = set()
        self._turn = asyncio.Lock()
        self._allowed_total = 0

    @property
    def results(self) -> Mapping[Query, Any]:
        """Present results by query."""
        return self._results

    def use(self, queries: Iterable[Query]) -> None:
        """Watch exactly these queries from now on; drop the results of all others."""
        wanted = set(queries)
        for query in self._watches.keys() - wanted:
            self._watches.pop(query).cancel()
            self._results.pop(query, None)
            self._refused.discard(query)
        for query in wanted - self._watches.keys():
            self._watches[query] = self._group.create_task(self._follow(query))

    async def _follow(self, query: Query) -> None:
        """Watch a query until cancelled.

        After a failure it is repeated, or the error raised: see the class. Queries that lack a
        permission take turns, until one of them succeeds.
        """
        for failures in count():
            try:
                await self._watch(query)
            except RaftregError as error:
                if self._patience_s is not None:
                    raise
                note_error(f"Reading {query!r}", error)
                if isinstance(error, Forbidden):
                    self._refused.add(query)
                allowed_total = self._allowed_total
                async with self._turn if isinstance(error, Forbidden) else nullcontext():
                    if allowed_total == self._allowed_total:
                        _log.warning("not_answered", question=repr(query), reason=error.explained)
                        await self._client.pause(failures + len(self._refused))

    async def _watch(self, query: Query) -> None:
        """Store each new result and call `changed`.

        Results that are equal to the last are ignored.
        """
        patience_s = _SILENCE_S if self._patience_s is None else self._patience_s
        async with aclosing(watch(self._client, query, patience_s)) as changes:
            async for change in changes:
                if query in self._refused:
                    self._refused.remove(query)
                    self._allowed_total += 1
                    note(f"Reading {query!r}", "")
                if query not in self._results or self._results[query] != change.value:
                    self._results[query] = change.value
                    self._changed(query)
