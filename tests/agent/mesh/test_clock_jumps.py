"""Certificates that were signed while a clock was ahead are replaced once it is right again."""

import asyncio

import pytest

from raftreg.client import RegistryClient
from raftreg.runtime.clock import ManualClock, SystemClock
from raftreg_agent.mesh import certificates
from tests.agent.mesh.test_ca_routes import LEAF, ROOTS, get
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.server.mesh.test_ca_routes import verified
from tests.support.waiting import eventually

JUMP_S = 4 * 86_400


@pytest.mark.parametrize("agent_jumps", [False, True])
@pytest.mark.parametrize("root_is_older", [False, True])
async def test_a_leaf_and_a_root_from_the_future_are_issued_anew(
    monkeypatch: pytest.MonkeyPatch, *, agent_jumps: bool, root_is_older: bool
) -> None:
    """A sidecar that waits for a new leaf gets it."""
    at_server, at_agent = ManualClock(SystemClock().wall()), ManualClock(SystemClock().wall())
    jumping = [at_server, at_agent] if agent_jumps else [at_server]
    monkeypatch.setattr("tests.agent.registry.SystemClock", lambda: at_server)
    monkeypatch.setattr(certificates, "CLOCK_EVERY_S", 0.01)
    async with (
        registry() as found,
        running(agent_of(found), clock=at_agent) as app,
        RegistryClient([app.http_address]) as client,
        asyncio.TaskGroup() as tasks,
    ):
        if root_is_older:
            await get(client, ROOTS)
        for clock in jumping:
            clock.jump_wall(JUMP_S)
        index, early = await get(client, LEAF)
        waiting = tasks.create_task(get(client, LEAF, index=index, wait="30s"))
        await eventually(lambda: app.local.certificates.hub.count)
        for clock in jumping:
            clock.jump_wall(-JUMP_S)
        at_agent.advance(certificates.RETRY_S)
        _, leaf = await waiting
        assert leaf["ValidAfter"] < early["ValidAfter"]
        roots = found.machine.state.connect.roots
        assert len(roots) == (1 if root_is_older else 2)
        verified(leaf["CertPEM"], [root.certificate for root in roots])


async def test_a_clock_that_stays_behind_costs_the_servers_little() -> None:
    """Each leaf looks too early there."""
    clock = ManualClock(SystemClock().wall() - JUMP_S)
    async with registry() as found, running(agent_of(found), clock=clock) as app:
        serials = set()
        for _ in range(200):
            serials.add((await app.local.certificates.leaf("web"))["SerialNumber"])
            clock.advance(1.0)
        assert len(serials) == 9  # after 0, 1, 3, 7, 15, 31, 63, 123 and 183 s
