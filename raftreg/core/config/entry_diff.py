"""The differences between two bodies of a configuration entry: for plans, diffs and the history.

The order of an entry's `Sources` has no meaning, so they are compared by name. In other lists the
items that both have at the start and at the end are skipped: a new route is one difference.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import compress, count, zip_longest
from operator import is_not, ne, not_
from typing import Any, NamedTuple

from msgspec import UNSET


class Difference(NamedTuple):
    """A value that differs. `old` or `new` is `UNSET` if that body lacks it."""

    path: str
    old: Any
    new: Any


def differences(
    old: Any, new: Any, path: str = "", *, by_position: bool = False
) -> Iterator[Difference]:
    """Compare recursively while both values have the same shape.

    Args:
        old: The former body, or a value in it.
        new: The later one.
        path: The place of the values in their bodies.
        by_position: Compare lists item by item, or as a whole if their lengths differ. The history
            did so below `levels.SOURCES_BY_NAME`.
    """
    pairs: Iterator[tuple[str, Any, Any]]
    if isinstance(old, Mapping) and isinstance(new, Mapping):
        keys = dict.fromkeys((*old, *new))
        above = path and f"{path}."
        pairs = ((f"{above}{key}", old.get(key, UNSET), new.get(key, UNSET)) for key in keys)
    elif by_position and _are_lists(old, new) and len(old) == len(new):
        changed = compress(count(), map(is_not, old, new, strict=True))
        pairs = ((f"{path}[{at}]", old[at], new[at]) for at in changed)
    elif not by_position and path == "Sources" and _are_lists(old or [], new or []):
        pairs = _sources(old or [], new or [])
    elif not by_position and _are_lists(old, new):
        pairs = _items(old, new, path)
    else:
        if isinstance(old, list) and isinstance(new, tuple):  # a snapshot turns tuples into lists
            old = tuple(old)
        if type(old) is not type(new) or old != new:
            yield Difference(path, old, new)
        return
    for place, before, after in pairs:
        yield from differences(before, after, place, by_position=by_position)


def _are_lists(old: object, new: object) -> bool:
    return isinstance(old, list) and isinstance(new, list)


def _items(old: Sequence[Any], new: Sequence[Any], path: str) -> Iterator[tuple[str, Any, Any]]:
    """Pair the items between the equal ends of two lists."""
    start, *middles = _middles(old, new, ne)
    for at, (before, after) in enumerate(zip_longest(*middles, fillvalue=UNSET), start):
        yield f"{path}[{at}]", before, after


def _middles(
    old: Sequence[Any], new: Sequence[Any], differ: Callable[[Any, Any], bool]
) -> tuple[int, Sequence[Any], Sequence[Any]]:
    """Return the number of equal items at the start, and both lists without their equal ends."""
    most = min(len(old), len(new))
    start = next(compress(count(), map(differ, old, new, strict=False)), most)
    ends = map(differ, reversed(old[start:]), reversed(new[start:]), strict=False)
    end = next(compress(count(), ends), most - start)
    return start, old[start : len(old) - end], new[start : len(new) - end]


def _sources(old: Sequence[Any], new: Sequence[Any]) -> Iterator[tuple[str, Any, Any]]:
    """Pair the sources with the same name; by position if a name is there twice, which is invalid.

    Two versions of a stored entry share the objects of their unchanged sources.
    """
    _, former, later = _middles(old, new, is_not)
    others = _without(former, later), _without(later, former)
    before, after = ({_name(each): each for each in sources} for sources in others)
    if [len(before), len(after)] != list(map(len, others)):
        yield from _items(old, new, "Sources")
        return
    for name in before | after:
        if before.get(name) != after.get(name):
            yield f"Sources[{name}]", before.get(name, UNSET), after.get(name, UNSET)


def _without(items: Sequence[Any], shared: Sequence[Any]) -> list[Any]:
    """Return the items that are not among some objects, without a bytecode for each."""
    ids = set(map(id, shared))
    return list(compress(items, map(not_, map(ids.__contains__, map(id, items)))))


def _name(source: Any) -> str:
    """Return the name of a source as commands take it. An inactive entry may hold any value."""
    if not isinstance(source, Mapping):
        return ""
    name, peer = source.get("Name", ""), source.get("Peer")
    return f"peer:{peer}/{name}" if peer else str(name)
