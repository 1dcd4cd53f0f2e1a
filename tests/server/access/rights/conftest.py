"""Fixtures for the properties of permissions."""

import asyncio

import pytest

from raftreg.server.chaos.leader import ChaosLeader
from raftreg.server.coordinates.updates import CoordinateQueue
from raftreg.server.drains.keeper import DrainKeeper
from raftreg.server.rollout.leader import RolloutLeader
from raftreg_agent.coordinates import CoordinateKeeper
from raftreg_agent.mesh.xds import routes as xds_routes
from raftreg_agent.registration.drains import HostDrains


@pytest.fixture(autouse=True)
def only_requests_write(monkeypatch):
    """Stop the loops that write rows by themselves. Coordinates stay in their queue."""

    async def idle(*_):
        await asyncio.Event().wait()

    for part in (ChaosLeader, CoordinateKeeper, CoordinateQueue, DrainKeeper, RolloutLeader):
        monkeypatch.setattr(part, "run", idle)
    monkeypatch.setattr(HostDrains, "take", lambda *_: None)


@pytest.fixture(autouse=True)
def envoy_does_not_wait(monkeypatch):
    """Answer 304 at once if Envoy's resources are not ready."""
    monkeypatch.setattr(xds_routes, "WAIT_S", 0.0)
