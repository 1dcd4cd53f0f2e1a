"""Tasks that an agent starts for others, such as the sessions of Envoys."""

import asyncio
from typing import Any

import pytest

from raftreg.errors import NotProposed
from raftreg_agent.process.background_tasks import BackgroundTasks


async def test_an_error_ends_its_task_alone(eventually: Any) -> None:
    """The agent's task group, and with it the agent, goes on."""
    ended = []

    async def fail() -> None:
        raise ValueError("unexpected")

    async def wait() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.append("wait")

    tasks = BackgroundTasks()
    async with asyncio.TaskGroup() as group:
        tasks.open(group)
        tasks.start(wait())
        tasks.start(fail())
        await eventually(lambda: len(tasks._tasks) == 1)
        assert not ended
        await tasks.close()
    assert ended == ["wait"]


async def test_no_task_starts_before_the_agent() -> None:
    """Nor after its end."""
    work = asyncio.sleep(0)
    with pytest.raises(NotProposed):
        BackgroundTasks().start(work)
