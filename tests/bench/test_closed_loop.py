"""The load generator, against a server that stalls."""

from __future__ import annotations

import asyncio

from bench.generator import closed_loop
from bench.generator.jobs import Job
from tests.client.rigs import listening, says


async def test_a_sample_that_is_shorter_than_a_stall_still_has_a_rate():
    async def stalls(request):
        await asyncio.sleep(0.3)
        return await says(True)(request)

    async with listening(stalls) as address:
        job = Job(kind="path", path="/", address=address, connections=1, seconds=0.01, warmup_s=0)
        tally = await asyncio.to_thread(closed_loop.run, job)
    assert tally.per_s > 0
