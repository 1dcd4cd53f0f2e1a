"""`raftreg run`: runs a program that is registered as a service while it runs."""

import asyncio
import os
from collections.abc import Callable, Coroutine, Mapping, Sequence

import click
import msgspec
import structlog

from raftreg.client.liveness import program_check
from raftreg.mesh.chaos.orders import ORDERS_PATH
from raftreg_agent.process.notify import STOPPING, sd_notify
from raftreg_cli.call import Call, with_patient_client
from raftreg_cli.commands.definition import ServiceOptions, service_options
from raftreg_cli.durations import DURATION
from raftreg_cli.harms import harmless
from raftreg_cli.processes import logs
from raftreg_cli.supervise import child, readiness
from raftreg_cli.supervise.chaos_orders import OrderFollower, is_raftreg
from raftreg_cli.supervise.instance import Instance
from raftreg_cli.supervise.restarts import PARENT_VARIABLE

#: Time limit of a request for orders.
ORDERS_DEADLINE_S = 5.0
#: Waits before a program is started again.
RESTART_S_MIN = 1.0
RESTART_S_MAX = 30.0
#: Exit codes of success, and of a program that can't be started.
FINAL_CODES = frozenset({0, 126, 127})
_log = structlog.get_logger(__name__)


@click.command()
@service_options
@click.option("--restart", is_flag=True, help="Restart the program if it fails.")
@click.option(
    "--drain",
    "drain_s",
    type=DURATION,
    default="2s",
    show_default=True,
    help="Time between leaving discovery and signalling a program that has a --port.",
)
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@harmless
@with_patient_client
async def run(
    call: Call,
    command: tuple[str, ...],
    restart: bool,
    drain_s: float,
    service: ServiceOptions | None,
) -> int:
    """Run a program, registered as a service while it runs.

    \b
    raftreg run --name web --port 8080 --check-http http://127.0.0.1:8080/health -- ./web

    The program starts at once. If the agent can't be reached, registration is retried until it
    succeeds. The instance enters discovery when its checks pass.
    If another `raftreg run` has its id, it gets the next of ID.2, ID.3 and so on.

    Signals are forwarded to the program; before one that ends it, the instance leaves discovery.
    When the program ends, the service is deregistered, and raftreg exits with the program's code.
    See docs/guides/deploying.md.

    With --restart a program that fails is restarted, with a backoff from 1 to 30 seconds. It is not
    restarted if it exited with code 0, could not be started, or was asked to stop.

    If the host allows chaos experiments, they may pause the program. With --restart, or Restart= in
    the systemd unit of this command, they may also kill it.
    """  # noqa: D301  # click reads the \b
    if service is None:
        raise click.UsageError("give the service a --name")
    logs.configure("text", "warning")
    instance = Instance(call.client, service)
    await instance.register_first()

    async def announce() -> None:
        instance.report(program_check.RUNNING)
        is_called = bool(service.port) or "--local-port" in command
        has_sidecar = is_called and is_raftreg(command) and "proxy" in command[:4]
        await readiness.notify_when_usable(
            call.client.request, lambda: instance.id, has_sidecar=has_sidecar
        )

    program = _Program(
        command, instance, announce, restarts=restart, drain_s=drain_s if service.port else 0.0
    )

    async def ask(params: Mapping[str, str]) -> bytes:
        response = await call.client.request(
            "GET", ORDERS_PATH, params=params, deadline_s=ORDERS_DEADLINE_S, repeat_s=0.0
        )
        return response.body

    orders = OrderFollower(
        ask,
        call.client.clock,
        lambda: instance.id,
        command,
        lambda: program.child,
        restarts=restart,
    )
    async with asyncio.TaskGroup() as group:
        holding = group.create_task(instance.hold())
        others = [group.create_task(each) for each in (instance.keep(), orders.run())]
        code = await program.run()
        for task in others:
            task.cancel()
        await instance.deregister()
        holding.cancel()  # only now may another program take the id
    return code


class _Program:
    """A program that is started again if it fails.

    Args:
        command: Program and its arguments.
        instance: Gets the state of the program.
        announce: Puts the instance into discovery after a start.
        restarts: Whether it is started again.
        drain_s: Time between leaving discovery and the signal that ends the program.

    Attributes:
        child: The running program; None between two starts.
    """

    def __init__(
        self,
        command: Sequence[str],
        instance: Instance,
        announce: Callable[[], Coroutine[None, None, None]],
        *,
        restarts: bool,
        drain_s: float,
    ) -> None:
        self._instance = instance
        self._announce = announce
        self._drain_s = drain_s
        self._command = command
        self._restarts = restarts
        self.child: child.Child | None = None

    async def run(self) -> int:
        """Run the program; return the exit code of its last run."""
        clock, wait_s = asyncio.get_running_loop().time, RESTART_S_MIN
        variables = {PARENT_VARIABLE: str(os.getpid())} if self._restarts else {}
        variables[program_check.OWNER_VARIABLE] = msgspec.json.encode(self._instance.owner).decode()
        while True:
            began_s = clock()
            async with child.started(self._command, extra_env=variables) as program:
                self.child = program
                code = await self._supervise(program)
                self.child = None
            await program.note_end(self._command[0])
            if program.ending or code in FINAL_CODES:
                return code
            if not self._restarts:
                _log.warning("program_failed", code=code)
                self._instance.report(program_check.EXITED.format(code))
                if self._instance.id:  # the history tells a crash from a planned stop by this
                    await self._instance.reported()
                return code
            wait_s = RESTART_S_MIN if clock() - began_s > RESTART_S_MAX else wait_s
            self._instance.report(program_check.FAILED)
            _log.warning("program_failed", code=code, restart_in_s=wait_s)
            if await _asked_to_end(wait_s):
                return code
            wait_s = min(2 * wait_s, RESTART_S_MAX)

    async def _supervise(self, program: child.Child) -> int:
        """Keep one run of the program in discovery while it serves; return its exit code."""
        async with asyncio.TaskGroup() as tasks:
            step = tasks.create_task(self._announce())

            def leave(forward: Callable[[], None]) -> None:
                nonlocal step
                step.cancel()
                step = tasks.create_task(self._leave(forward))

            program.before_end = leave
            code = await program.wait()
            program.before_end = None
            step.cancel()
        return code

    async def _leave(self, forward: Callable[[], None]) -> None:
        """Leave discovery, let callers finish, and then forward the signal."""
        sd_notify(STOPPING)
        was_announced = self._instance.output == program_check.RUNNING
        self._instance.report(program_check.STOPPING)
        if was_announced and self._instance.id:
            await self._instance.reported()
            await asyncio.sleep(self._drain_s)
        forward()


async def _asked_to_end(wait_s: float) -> bool:
    """Wait before the next start. Return True at once if a signal asks this process to end."""
    loop, asked = asyncio.get_running_loop(), asyncio.Event()
    for number in child.ENDING:
        loop.add_signal_handler(number, asked.set)
    try:
        async with asyncio.timeout(wait_s):
            return await asked.wait()
    except TimeoutError:
        return False
    finally:
        for number in child.ENDING:
            loop.remove_signal_handler(number)
