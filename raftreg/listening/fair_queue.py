"""A queue in which groups of items take turns, so that a large group delays no other. Pure."""

from collections import OrderedDict
from collections.abc import Container, Hashable
from typing import Any


class FairQueue[T: Hashable]:
    """Hierarchical round robin: groups take turns, and so do the subgroups of each.

    Items must differ from each other, and from None.
    """

    def __init__(self) -> None:
        #: Nested by group. The innermost tables map items to None.
        self._root: OrderedDict[Any, Any] = OrderedDict()
        self._paths: OrderedDict[T, tuple[Hashable, ...]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._paths)

    @property
    def oldest(self) -> T:
        """The item that was added first. The queue must not be empty."""
        return next(iter(self._paths))

    def add(self, item: T, path: tuple[Hashable, ...]) -> None:
        """Add an item. `path` names its group, its subgroup and so on."""
        self._paths[item] = path
        table = self._root
        for name in path:
            if (inner := table.get(name)) is None:
                inner = table[name] = OrderedDict()
            table = inner
        table[item] = None

    def pop(self, skipped: Container[Any] = ()) -> T | None:
        """Remove the item whose turn it is; None if all are in `skipped` groups or subgroups."""
        item = self._next(self._root, skipped)
        return None if item is None else self.remove(item)

    def _next(self, table: OrderedDict[Any, Any], skipped: Container[Any]) -> T | None:
        for name, inner in table.items():
            if name not in skipped:
                item: T | None = name if inner is None else self._next(inner, skipped)
                if item is not None:
                    table.move_to_end(name)
                    return item
        return None

    def remove(self, item: T) -> T:
        """Remove an item out of turn, and return it."""
        steps, table = [], self._root
        for name in (*self._paths.pop(item), item):
            steps.append((table, name))
            table = table[name]
        for table, name in reversed(steps):
            del table[name]
            if table:
                break
        return item
