"""Finds reference cycles, and closed connections that are still in memory."""

import asyncio
import gc
import importlib
import re
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from types import CoroutineType, FrameType, FunctionType, MethodType, TracebackType

import pytest
import uvloop

from raftreg.client.transport.pool import ConnectionPool

_CONNECTION = 0  #: a node of the graph, to which each connection leads
PACKAGES = ("raftreg", "raftreg_agent", "raftreg_cli")
_MAY_HAVE_KINDS = re.compile(
    r"^\s*class .*\(.*(Transport|[.\w]Protocol|Handler|Connection)|def connection_", re.MULTILINE
)

#: Cycles of other things: classes, msgspec's reading of one, aiohttp's route for an unknown path,
#: and a whole client. They count only if they hold a connection.
_OTHERS = re.compile(r"^type$|^_get_class_mro|\.SystemRoute$|\.RegistryClient$")


def kinds_of_connections() -> set[type]:
    """Return all of raftreg's protocols and transports for asyncio."""
    for package in PACKAGES:
        root = Path(importlib.import_module(package).__file__).parent
        for file in root.rglob("*.py"):
            if _MAY_HAVE_KINDS.search(file.read_text()):
                name = ".".join(file.relative_to(root.parent).with_suffix("").parts)
                importlib.import_module(name.removesuffix(".__init__"))
    kinds = [asyncio.BaseProtocol, asyncio.BaseTransport]
    for kind in kinds:
        kinds += kind.__subclasses__()
    return {kind for kind in kinds if kind.__module__.partition(".")[0] in PACKAGES}


class Connections:
    """Observes the life of all protocols and transports. `unused` has the kinds without one."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._kinds = kinds_of_connections()
        self.unused = set(self._kinds)
        self._lost: set[int] = set()
        for kind in self._kinds:
            monkeypatch.setattr(kind, "__init__", _after(self._made, kind.__init__))
            if issubclass(kind, asyncio.BaseProtocol):
                lost = _after(lambda each: self._lost.add(id(each)), kind.connection_lost)
                monkeypatch.setattr(kind, "connection_lost", lost)

    def _made(self, connection: object) -> None:
        self.unused.discard(type(connection))
        self._lost.discard(id(connection))

    def kept(self) -> list[str]:
        """Describe each closed connection that is still in memory, and what holds it."""
        objects = gc.get_objects()
        # A pool finds that an idle connection has ended at its next use, or when it expires.
        pooled = {
            id(connection)
            for pool in objects
            if type(pool) is ConnectionPool
            for idle in pool._idle.values()
            for connection in idle
        }
        lost = self._lost - pooled
        closed = [
            id(each)
            for each in objects
            if (type(each) in self._kinds and id(each) in lost)
            or (type(each) is uvloop.loop.TCPTransport and each.is_closing())
        ]
        if not closed:
            return []
        by_id = {id(each): each for each in objects}
        del objects
        graph = _graph(by_id)
        tasks = [id(each) for each in (*asyncio.all_tasks(), asyncio.get_running_loop())]
        paths = (_path(graph, tasks, each)[-9:] or [each] for each in closed)
        return _counted("kept", ([by_id.get(key) for key in path] for path in paths))


def _after(note: Callable[[object], None], method: Callable[..., None]) -> Callable[..., None]:
    def observed(self, *args, **options):
        note(self)
        method(self, *args, **options)

    return observed


def cycles() -> list[str]:
    """Collect the garbage, and describe its cycles."""
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    by_id = {id(each): each for each in gc.garbage}
    gc.garbage.clear()
    if not by_id:
        return []
    graph = _graph(by_id)
    for key, each in by_id.items():
        if isinstance(each, asyncio.BaseProtocol | asyncio.BaseTransport):
            graph[key].append(_CONNECTION)
    paths = (
        [by_id[key] for key in path]
        for path in _cycles(dict(graph))
        if not any(_OTHERS.search(_name(by_id[key])) for key in path)
        or _path(graph, path, _CONNECTION)
    )
    found = _counted("cycle", paths)
    each = None
    by_id.clear()
    gc.collect()
    return found


def _graph(by_id: dict[int, object]) -> dict[int, list[int]]:
    return {
        key: [id(other) for other in gc.get_referents(each) if id(other) in by_id]
        for key, each in by_id.items()
    }


def _cycles(graph: dict[int, list[int]]) -> Iterator[list[int]]:
    """Yield cycles that share no object."""
    for key in list(graph):
        if path := _path(graph, graph.pop(key, []), key):
            yield path
            for each in path:
                graph.pop(each, None)


def _path(graph: dict[int, list[int]], starts: list[int], goal: int | None) -> list[int]:
    """Return a shortest path to the goal; [] if there is none."""
    before, queue, path = dict.fromkeys(starts), deque(starts), []
    while queue and goal not in before:
        key = queue.popleft()
        new = [other for other in graph.get(key, ()) if other not in before]
        before.update(dict.fromkeys(new, key))
        queue += new
    while goal in before:
        path.insert(0, goal)
        goal = before[goal]
    return path


def _counted(label: str, paths: Iterable[list[object]]) -> list[str]:
    texts = Counter(
        " -> ".join(_name(each) for each in path if type(each) is not TracebackType)
        for path in paths
    )
    return [f"{label} ({count}): {text}" for text, count in texts.items()]


def _name(each: object) -> str:
    if type(each) is FrameType:
        file = "/".join(Path(each.f_code.co_filename).parts[-2:])
        return f"{each.f_code.co_name}() at {file}:{each.f_lineno}"
    if type(each) in (FunctionType, MethodType, CoroutineType):
        return each.__qualname__
    return f"{type(each).__module__}.{type(each).__qualname__}".removeprefix("builtins.")
