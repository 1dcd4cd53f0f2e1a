"""Copies of tables that later writes do not change, for responses that are made in slices."""

from __future__ import annotations

from copy import copy
from typing import Any, Final, TypeVar

_T = TypeVar("_T")
_CONTAINERS: Final = frozenset({dict, list, set})


def frozen(tables: _T) -> _T:
    """Return a copy of a catalog or a table of entries, for reading.

    Rows never change, so only the tables and indexes are copied: about a millisecond for each
    thousand instances. An object with a method `freeze` is a view for one response, and is changed
    in place by that method.
    """
    if (freeze := getattr(tables, "freeze", None)) is not None:
        freeze()
        return tables
    found = copy(tables)
    vars(found).update({name: _copied(value) for name, value in vars(tables).items()})
    return found


def _copied(value: Any) -> Any:
    """Copy a container with the containers in it. Return other values as they are."""
    if type(value) is dict and not _CONTAINERS.isdisjoint(map(type, value.values())):
        return {key: v.copy() if type(v) in _CONTAINERS else v for key, v in value.items()}
    return value.copy() if type(value) in _CONTAINERS else value
