"""A caller may leave at any moment, and takes nothing with it."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any

import pytest

from raftreg.dataplane.client import MeshClient
from raftreg.errors import RaftregError
from tests.client.rigs import fails, hangs
from tests.dataplane.client.rigs import (
    EAGER,
    NOBODY,
    PLAIN,
    Handler,
    at_rest,
    client,
    falls_silent,
    running,
    says,
)

Use = Callable[[MeshClient], Awaitable[object]]
#: Turns of the event loop after which a caller leaves; calls here are over before the last one.
TURNS = range(28)


async def chunks() -> AsyncIterator[bytes]:
    """A body that takes its time."""
    for _ in range(3):
        await asyncio.sleep(0)
        yield b"x"


async def get(mesh: MeshClient) -> object:
    """Reads a whole answer."""
    return await mesh.get("http://api/")


async def upload(mesh: MeshClient) -> object:
    """Sends a stream."""
    return await mesh.put("http://api/", data=chunks)


async def stream(mesh: MeshClient) -> object:
    """Reads an answer piece by piece."""
    async with mesh.stream("GET", "http://api/") as answer:
        return [chunk async for chunk in answer.chunks()]


async def wanting(use: Use, mesh: MeshClient) -> None:
    """A caller that takes failures as they come."""
    with suppress(RaftregError):
        await use(mesh)


@pytest.mark.parametrize("use", [get, upload, stream])
@pytest.mark.parametrize(
    "handler",
    [says([1] * 1000), fails(503, "no"), hangs, falls_silent],
    ids=["answers", "fails", "hangs", "falls_silent"],
)
async def test_at_every_turn(use: Use, handler: Handler) -> None:
    """Wherever a call stands when it is cancelled, it gives back all that it held."""
    settings: Any = {**EAGER, "Bulkhead": {"ConcurrentMax": 2, "QueueMax": 1}}
    async with running(handler) as api, client(api.address, NOBODY, settings=settings) as mesh:
        for turns in TURNS:
            async with asyncio.TaskGroup() as tasks:
                calls = [tasks.create_task(wanting(use, mesh)) for _ in range(3)]
                for _ in range(turns):
                    await asyncio.sleep(0)
                for call in calls:
                    call.cancel()
            assert at_rest(mesh)


async def test_waiting_for_a_place() -> None:
    """A cancelled call frees its place in the queue or in the bulkhead."""
    settings: Any = {**PLAIN, "Bulkhead": {"ConcurrentMax": 1, "QueueMax": 1, "WaitMax": "30s"}}
    script = (hangs, says(1))
    async with running(*script) as api, client(api.address, settings=settings) as mesh:
        async with asyncio.TaskGroup() as tasks:
            first = tasks.create_task(get(mesh))
            await api.came.wait()
            second = tasks.create_task(get(mesh))
            await asyncio.sleep(0)
            second.cancel()
            await asyncio.sleep(0)
            third = tasks.create_task(get(mesh))
            await asyncio.sleep(0)
            assert not third.done()
            first.cancel()
        assert third.result()
        assert at_rest(mesh)
