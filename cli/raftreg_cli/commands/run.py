"""`raftreg run`: runs a program that is registered as a service while it runs."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

import click
import structlog

from raftreg.client.access.remedies import UNKNOWN_TOKEN
from raftreg.client.api import RegistryClient
from raftreg.client.failures import transient
from raftreg.errors import RaftregError
from raftreg.mesh.chaos.orders import ORDERS_PATH
from raftreg_cli.call import Call, with_patient_client
from raftreg_cli.commands.definition import ServiceOptions, definition, service_options
from raftreg_cli.processes import logs
from raftreg_cli.supervise import child
from raftreg_cli.supervise.chaos_orders import OrderFollower
from raftreg_cli.supervise.restarts import PARENT_VARIABLE

#: Longest wait for the registration before the program starts.
FIRST_TIMEOUT_S = 2.0
#: Time limit for the deregistration after the program has ended.
DEREGISTER_TIMEOUT_S = 5.0
#: Time limit of a request for orders.
ORDERS_DEADLINE_S = 5.0
#: Interval at which the registration is checked: a reinstalled agent has lost it.
CONFIRM_EVERY_S = 15.0
#: Waits before a program is started again.
RESTART_S_MIN = 1.0
RESTART_S_MAX = 30.0
#: Exit codes of success, and of a program that can't be started.
FINAL_CODES = frozenset({0, 126, 127})
_log = structlog.get_logger("raftreg_cli.run")


@click.command()
@service_options
@click.option("--restart", is_flag=True, help="Restart the program if it fails.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@with_patient_client
async def run(
    call: Call, command: tuple[str, ...], restart: bool, service: ServiceOptions | None
) -> int:
    """Run a program, registered as a service while it runs.

    \b
    raftreg run --name web --port 8080 --check-http http://127.0.0.1:8080/health -- ./web

    The program starts at once. If the agent can't be reached, registration is retried until it
    succeeds. Signals are forwarded to the program. When the program ends, the service is
    deregistered, and raftreg exits with the program's code.

    With --restart a program that fails is restarted, with a backoff from 1 to 30 seconds. It is not
    restarted if it exited with code 0, could not be started, or was asked to stop.

    If the host allows chaos experiments, they may pause the program. With --restart, or Restart= in
    the systemd unit of this command, they may also kill it.
    """  # noqa: D301  # click reads the \b
    if service is None:
        raise click.UsageError("give the service a --name")
    logs.configure("text", "warning")
    body = definition(service)
    registered = await _register_first(call.client, body)
    program = _Program(command, restarts=restart)

    async def ask(params: Mapping[str, str]) -> bytes:
        response = await call.client.request(
            "GET", ORDERS_PATH, params=params, deadline_s=ORDERS_DEADLINE_S, repeat_s=0.0
        )
        return response.body

    instance, clock = service.id, call.client.clock
    orders = OrderFollower(
        ask, clock, lambda: instance, command, lambda: program.child, restarts=restart
    )
    async with asyncio.TaskGroup() as group:
        started = group.create_task(program.run())
        others = (
            group.create_task(_stay_registered(call.client, body, registered=registered)),
            group.create_task(orders.run()),
        )
        code = await started
        for task in others:
            task.cancel()
    await _deregister(call.client, service.id)
    return code


class _Program:
    """A program that is started again if it fails.

    Args:
        command: Program and its arguments.
        restarts: Whether it is started again.

    Attributes:
        child: The running program; None between two starts.
    """

    def __init__(self, command: Sequence[str], *, restarts: bool) -> None:
        self._command = command
        self._restarts = restarts
        self.child: child.Child | None = None

    async def run(self) -> int:
        """Run the program; return the exit code of its last run."""
        clock, wait_s = asyncio.get_running_loop().time, RESTART_S_MIN
        variables = {PARENT_VARIABLE: str(os.getpid())} if self._restarts else {}
        while True:
            began_s = clock()
            async with child.started(self._command, extra_env=variables) as program:
                self.child = program
                code = await program.wait()
                self.child = None
            if not self._restarts or program.ending or code in FINAL_CODES:
                return code
            wait_s = RESTART_S_MIN if clock() - began_s > RESTART_S_MAX else wait_s
            _log.warning("program_failed", code=code, restart_in_s=wait_s)
            if await _asked_to_end(wait_s):
                return code
            wait_s = min(2 * wait_s, RESTART_S_MAX)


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


async def _register_first(client: RegistryClient, body: dict[str, Any]) -> bool:
    """Register the service before the program starts; False if the agent is slow, or fails.

    Raises:
        Forbidden: The token may not register it, so no look-up would ever find the program.
    """
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(FIRST_TIMEOUT_S):
                await client.agent.register_service(body)
                return True
    except RaftregError as error:
        if "'service:write'" in error.message or error.message == UNKNOWN_TOKEN:
            raise
    return False


async def _stay_registered(
    client: RegistryClient, body: dict[str, Any], *, registered: bool
) -> None:
    """Register the service, and do so again when the agent fails or has lost the registration."""
    failures = 0
    while True:
        try:
            # The first time without a check: an earlier run may have left another definition.
            if not registered or await client.agent.service(body["ID"]) is None:
                await client.agent.register_service(body)
            registered, failures = True, 0
            await asyncio.sleep(CONFIRM_EVERY_S)
        except RaftregError as error:
            if failures == 0:
                _log.warning("not_registered", service=body["ID"], reason=error.explained)
            if transient(error):
                await client.pause(failures)
            else:  # refused, which a change of the agent's configuration may end
                await asyncio.sleep(CONFIRM_EVERY_S)
            failures += 1


async def _deregister(client: RegistryClient, service_id: str) -> None:
    """Deregister the service.

    If that fails or takes too long, the program's end is not delayed further.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(DEREGISTER_TIMEOUT_S):
            try:
                await client.agent.deregister_service(service_id)
            except RaftregError as error:
                _log.warning("not_deregistered", service=service_id, reason=error.message)
