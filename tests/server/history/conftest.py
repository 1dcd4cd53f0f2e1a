"""A server with a history, whose clock is moved by hand."""

import pytest

from raftreg.runtime.clock import ManualClock
from raftreg.server.history import recorder
from tests.server.conftest import running


@pytest.fixture(autouse=True)
def _patient(monkeypatch):
    """A slow disk must not change the responses."""
    monkeypatch.setattr(recorder, "QUERY_S", 60)


@pytest.fixture
async def api(tmp_path):
    async with running(ManualClock(), tmp_path / "history", lease_ttl_s=3600) as server:
        yield server
