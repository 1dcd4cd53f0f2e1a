"""A write that needs the node of a new host waits for its first registration."""

import asyncio
import json

import pytest

from raftreg_agent.registration.registrar import Registrar
from tests.sim.whole.run import OPERATOR

pytestmark = pytest.mark.parametrize("make_world", [0], indirect=True)


def writes(world, host, node):
    service = {"Verb": "set", "Node": node or host.name, "Service": {"Service": "web"}}
    return [
        world.send(host, "PUT", "session/create", {"Node": node}),
        world.send(host, "PUT", "txn", json.dumps([{"Service": service}]).encode()),
    ]


@pytest.mark.parametrize("operator", ["", OPERATOR], ids=["open", "tokens"])
def test_writes_wait_briefly_and_only_for_the_own_node(make_world, monkeypatch, operator):
    is_held, step = True, Registrar.step

    async def held(registrar):
        while is_held:  # noqa: ASYNC110 - each process has its own loop
            await asyncio.sleep(0.1)
        await step(registrar)

    def send(node):
        sent = [each for host in hosts for each in writes(world, host, node)]
        world.run(0.5)
        return sent

    monkeypatch.setattr(Registrar, "step", held)
    world = make_world(agents=1, operator=operator)
    hosts = world.leader(), world.followers()[0], world.agents["a1"]
    assert all(b"Missing node registration" in each.body for (each,) in send("other"))
    refused = send("")
    world.run(4)
    assert all(b"Missing node registration" in each.body for (each,) in refused)
    waiting = send("")
    assert not any(waiting)
    is_held = False
    world.run(1)
    assert {each.status for (each,) in waiting} == {200}
