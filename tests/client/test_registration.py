"""`registered` with several holders, an agent that forgets, and health functions that fail."""

import asyncio
import sys
import tempfile
from contextlib import AsyncExitStack

import pytest

from raftreg.client import RegistryClient, registration, sync
from raftreg.model import Status
from tests.agent.servers_rig import running, servers, settings_for
from tests.support.waiting import until

WEB = {"Name": "web", "Port": 80}
WITH_TTL = WEB | {"Check": {"TTL": "300ms"}}
HOLDER = """
import sys
from raftreg.client.sync import RegistryClient
with RegistryClient(sys.argv[1]).registered({"Name": "web", "Port": 80}):
    print(flush=True)
    input()
"""


@pytest.fixture
async def address(tmp_path, monkeypatch):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    async with servers() as (server,), running(settings_for(server)) as agent:
        yield agent.http_address


@pytest.fixture
async def client(address):
    async with RegistryClient(address) as client:
        yield client


async def check_is(client, status, output=""):
    async def holds():
        check = (await client.agent.checks())["service:web"]
        return check.status is status and output in check.output

    await until(f"a {status.value} check", holds, poll_s=0.01)


async def test_only_the_last_holder_deregisters(client, tmp_path):
    first = AsyncExitStack()
    await first.enter_async_context(client.registered(WEB))
    async with client.registered(WEB):
        await first.aclose()
        assert await client.agent.service("web")
    assert not await client.agent.service("web")
    assert not list(tmp_path.glob("*.lock"))


async def test_a_killed_holder_does_not_count(client, address):
    pipe = asyncio.subprocess.PIPE
    other = await asyncio.create_subprocess_exec(
        sys.executable, "-c", HOLDER, address, stdin=pipe, stdout=pipe
    )
    try:
        assert await other.stdout.readline()
        async with client.registered(WEB):
            pass
        assert await client.agent.service("web")
    finally:
        other.kill()
        await other.communicate()
    async with client.registered(WEB):
        pass
    assert not await client.agent.service("web")


async def test_the_last_holder_deregisters_after_a_cleaner_removed_the_lock(client, tmp_path):
    async with client.registered(WEB):
        next(tmp_path.glob("*.lock")).unlink()
    assert not await client.agent.service("web")


async def test_it_works_without_a_directory_for_the_lock(client, monkeypatch, tmp_path):
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    async with client.registered(WEB):
        assert await client.agent.service("web")
    assert not await client.agent.service("web")


@pytest.mark.parametrize("check", [{}, {"Check": {"TCP": "127.0.0.1:1", "Interval": "1h"}}])
async def test_a_lost_registration_returns_with_any_check(client, monkeypatch, check):
    monkeypatch.setattr(registration, "CONFIRM_EVERY_S", 0.01)
    async with client.registered(WEB | check):
        await client.agent.deregister_service("web")
        await until("the registration", lambda: client.agent.service("web"), poll_s=0.01)


async def later(value):
    return value


@pytest.mark.parametrize(
    ("result", "status", "output"),
    [
        (lambda: True, Status.PASSING, ""),
        (lambda: False, Status.CRITICAL, ""),
        (lambda: "warning", Status.WARNING, ""),
        pytest.param(lambda: later(True), Status.PASSING, "", id="async"),
        (lambda: None, Status.CRITICAL, "returned None"),
        (lambda: 1 / 0, Status.CRITICAL, "ZeroDivisionError: division by zero"),
    ],
)
@pytest.mark.parametrize("blocking", [False, True])
async def test_results_of_a_health_function(client, address, result, status, output, blocking):
    other = Status.WARNING if status is Status.PASSING else Status.PASSING
    functions = [lambda: other]
    async with AsyncExitStack() as stack:
        registry = sync.RegistryClient(address) if blocking else client
        block = registry.registered(WITH_TTL, health=lambda: functions[-1]())  # noqa: PLW0108
        if blocking:
            await asyncio.to_thread(block.__enter__)
            stack.push_async_callback(asyncio.to_thread, registry.close)
            stack.push_async_callback(asyncio.to_thread, block.__exit__, None, None, None)
        else:
            await stack.enter_async_context(block)
        await check_is(client, other)
        functions.append(result)
        await check_is(client, status, output)
        functions.pop()
        await check_is(client, other)
    assert not await client.agent.service("web")


async def test_a_health_function_may_use_its_blocking_client(client, address):
    registry = sync.RegistryClient(address)
    block = registry.registered(WITH_TTL, health=lambda: "web" in registry.agent.services())
    await asyncio.to_thread(block.__enter__)
    await check_is(client, Status.PASSING)
    await asyncio.to_thread(block.__exit__, None, None, None)
    await asyncio.to_thread(registry.close)
