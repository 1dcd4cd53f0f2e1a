"""The load generator, against a server that stalls, and beside another generator."""

import asyncio
from itertools import groupby

import pytest

from bench.children import generate
from bench.generator import closed_loop
from bench.generator.jobs import Job, Tally
from tests.client.rigs import listening, says


async def test_a_sample_that_is_shorter_than_a_stall_still_has_a_rate():
    async def stalls(request):
        await asyncio.sleep(0.3)
        return await says(True)(request)

    async with listening(stalls) as address:
        job = Job(kind="path", path="/", address=address, connections=1, seconds=0.01, warmup_s=0)
        tally = await asyncio.to_thread(closed_loop.run, job)
    assert tally.per_s > 0


@pytest.mark.parametrize("kind", ["cas", "lock"])
@pytest.mark.parametrize("holds", [True, False])
async def test_a_condition_that_does_not_hold_is_a_failure(kind: str, holds: bool):
    async with listening(says(holds)) as address:
        job = Job(kind=kind, address=address, connections=1, seconds=0.01, warmup_s=0)
        tally = await asyncio.to_thread(closed_loop.run, job)
    assert (tally.answers > 0, list(tally.failures)) == (holds, [] if holds else ["false"])


@pytest.mark.system
async def test_generators_that_take_turns_send_in_separate_bursts():
    senders, turn = [], asyncio.Lock()

    async def notes(request):
        senders.append(request.path)
        return await says(True)(request)

    async with listening(notes) as address:
        load = {"address": address, "connections": 4, "seconds": 0.3, "warmup_s": 0}
        jobs = [Job(kind="path", path=path, takes_turns=True, **load) for path in ("/a", "/b")]
        tallies = await asyncio.gather(*(generate(job, Tally, turn=turn) for job in jobs))
    assert [tally.answers for tally in tallies] == [senders.count("/a"), senders.count("/b")]
    assert 2 <= len(list(groupby(senders))) <= 6
