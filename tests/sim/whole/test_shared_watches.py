"""Watches that share a query at an agent are linearizable, also while leaders are lost."""

import asyncio
import json
from contextlib import suppress
from functools import partial

import pytest

from jepsen_like.client import NoResponse, NotSent
from raftreg.errors import RaftregError
from raftreg_agent.fastpath.shared_watches import SharedWatch
from tests.sim.whole.client import SimClient


class _Register:
    """A key whose versions are ordered by their index.

    Reads are linearizable if none returns an older version than an operation that ended before it
    began.
    """

    def __init__(self, world):
        self.world = world
        self.newest = self.watched = 1
        self.responses = 0
        self.too_old = []

    async def write(self):
        async with self.world.client(*self.world.servers.values(), attempt_timeout_s=0.3) as client:
            while True:
                with suppress(RaftregError):
                    value = str(self.world.timeline.now).encode()
                    written = await client.request("PUT", "/v1/kv/k", data=value)
                    self.newest = max(self.newest, written.index)
                await asyncio.sleep(self.world.rng.uniform(0, 0.5))

    async def watch(self, params, *, fast_path):
        world = self.world
        closing = SimClient(world.addresses(), lambda: world.timeline.now, lambda *_: None)
        async with world.client(world.agents["a1"]) as client:
            send = client.request if fast_path else partial(closing.request, "a1", timeout_s=9)
            while True:
                await asyncio.sleep(world.rng.uniform(0, 0.4))
                least, wait = self.newest, world.rng.choice(("50ms", "200ms", "2s"))
                with suppress(RaftregError, NoResponse, NotSent):
                    sent = {**params, "index": str(self.watched), "wait": wait}
                    self.check(await send("GET", "/v1/kv/k", params=sent), least)

    def check(self, response, least):
        if response.status == 200:
            found = json.loads(response.body)[0]["ModifyIndex"]
            self.too_old += [(found, least)] * (found < least)
            self.newest, self.watched = max(self.newest, found), max(self.watched, found)
            self.responses += 1


def run(world):
    """Watch over slow lines, so that many clients join while a response is on its way."""
    register = _Register(world)
    for server in world.servers:
        world.network.slow("a1", server, round_trip_s=0.2)
    world.spawn(register.write)
    for params in [{}, {"recurse": ""}] * 4:
        for fast_path in (False, True):
            world.spawn(partial(register.watch, params, fast_path=fast_path))
    world.run(5)
    return register


def test_no_watch_returns_an_overwritten_value(make_world):
    world = make_world(agents=1)
    register = run(world)
    world.network.cut_off(world.leader().name, clients=("a1",))
    world.run(4)
    world.network.heal()
    world.run(1)
    world.leader().kill()
    before = register.responses, register.watched
    world.run(5)
    assert register.too_old == []
    assert register.responses > before[0] + 16
    assert register.watched > before[1]


@pytest.mark.parametrize("make_world", [1], indirect=True)
def test_the_check_finds_a_response_that_is_given_to_late_clients(make_world, monkeypatch):
    def add(watch, watcher):
        (watch._early or watch._late)[watcher] = None

    monkeypatch.setattr(SharedWatch, "add", add)
    assert run(make_world(agents=1)).too_old
