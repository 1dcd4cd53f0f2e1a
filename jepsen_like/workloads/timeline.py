"""Writes of unique keys, which every server must list in `/v1/history` at the end."""

from collections.abc import Iterable
from itertools import count
from typing import Any, Final

import msgspec

from jepsen_like.checkers.timeline import check_timeline
from jepsen_like.checkers.verdict import Checker
from jepsen_like.history import Type
from jepsen_like.workloads import keys
from jepsen_like.workloads.base import Completion, Context, Invocation
from jepsen_like.workloads.steps import Stepwise, read, shown

PREFIX: Final = "jepsen/timeline/"
#: Pages are small, so that a short run also tests cursors.
_PAGE_RECORDS: Final = 200


class _Change(msgspec.Struct, frozen=True, rename="pascal"):
    name: str
    index: int


class _Gap(msgspec.Struct, frozen=True, rename="pascal"):
    of: list[str]
    after_index: int
    last_index: int


class _Page(msgspec.Struct, frozen=True, rename="pascal"):
    changes: list[_Change]
    gaps: list[_Gap]
    cursor: str


class Timelines(Stepwise):
    """Keys are created; the history of each server must list each write once, or report a gap."""

    name = "timeline"
    processes = True  # simulated servers keep no history

    def __init__(self) -> None:
        self._numbers = count(1)

    def next(self, context: Context) -> Invocation:
        """Return the next operation of a worker."""
        del context
        return Invocation("write", key=str(next(self._numbers)))

    async def steps(self, context: Context, node: str, invocation: Invocation) -> Completion:
        """Execute an operation. A request that fails ends it by `Ended`."""
        if invocation.f == "timeline":
            return Completion(Type.OK, await _timeline(context, node), node)
        index = await keys.put(context.client, node, f"{PREFIX}{invocation.key}", b"")
        return Completion(Type.OK, None, node, index)

    def final(self, context: Context) -> Iterable[Invocation]:
        """Read the timeline of every server."""
        return [Invocation("timeline", node=node) for node in context.servers]

    def checker(self) -> Checker:
        """Return the checker of the history; see `jepsen_like.checkers.timeline`."""
        return check_timeline


async def _timeline(context: Context, node: str) -> dict[str, Any]:
    """Read all pages in a random direction; return the fields of the checker's `Timeline`."""
    params = {"prefix": PREFIX, "limit": str(_PAGE_RECORDS)}
    if context.rng.randrange(2):
        params["oldest"] = ""
    records: list[tuple[str, int]] = []
    gaps: set[tuple[int, int]] = set()
    while True:
        page: _Page = shown(await read(context.client, node, "/v1/history", params=params), _Page)
        records += ((each.name.removeprefix(PREFIX), each.index) for each in page.changes)
        gaps |= {(gap.after_index, gap.last_index) for gap in page.gaps if "keys" in gap.of}
        if not page.cursor:
            return {"records": records, "gaps": sorted(gaps)}
        params["cursor"] = page.cursor
