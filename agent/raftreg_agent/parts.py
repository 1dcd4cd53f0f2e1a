"""The shared context of an agent's subjects, and their contributions.

Each subject has a function `setup(context, parts, ...)`, whose further arguments are the subjects
that it needs. `LocalAgent` and `AgentApp` are the lists of these calls.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from random import Random
from typing import Any

from aiohttp import web
from prometheus_client import CollectorRegistry
from prometheus_client.registry import Collector

from raftreg.config import AgentSettings
from raftreg.http.operation import routes_of
from raftreg.problems import Problem, Problems
from raftreg.runtime.background import keep_running
from raftreg.runtime.clock import Clock
from raftreg_agent.process.reloading import Apply, SettingsReloader


@dataclass(frozen=True)
class Context:
    """The parts of an agent that all its subjects share.

    Attributes:
        settings: The settings with which the process has started.
        clock: Source of time.
        rng: Source of jitter and ids.
        problems: What is wrong on this host now.
    """

    settings: AgentSettings
    clock: Clock
    rng: Random
    problems: Problems = field(default_factory=Problems)

    @property
    def data_dir(self) -> Path | None:
        """The data directory; None if nothing is stored."""
        return Path(self.settings.data_dir) if self.settings.data_dir else None

    def wall_ms(self) -> int:
        """Return milliseconds since the Unix epoch."""
        return int(self.clock.wall() * 1000)


class Parts:
    """The contributions of the subjects of `LocalAgent`, and the tasks that run them.

    Attributes:
        tasks: Owns the tasks, from `open` on.
    """

    tasks: asyncio.TaskGroup

    def __init__(self, context: Context) -> None:
        self._problems = context.problems
        self._loops: list[tuple[str, Callable[[], Awaitable[None]]]] = []
        self._reloaded: list[tuple[Collection[str], Apply]] = []
        self._stopping: list[Callable[[], None]] = []
        self._running: list[asyncio.Task[None]] = []

    # -- for subjects --------------------------------------------------------------------------

    def loop(self, name: str, run: Callable[[], Awaitable[None]]) -> None:
        """Add a loop that runs as long as the agent. After an error it starts again."""
        self._loops.append((name, run))

    def problems(self, *sources: Callable[[], Iterable[Problem]]) -> None:
        """Add functions that return present problems of this host."""
        for source in sources:
            self._problems.add_source(source)

    def on_reload(self, names: Collection[str], apply: Apply) -> None:
        """Call a function when a reload has changed one of these settings."""
        self._reloaded.append((names, apply))

    def on_stop(self, callback: Callable[[], None]) -> None:
        """Add a callback that ends waiting requests when the agent begins to stop."""
        self._stopping.append(callback)

    def spawn(self, name: str, work: Coroutine[Any, Any, None]) -> None:
        """Start a task now, which ends with the loops. An error in it ends the agent."""
        self._running.append(self.tasks.create_task(work, name=name))

    # -- for the agent -------------------------------------------------------------------------

    def follow(self, reloader: SettingsReloader) -> None:
        """Let a reloader call the functions of `on_reload`."""
        for names, apply in self._reloaded:
            reloader.on(names, apply)

    def open(self, tasks: asyncio.TaskGroup) -> None:
        """Accept tasks from now on."""
        self.tasks = tasks

    def start_loops(self) -> None:
        """Start the loops, in the order in which they were added."""
        for name, run in self._loops:
            self.spawn(name, keep_running(name, run))

    def begin_stop(self) -> None:
        """Call the callbacks of `on_stop`."""
        for callback in self._stopping:
            callback()

    async def end_tasks(self) -> None:
        """Cancel the loops and the tasks of `spawn`, and wait for their end."""
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)
        self._running.clear()


class AppParts(Parts):
    """The contributions of the subjects of `AgentApp`, which include routes and metrics.

    Attributes:
        route_table: The routes. The first matching one counts.
        registry: Has the collectors.
    """

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self.route_table: list[web.RouteDef] = []
        self.registry = CollectorRegistry()

    def routes(self, *groups: object) -> None:
        """Add the routes that the methods of these objects declare."""
        self.add_routes(routes_of(*groups))

    def add_routes(self, routes: Iterable[web.RouteDef]) -> None:
        """Add routes that no method declares."""
        self.route_table += routes

    def metrics(self, *collectors: Collector) -> None:
        """Add collectors of metrics."""
        for collector in collectors:
            self.registry.register(collector)
