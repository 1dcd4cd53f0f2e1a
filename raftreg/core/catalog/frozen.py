"""Copies of the catalog that later writes do not change, for responses that are made in slices.

Rows never change, so a copy needs only the tables. Most tables have thousands of small dicts in
them. A write replaces such a dict (`writable`), so that copies can share it.
"""

from copy import copy
from typing import Any, Final

#: An inner dict with more rows is changed in place, and copied for each reader.
SHARED_ROWS_MAX: Final = 16


def frozen[T](catalog: T) -> T:
    """Return a copy of a catalog, for reading.

    An object with a method `freeze` is a view for one response, and is changed in place by it.
    """
    if (freeze := getattr(catalog, "freeze", None)) is not None:
        freeze()
        return catalog
    found = copy(catalog)
    for name, table in vars(catalog).items():
        if isinstance(table, dict):
            setattr(found, name, frozen_table(table))
    return found


def frozen_table[K, T](table: dict[K, T]) -> dict[K, T]:
    """Return a copy of one table, for reading."""
    return table | _changeable(table)


def writable[K](table: dict[K, Any], key: K) -> dict[Any, Any]:
    """Return the inner dict under a key for a change; a new one if there is none."""
    rows: dict[Any, Any] | None = table.get(key)
    if rows is None or len(rows) <= SHARED_ROWS_MAX:
        rows = table[key] = {} if rows is None else rows.copy()
    return rows


def _changeable(table: dict[Any, Any]) -> dict[Any, Any]:
    """Return copies of the values that writes change in place."""
    if {dict, set, list}.isdisjoint(map(type, table.values())):
        return {}
    return {
        key: inner.copy()
        for key, inner in table.items()
        if (len(inner) > SHARED_ROWS_MAX if type(inner) is dict else type(inner) in (set, list))
    }
