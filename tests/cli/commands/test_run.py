"""`raftreg run`: a program is registered exactly while it runs."""

import asyncio
import os
import signal
import socket
import sys
from functools import partial

import pytest

from raftreg.client.api import RegistryClient
from tests.cli.conftest import Dev, command_line, free_address
from tests.support.ports import free_port
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

_WAIT_S_MAX = 30.0
#: Says that it runs, then waits for a signal.
_PROGRAM = (
    "import os, signal, sys, time; signal.signal(signal.SIGTERM, lambda *_: os._exit(17));"
    "print('running', flush=True)\nwhile True: time.sleep(0.05)"
)


async def _start(dev: Dev, *options: str, program: str = _PROGRAM) -> asyncio.subprocess.Process:
    return await asyncio.create_subprocess_exec(
        *command_line("run", *options, "--", sys.executable, "-c", program),
        env=dev.environment(),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
    )


async def _running(process: asyncio.subprocess.Process) -> None:
    assert process.stdout is not None
    async with asyncio.timeout(_WAIT_S_MAX):
        assert await process.stdout.readline() == b"running\n"


async def _until_instances(http: str, service: str, count: int) -> None:
    async with RegistryClient([http]) as client, asyncio.timeout(_WAIT_S_MAX):
        async for change in client.health.watch(service):
            if len(change.value) == count:
                return


async def test_registered_while_it_runs(dev: Dev) -> None:
    """The service is found while the program runs.

    SIGTERM reaches the program, and its exit code is returned.
    """
    process = await _start(dev, "--name", "runner", "--port", "77", "--no-check", "--tag", "t")
    await _running(process)
    await _until_instances(dev.http, "runner", 1)
    process.send_signal(signal.SIGTERM)
    assert await process.wait() == 17
    async with RegistryClient([dev.http]) as client:
        assert await client.health.service("runner") == []


async def test_its_check_decides_over_its_health(dev: Dev) -> None:
    """With --port and no listener the service is registered, and critical."""
    options = ("--name", "deaf", "--address", dev.address, "--port", "7")
    process = await _start(dev, *options, "--interval", "1s")
    await _running(process)
    await _until_instances(dev.http, "deaf", 1)
    async with RegistryClient([dev.http]) as client:
        assert await client.health.service("deaf", passing=True) == []
        checks = {each.type: each.check_id for each in await client.health.checks("deaf")}
        assert checks["tcp"] == "service:deaf"
    process.send_signal(signal.SIGTERM)
    assert await process.wait() == 17


async def test_the_program_runs_without_an_agent() -> None:
    """A warning says that the service is not registered."""
    nobody = Dev("127.0.0.1", f"{free_address()}:8500")
    program = "import sys; print('ran'); sys.exit(5)"
    process = await _start(nobody, "--name", "alone", program=program)
    out, err = await process.communicate()
    assert (process.returncode, out) == (5, b"ran\n")
    assert b"Traceback" not in err


async def test_a_crash_is_logged_and_in_the_history(dev: Dev, raftreg) -> None:
    """The program crashes once it is in discovery: the history records changes of the status."""
    program = "import os, time; print(os.getpid(), flush=True); time.sleep(600)"
    process = await _start(dev, "--name", "crasher", program=program)
    pid = int(await process.stdout.readline())
    await eventually(lambda: "passing" in raftreg("lookup", "crasher").out)
    os.kill(pid, signal.SIGKILL)
    _, err = await process.communicate()
    assert (process.returncode, b"program_failed" in err) == (137, True)
    history = partial(raftreg, "history", "--service", "crasher")
    await eventually(lambda: "failed with exit code 137" in history().out)


async def test_a_program_that_can_not_start(dev: Dev) -> None:
    """127, as shells have it, and nothing stays registered."""
    process = await asyncio.create_subprocess_exec(
        *command_line("run", "--name", "nothing", "--", "/no/such/program"),
        env=dev.environment(),
        stderr=asyncio.subprocess.PIPE,
    )
    _, err = await process.communicate()
    assert process.returncode == 127
    assert b"command not found" in err
    async with RegistryClient([dev.http]) as client:
        assert await client.health.service("nothing") == []


async def test_it_leaves_discovery_before_the_signal_and_is_gone_after_a_kill(dev: Dev) -> None:
    port = free_port()
    program = f"import socket; s = socket.create_server(('{dev.address}', {port})); {_PROGRAM}"
    options = ("--name", "leaver", "--port", str(port), "--drain", "1h")
    process = await _start(dev, *options, program=program)
    async with RegistryClient([dev.http]) as client:

        async def statuses_are(*expected: str) -> bool:
            checks = await client.health.checks("leaver")
            return sorted(each.status.value for each in checks) == [*expected]

        await eventually(lambda: statuses_are("passing", "passing"))
        process.terminate()
        await eventually(lambda: statuses_are("critical", "passing"))
        socket.create_connection((dev.address, port)).close()
        process.kill()
        await process.communicate()
        await _until_instances(dev.http, "leaver", 0)
