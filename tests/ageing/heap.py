"""Finds all that raftreg's objects, modules and coroutines hold, without a list of them."""

import asyncio
import gc
import logging
import re
import sys
from collections import Counter, deque
from dataclasses import dataclass, field
from types import CodeType, CoroutineType, FrameType, FunctionType, ModuleType

import msgspec

from raftreg.caches import Cache

_CONTAINERS = (dict, list, set, frozenset, deque, tuple)
#: These hold nothing, or lead to all other objects of the process.
_ENDS = (int, ModuleType, type, CodeType, FrameType, asyncio.AbstractEventLoop, logging.Logger)


@dataclass
class Census:
    """The content of each place. A place is an attribute, such as `Catalog.nodes`, or a variable.

    Attributes:
        items: Items of all containers below it. The place `Catalog()` counts the instances.
        marks: The matches of a pattern in all texts below it.
    """

    items: Counter[str] = field(default_factory=Counter)
    marks: dict[str, set[str]] = field(default_factory=dict)


def census(mark, limited=(), packages=("raftreg",)):
    """Read all objects of the modules whose names start with one of `packages`.

    The result lacks the objects that only the places `limited`, or caches without expiry, hold.
    """
    gc.collect()
    own = [("", each) for each in gc.get_objects() if _owner(each, packages)]
    roots = [
        (f"{name}.{variable}", value)
        for name, module in list(sys.modules.items())
        if name.startswith(packages)
        for variable, value in vars(module).items()
        if not variable.startswith("__")
    ]
    roots += (each for each in own if isinstance(each[1], CoroutineType))

    def is_limited(place, value):
        return place in limited or (isinstance(value, Cache) and not value._expires)

    found, walk = Census(), _Walk(mark, packages)
    skipped = walk(roots, found, is_limited)
    walk(skipped, Census(), lambda *_: False)
    walk(own, found, is_limited)  # those that only a library or the event loop holds
    return found


class _Walk:
    """Visits each object once, breadth first, so that the nearest place gets a shared one."""

    def __init__(self, mark, packages):
        self._mark, self._packages, self._seen = re.compile(mark), packages, set()

    def __call__(self, places, found, skips):
        pending, skipped = deque(places), []
        while pending:
            place, value = pending.popleft()
            if skips(place, value):
                skipped.append((place, value))
            elif isinstance(value, str | bytes | bytearray):
                text = value if isinstance(value, str) else value.decode("latin-1")
                if marks := self._mark.findall(text):
                    found.marks.setdefault(place, set()).update(marks)
            elif id(value) not in self._seen and not isinstance(value, _ENDS):
                self._seen.add(id(value))
                pending += self._visit(place, value, found)
        return skipped

    def _visit(self, place, value, found):
        """Count an object, and return the places and values below it."""
        if isinstance(value, Cache):
            return [(f"cache {value.name}", each) for each in vars(value).values()]
        if owner := _owner(value, self._packages):
            found.items[f"{owner}()"] += 1
            return [(f"{owner}.{name}", each) for name, each in _variables(value)]
        if isinstance(value, CoroutineType) or str(type(value).__module__).startswith("tests."):
            return []
        found.items[place] += len(value) if isinstance(value, _CONTAINERS) else 0
        return [(place, each) for each in _parts(value)]


def _owner(value, packages):
    """Return the name of an object or a coroutine of the packages; "" for others, and for rows."""
    kind = type(value)
    if kind is CoroutineType:
        module = value.cr_frame.f_globals["__name__"] if value.cr_frame else ""
        return value.__qualname__ if module.startswith(packages) else ""
    is_own = str(kind.__module__).startswith(packages)
    return kind.__name__ if is_own and not issubclass(kind, (msgspec.Struct, *_CONTAINERS)) else ""


def _variables(owner):
    if isinstance(owner, CoroutineType):  # `f_locals` would keep their present values
        return [("locals", each) for each in gc.get_referents(owner)]
    slots = (name for kind in type(owner).__mro__ for name in vars(kind).get("__slots__", ()))
    attributes = getattr(owner, "__dict__", {})
    return [
        *attributes.items(),
        *((name, getattr(owner, name, None)) for name in slots if name != "__weakref__"),
    ]


def _parts(value):
    if isinstance(value, FunctionType):
        return [*(value.__closure__ or ()), vars(value)]
    if isinstance(value, msgspec.Struct):
        return msgspec.structs.astuple(value)
    return [*gc.get_referents(value), *(value if isinstance(value, dict) else ())]
