"""Rule of views: each one holds exactly the tables that the servers had at its index."""

from typing import Any

from raftreg.core.access.feed import all_rows
from raftreg.core.changes import ALL, Topic
from raftreg.core.config.entries import OF_THE_MESH
from raftreg.core.state import State
from raftreg.remote.view.catalog_view import CatalogView
from tests.sim.scheduler import Violation

Tables = dict[tuple[str, ...], Any]
#: After a restore from older data, a view follows a server with a lower index after 10 s.
_BEHIND_S = 9.0


def tables_of(source: State | CatalogView) -> Tables:
    """Return all rows that views hold."""
    catalog = source.catalog
    return {
        **{("node", name): row for name, row in catalog.nodes.items()},
        **{("service", row.node, row.id): row for row in catalog.all_services()},
        **{("check", row.node, row.check_id): row for row in catalog.all_checks()},
        **{(kind, row.name): row for kind in OF_THE_MESH for row in source.config.of_kind(kind)},
        **{row.topic: row for row in all_rows(source.acl)},
    }


class History:
    """The tables at each registry index.

    Attributes:
        applied_at: Simulated time at which the first server reached each index.
    """

    def __init__(self) -> None:
        self.applied_at: dict[int, float] = {}
        self._tables: dict[int, Tables] = {}

    def record(self, state: State, now: float) -> None:
        """Record the state at a new index."""
        self.applied_at[state.index] = now
        self._tables[state.index] = tables_of(state)

    def check(self, name: str, view: CatalogView, before: int, now: float) -> None:
        """Check a view that has moved from an index, or has been told that it is complete."""
        index, tables = view.catalog.index, tables_of(view)
        if index < before and now - self.applied_at.get(before, now) < _BEHIND_S:
            raise Violation(f"the view of {name} went back from index {before} to {index}")
        right = self._tables.get(index, tables if index <= 1 else {})
        if tables != right:
            key = min(key for key in {*tables, *right} if tables.get(key) != right.get(key))
            raise Violation(
                f"the view of {name} differs at index {index} in {key}: "
                f"{tables.get(key)!r:.400} instead of {right.get(key)!r:.400}"
            )

    def check_woken(self, name: str, before: int, index: int, published: set[Topic]) -> None:
        """Check that a view has published the topic of each row that its step has changed."""
        old, new = self._tables.get(before, {}), self._tables.get(index, {})
        for key in sorted({*old, *new}) if old and before != index and ALL not in published else ():
            if old.get(key) != new.get(key) and _topic_of(key) not in published:
                raise Violation(f"the view of {name} wakes no watch for {key}")


def _topic_of(key: tuple[str, ...]) -> Topic:
    kind, name, *_ = key
    if kind in OF_THE_MESH:
        return "config", kind
    return {"service": "node", "check": "node-checks"}.get(kind, kind), name
