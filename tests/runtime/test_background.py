"""Loops that restart after an error."""

import asyncio
from contextlib import suppress

from raftreg.runtime import background


async def test_a_timeout_works_after_a_failed_task_group(monkeypatch):
    monkeypatch.setattr(background, "RESTART_AFTER_S", 0)
    runs = []

    async def fail():
        raise ValueError

    async def run():
        with suppress(TimeoutError):
            async with asyncio.timeout(0):
                await asyncio.Event().wait()
        runs.append(None)
        if len(runs) < 3:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(fail())

    await asyncio.gather(background.keep_running("loop", run), return_exceptions=True)
    assert len(runs) == 3
