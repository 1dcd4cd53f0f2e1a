"""A fault in one connection costs that one."""

import asyncio

import pytest

from raftreg.dataplane.sidecar import isolated_tasks
from raftreg.dataplane.sidecar.isolated_tasks import IsolatedTaskGroup, always


async def test_one_task_falls_alone() -> None:
    """The others go on to their end."""
    reached = []

    async def falls() -> None:
        raise KeyError("a fault")

    async def works() -> None:
        await asyncio.sleep(0)
        reached.append(1)

    async with IsolatedTaskGroup() as tasks:
        fallen = tasks.create_task(falls())
        tasks.create_task(works())
    assert reached == [1]
    assert fallen.result() is None


async def test_endless_work_begins_again(monkeypatch: pytest.MonkeyPatch) -> None:
    """After a fault, and until it is cancelled."""
    monkeypatch.setattr(isolated_tasks, "RESTART_S", 0)
    times = []
    there = asyncio.Event()

    async def work() -> None:
        times.append(1)
        if len(times) > 2:
            there.set()
        raise KeyError("a fault")

    async with asyncio.TaskGroup() as tasks:
        task = tasks.create_task(always(work))
        await there.wait()
        task.cancel()
    assert task.cancelled()
