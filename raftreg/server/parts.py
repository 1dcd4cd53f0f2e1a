"""Collects what the subjects of a server contribute: routes, tasks, rules and metrics.

A subject gets those that it needs as arguments of its `setup`. There is no registry that imports
fill, so mypy checks each dependency, and the list in `RegistryServer` shows their order.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import AsyncExitStack
from functools import partial

from aiohttp import web
from prometheus_client import CollectorRegistry
from prometheus_client.registry import Collector

from raftreg.http.operation import routes_of
from raftreg.runtime.background import keep_running
from raftreg.server.cluster.leadership import Duty, Leadership
from raftreg.server.problems.rule import Rule

type Loop = Callable[[], Coroutine[object, object, None]]


class Parts:
    """The contributions of all subjects. The `setup` of a subject adds to it.

    A task that fails is logged and started again, unless it is `essential`: then the server stops
    (`raftreg.runtime.background`).

    Args:
        leadership: Runs the duties.

    Attributes:
        registry: The metrics of the whole process.
    """

    def __init__(self, leadership: Leadership) -> None:
        self.registry = CollectorRegistry()
        self._leadership = leadership
        self._routes: list[web.RouteDef] = []
        self._wrappers: list[Callable[[web.RouteDef], web.RouteDef]] = []
        self._loops: dict[str, Loop] = {"duties of the leader": leadership.run}
        self._rules: list[Rule] = []
        self._starts: list[Callable[[], None]] = []
        self._stops = AsyncExitStack()

    # -- for subjects ----------------------------------------------------------------------------

    def routes(self, *groups: object) -> None:
        """Add the routes that the methods of these objects declare."""
        self.add_routes(routes_of(*groups))

    def add_routes(self, routes: Iterable[web.RouteDef]) -> None:
        """Add routes that no method declares."""
        self._routes += routes

    def wrap_routes(self, wrap: Callable[[web.RouteDef], web.RouteDef]) -> None:
        """Let a function replace the routes of all subjects."""
        self._wrappers.append(wrap)

    def loop(self, name: str, run: Loop, *, essential: bool = False) -> None:
        """Run a task on every server, from the start to the stop."""
        self._loops[name] = run if essential else partial(keep_running, name, run)

    def duty(self, name: str, run: Duty, *, essential: bool = False) -> None:
        """Run a task in each term in which this server leads."""
        self._leadership.while_leading(
            run if essential else lambda term: keep_running(name, partial(run, term))
        )

    def problems(self, *rules: Rule) -> None:
        """Add rules by which the leader finds problems."""
        self._rules += rules

    def metrics(self, *collectors: Collector) -> None:
        """Add collectors of metrics."""
        for collector in collectors:
            self.registry.register(collector)

    def on_start(self, start: Callable[[], None]) -> None:
        """Call a function when the HTTP port is open."""
        self._starts.append(start)

    def on_stop(self, stop: Callable[[], Awaitable[None]]) -> None:
        """Call a function when the tasks have ended. Later subjects stop first."""
        self._stops.push_async_callback(stop)

    # -- for the server --------------------------------------------------------------------------

    def all_routes(self) -> list[web.RouteDef]:
        """Return the routes, in the order in which they were added."""
        routes = self._routes
        for wrap in self._wrappers:
            routes = list(map(wrap, routes))
        return routes

    def all_rules(self) -> list[Rule]:
        """Return the rules by their section, and within it in the order of their subjects."""
        return sorted(self._rules, key=lambda rule: rule.section)

    def start(self) -> None:
        """Call the functions of `on_start`."""
        for start in self._starts:
            start()

    async def run(self) -> None:
        """Run all tasks until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for name, run in self._loops.items():
                tasks.create_task(run(), name=name)

    async def stop(self) -> None:
        """Call the functions of `on_stop`, once."""
        await self._stops.aclose()
