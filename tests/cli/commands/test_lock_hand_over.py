"""Real programs under `raftreg lock`, and the blocking client, on a host that is drained."""

import asyncio
import os
import signal
import threading
from contextlib import AsyncExitStack

import pytest

from raftreg.client import LockOptions, RegistryClient, sync
from raftreg.core.reads import kv_get
from raftreg.runtime.clock import pause
from tests.agent.registry import agent_of, registry
from tests.agent.servers_rig import running
from tests.cli.conftest import Dev, command_line
from tests.support.waiting import eventually

#: A shell whose child needs a moment to stop. `mkdir` fails while another program runs.
_SERVICE = """mkdir busy || exit 99; echo started
sh -c 'trap "sleep 0.5; rmdir busy; exit" TERM; while :; do sleep 0.05; done'; :"""


@pytest.fixture
async def found():
    """A server, and the address of the agent n1 as `at_agent`."""
    async with (
        registry(session_ttl_min_s=1) as made,
        running(agent_of(made, lease_ttl_s=60.0)) as agent,
    ):
        await eventually(lambda: made.status("n1"))
        made.at_agent = agent.http_address
        yield made


async def drain(found, method="PUT"):
    async with RegistryClient([found.address]) as client:
        await client.request(method, "/v1/drain/n1")


@pytest.fixture
async def start(tmp_path):
    """Starts `raftreg lock` with a script."""

    async def end(process):
        if process.returncode is None:
            os.kill(process.pid, signal.SIGTERM)
        await process.communicate()

    async def begin(address, prefix, script, *options, **variables):
        process = await asyncio.create_subprocess_exec(
            *command_line("lock", "--ttl=10", *options, prefix, "--", "sh", "-c", script),
            env=Dev("", address).environment() | variables,
            cwd=tmp_path,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        stack.push_async_callback(end, process)
        return process

    async with AsyncExitStack() as stack:
        yield begin


@pytest.mark.system
async def test_a_service_is_handed_over_and_a_job_finishes(found, start, tmp_path):
    job = await start(
        found.at_agent, "job", "echo started; until [ -e done ]; do sleep 0.05; done", "--wait=0"
    )
    first = await start(found.at_agent, "service", _SERVICE, "--hand-over=0")
    for process in (job, first):
        assert await process.stdout.readline() == b"started\n"
    second = await start(found.address, "service", _SERVICE)
    await eventually(lambda: len(found.machine.state.sessions) == 3, 30)
    await drain(found)
    assert await second.stdout.readline() == b"started\n"
    assert b"is handed over" in await first.stderr.read()
    assert await first.wait() == 5
    (tmp_path / "done").touch()
    assert await job.wait() == 0


@pytest.mark.system
async def test_a_drained_host_takes_a_lock_only_by_an_exemption(found, start):
    await drain(found)
    waiting = await start(found.at_agent, "a", "true")
    assert b"waits until the maintenance" in await waiting.stderr.readline()
    others = [
        await start(found.at_agent, "b", "true", "--wait=0"),
        await start(found.at_agent, "c", "true", "--ignore-maint"),
        await start(found.at_agent, "d", "true", CONSUL_LOCK_HELD="true"),
    ]
    assert [await each.wait() for each in others] == [5, 0, 0]
    assert waiting.returncode is None
    await drain(found, "DELETE")
    assert await waiting.wait() == 0


async def test_blocking_work_keeps_its_lock_until_it_returns_and_then_runs_again(found, caplog):
    state, terms, told, may_return = found.machine.state, [], threading.Event(), threading.Event()

    def work(lock):
        terms.append(lock.session)
        while len(terms) == 1 and not lock.lost:
            pause(0.01)
        told.set()
        may_return.wait(30)
        return len(terms)

    client = sync.RegistryClient(found.at_agent)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        stack.push_async_callback(asyncio.to_thread, client.close)
        loop = group.create_task(asyncio.to_thread(client.lead, "k", work, LockOptions(ttl_s=3)))
        await eventually(lambda: terms)
        await drain(found)
        await eventually(told.is_set)
        holder = kv_get(state, "k").value.session
        may_return.set()
        await eventually(lambda: "waits until the maintenance" in caplog.text)
        waiting = kv_get(state, "k").value.session
        await drain(found, "DELETE")
    assert (holder, bool(waiting), loop.result()) == (terms[0], False, 2)
