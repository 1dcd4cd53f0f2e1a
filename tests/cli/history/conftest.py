"""A server with history, and commands that run in Berlin's time zone."""

import time
from unittest.mock import AsyncMock

import pytest

from raftreg.client import RegistryClient
from raftreg.runtime.clock import SystemClock
from tests.cli.access.test_commands import Shell
from tests.server.conftest import running


@pytest.fixture(autouse=True)
def zone():
    """Sets the local zone."""
    with pytest.MonkeyPatch.context() as patch:

        def use(name):
            patch.setenv("TZ", name)
            time.tzset()

        use("CET-1CEST,M3.5.0,M10.5.0/3")
        yield use
    time.tzset()


@pytest.fixture(autouse=True)
def unprobed(monkeypatch):
    """Keeps `why` from connecting to the addresses that tests make up."""
    monkeypatch.setattr("raftreg_cli.history.why.probes_of", AsyncMock(return_value=None))


@pytest.fixture
async def server(tmp_path):
    async with running(SystemClock(), history_dir=tmp_path / "history") as found:
        yield found


@pytest.fixture
async def client(server):
    async with RegistryClient(server.url, timeout_s=40) as found:
        await found.history.settings(keeps_values=True)
        yield found


@pytest.fixture
def shell(server, client, tmp_path, monkeypatch):
    monkeypatch.setattr("raftreg_cli.kv.undo_offer._CHECK_S", 40)
    monkeypatch.setattr("raftreg_cli.kv.command._COUNT_S", 40)
    return Shell(server.url, tmp_path)
