"""Tasks that start while the agent runs and end by themselves, or with the agent."""

import asyncio
from collections.abc import Coroutine
from typing import Any

from raftreg.errors import NotProposed
from raftreg.runtime.background import run_logged


class BackgroundTasks:
    """Tasks that are cancelled when the agent stops.

    An unexpected error ends only its own task. In the agent's task group it would end the agent.
    """

    def __init__(self) -> None:
        self._group: asyncio.TaskGroup | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    def open(self, group: asyncio.TaskGroup) -> None:
        """Accept tasks from now on and run them in `group`."""
        self._group = group

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Start a task.

        Raises:
            NotProposed: The agent has not started, or is stopping.
        """
        if self._group is None:
            work.close()
            raise NotProposed("the agent is not running")
        task = self._group.create_task(run_logged("agent", work))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def close(self) -> None:
        """Cancel all tasks, wait for their end, and accept no more."""
        self._group = None
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
