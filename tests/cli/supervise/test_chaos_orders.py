"""`raftreg run` and `proxy` kill and pause programs as ordered, and nothing stays paused."""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Any

import aiohttp
import msgspec
import psutil
import pytest
from aiohttp import web

from raftreg.core.config.entries.chaos import Fault, FaultKind
from raftreg.errors import NotFound
from raftreg.listening import AppRunner
from raftreg.mesh.chaos.orders import REFUSED_S, Order
from raftreg.runtime.clock import SystemClock
from raftreg_cli.supervise.chaos_orders import OrderFollower, holds_raftreg
from raftreg_cli.supervise.child import Child
from tests.cli.conftest import Dev, command_line
from tests.support.processes import runs
from tests.support.waiting import eventually

pytestmark = pytest.mark.system

_WAIT_S_MAX = 30.0
#: Starts a descendant, says both numbers, and waits.
_PROGRAM = """
import os, subprocess, sys, time
child = subprocess.Popen([sys.executable, "-c", "import time; time.sleep(100)"],
    stdout=subprocess.DEVNULL)
print(os.getpid(), child.pid, flush=True)
time.sleep(100)
"""


class Agent:
    """Stands for the agent: it accepts registrations and answers requests for orders."""

    def __init__(self) -> None:
        self.orders: list[dict[str, Any]] = []
        self.asked: list[dict[str, str]] = []
        self.http = ""
        self.runner: AppRunner | None = None

    async def stop(self) -> None:
        """Close the port."""
        if self.runner is not None:
            await self.runner.cleanup()
            self.runner = None

    def order(self, kind: FaultKind, for_ms: int = 10_000) -> None:
        """Order a fault until further notice."""
        order = Order(experiment="7", instance="w", fault=Fault(kind=kind), for_ms=for_ms)
        self.orders = [order]

    async def answer(self, request: web.Request) -> web.Response:
        """Answer at once, as if the orders had just changed."""
        self.asked.append(dict(request.query))
        await asyncio.sleep(0.05)
        return web.Response(body=msgspec.json.encode(self.orders), content_type="application/json")


@asynccontextmanager
async def agent(behind: str = "") -> AsyncIterator[Agent]:
    """Run the stand-in on a loopback port. Requests for anything but orders go to `behind`."""
    found, app = Agent(), web.Application()
    app.router.add_get("/v1/agent/chaos/orders", found.answer)

    async def accept(request: web.Request) -> web.Response:
        if not behind:
            return web.json_response(False if "/hold/" in request.path else {})
        url, body = f"{behind}{request.path_qs}", await request.read()
        async with (
            aiohttp.ClientSession() as session,
            session.request(request.method, url, headers=request.headers, data=body) as response,
        ):
            headers = {k: v for k, v in response.headers.items() if k.startswith("X-")}
            return web.Response(
                status=response.status,
                body=await response.read(),
                headers=headers,
                content_type=response.content_type,
            )

    app.router.add_route("*", "/{path:.*}", accept)
    runner = found.runner = AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    found.http = f"127.0.0.1:{runner.addresses[0][1]}"
    try:
        yield found
    finally:
        await found.stop()


class Ran:
    """A program under `raftreg run`."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self.process = process
        self.pids: list[int] = []

    async def started(self) -> list[int]:
        """Return the numbers of the program and its descendant, once they run."""
        assert self.process.stdout is not None
        async with asyncio.timeout(_WAIT_S_MAX):
            self.pids = [int(word) for word in (await self.process.stdout.readline()).split()]
        assert self.pids, "it has ended"
        return self.pids

    def are(self, status: str) -> bool:
        """Return whether the program and its descendant have a status."""
        stopped = [psutil.Process(pid).status() == psutil.STATUS_STOPPED for pid in self.pids]
        return all(each is (status == "stopped") for each in stopped)

    def guard(self) -> int:
        """Return the number of the guard."""
        (found,) = [
            each.pid
            for each in psutil.Process(self.process.pid).children()
            if any("pause_guard" in word for word in each.cmdline())
        ]
        return found


@asynccontextmanager
async def run(
    http: str, *options: str, command: Sequence[str] = ("run", "--name", "w")
) -> AsyncIterator[Ran]:
    """Run the program, and end everything that was started."""
    process = await asyncio.create_subprocess_exec(
        *command_line(*command, *options, "--", sys.executable, "-c", _PROGRAM),
        env=Dev("127.0.0.1", http).environment(),
        stdout=asyncio.subprocess.PIPE,
    )
    ran = Ran(process)
    try:
        await ran.started()
        yield ran
    finally:
        if process.returncode is None:
            process.send_signal(signal.SIGTERM)
        await process.wait()
        for pid in ran.pids:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        await process.communicate()  # closes the pipe, which descendants may have kept open


async def test_a_program_is_paused_with_its_descendants_while_it_is_ordered() -> None:
    """It goes on when the order is withdrawn."""
    async with agent() as found, run(found.http) as ran:
        found.order(FaultKind.PAUSE)
        await eventually(lambda: ran.are("stopped"))
        found.orders = []
        await eventually(lambda: ran.are("running"))
        assert found.asked[-1]["able"] == "pause"


@pytest.mark.parametrize("victim", ["run", "guard", "agent"])
async def test_a_paused_program_goes_on_when_a_process_dies(victim: str) -> None:
    """Whichever of them is killed."""
    async with agent() as found, run(found.http) as ran:
        found.order(FaultKind.PAUSE, for_ms=2000 if victim == "agent" else 10_000)
        await eventually(lambda: ran.are("stopped"))
        if victim == "run":
            ran.process.kill()
            await eventually(lambda: not psutil.pid_exists(ran.pids[0]) or ran.are("running"))
        elif victim == "guard":
            found.orders = []
            os.kill(ran.guard(), signal.SIGKILL)
            await eventually(lambda: ran.are("running"))
        else:
            await found.stop()
            await eventually(lambda: ran.are("running"))


async def test_a_paused_program_goes_on_without_its_parent_and_the_guard() -> None:
    """Both are killed at the same moment. A second guard is left."""
    async with agent() as found, run(found.http) as ran:
        found.order(FaultKind.PAUSE)
        await eventually(lambda: ran.are("stopped"))
        guard = ran.guard()
        ran.process.send_signal(signal.SIGSTOP)  # so that it can't notice the end of the guard
        os.kill(guard, signal.SIGKILL)
        await eventually(lambda: ran.are("running"))
        ran.process.kill()
        await eventually(lambda: not psutil.pid_exists(ran.pids[0]))


async def test_a_paused_program_can_be_ended() -> None:
    """SIGTERM reaches it although the fault is still ordered."""
    async with agent() as found, run(found.http) as ran:
        found.order(FaultKind.PAUSE)
        await eventually(lambda: ran.are("stopped"))
        ran.process.send_signal(signal.SIGTERM)
        async with asyncio.timeout(_WAIT_S_MAX):
            assert await ran.process.wait() == 128 + signal.SIGTERM


@pytest.mark.parametrize("ends", ["order", "SIGTERM", "SIGKILL"])
async def test_a_program_of_a_sidecar_is_paused(dev: Dev, ends: str) -> None:
    """It goes on when the order is withdrawn, and when the sidecar ends."""
    command = ("proxy", "--service", "w", "--proxy-port", "-1")
    async with aiohttp.ClientSession() as session:
        url = f"http://{dev.http}/v1/agent/service/register"
        await session.put(url, json={"Name": "w", "Port": 1}, raise_for_status=True)
    async with agent(f"http://{dev.http}") as found, run(found.http, command=command) as ran:
        found.order(FaultKind.PAUSE)
        await eventually(lambda: ran.are("stopped"))
        assert "pause" in {each.get("able") for each in found.asked}
        if ends == "order":
            found.orders = []
            await eventually(lambda: ran.are("running"))
        elif ends == "SIGTERM":
            ran.process.send_signal(signal.SIGTERM)
            async with asyncio.timeout(_WAIT_S_MAX):
                assert await ran.process.wait() == 128 + signal.SIGTERM
        else:
            ran.process.kill()
            await eventually(lambda: not psutil.pid_exists(ran.pids[0]) or ran.are("running"))


async def test_a_program_is_killed_once_and_started_again() -> None:
    """The same order does not hit the new process."""
    async with agent() as found, run(found.http, "--restart") as ran:
        first = ran.pids[0]
        found.order(FaultKind.KILL)
        second = (await ran.started())[0]
        assert second != first
        asked = len(found.asked)
        await eventually(lambda: len(found.asked) > asked + 5)
        assert runs(second)
        assert found.asked[-1]["able"] == "kill,pause"
        assert found.asked.count({"instance": "w", "killed": "7"}) == 1


async def test_the_inner_of_two_processes_kills(dev: Dev) -> None:
    """A sidecar under `raftreg run --restart` ends with its program, and both are started again."""
    outer = ("run", "--name", "w", "--restart", "--")
    inner = command_line("proxy", "--service", "w", "--proxy-port", "-1")
    async with (
        agent(f"http://{dev.http}") as found,
        run(found.http, command=(*outer, *inner)) as ran,
    ):
        first = ran.pids[0]
        await eventually(lambda: "kill,pause" in {each.get("able") for each in found.asked})
        found.order(FaultKind.KILL)
        await eventually(lambda: not psutil.pid_exists(first))
        found.orders = []
        assert (await ran.started())[0] != first


async def test_a_response_that_is_no_order_does_no_harm() -> None:
    """The program goes on, and the next order counts."""
    async with agent() as found, run(found.http) as ran:
        found.orders = [{"Experiment": 7}]
        await eventually(lambda: len(found.asked) > 1)
        found.order(FaultKind.PAUSE)
        await eventually(lambda: ran.are("stopped"))


async def test_without_restart_a_kill_is_refused() -> None:
    """The order is ignored even if the leader should send it."""
    async with agent() as found, run(found.http) as ran:
        found.order(FaultKind.KILL)
        await eventually(lambda: len(found.asked) > 10)
        assert ran.process.returncode is None


async def test_parts_of_raftreg_are_never_hit() -> None:
    """A program that has started a sidecar is left alone, and the leader does not count on it."""
    asked: list[Mapping[str, str]] = []

    async def ask(params: Mapping[str, str]) -> bytes:
        asked.append(params)
        return b"[]"

    for words, expected in ((("proxy",), False), (("/usr/bin/raftreg", "proxy"), True)):
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", "import time; time.sleep(100)", *words)
        )
        await eventually(lambda pid=process.pid: len(psutil.Process(pid).cmdline()) > 3)
        assert holds_raftreg(process.pid) is expected
        program = Child(process)
        command = ("sh", "-c", "raftreg proxy")
        follower = OrderFollower(
            ask, SystemClock(), lambda: "w", command, lambda found=program: found, restarts=True
        )
        async with asyncio.TaskGroup() as tasks:
            await follower._step(tasks)
        assert any("able" in each for each in asked) is not expected
        asked.clear()
        process.kill()
        await process.wait()


async def test_the_program_is_not_searched_while_experiments_are_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def ask(params: Mapping[str, str]) -> bytes:
        raise NotFound("this host has not agreed")

    follower = OrderFollower(ask, SystemClock(), lambda: "w", ("web",), lambda: None, restarts=True)
    monkeypatch.setattr(follower, "_holds_raftreg", pytest.fail)
    async with asyncio.TaskGroup() as tasks:
        assert await follower._step(tasks) == REFUSED_S
