"""`raftreg proxy`: runs the sidecar proxy of a service, and optionally the service itself."""

import asyncio
import sys
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from random import SystemRandom
from typing import TYPE_CHECKING, Final

import click
import structlog

from raftreg.config.descriptors import raise_descriptor_limit
from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.runtime.clock import SystemClock
from raftreg_agent.process.notify import READY, RELOADING, STOPPING, sd_notify
from raftreg_cli.processes import logs, process
from raftreg_cli.processes.hosts_option import echo_hosts, hosts_option
from raftreg_cli.processes.settings_options import settings_options
from raftreg_cli.supervise import child

if TYPE_CHECKING:
    from raftreg.dataplane.sidecar.app import Sidecar
    from raftreg.dataplane.sidecar.process import ProxyProcess

#: Environment variable of the program with the URL of the HTTP proxy.
PROXY_VARIABLE: Final = "RAFTREG_MESH_PROXY"
GRACE_S: Final = 10.0
_log = structlog.get_logger(__name__)


@click.command()
@settings_options(SidecarSettings)
@hosts_option
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
def proxy(settings: SidecarSettings, print_hosts: bool, command: tuple[str, ...]) -> None:
    """Run the sidecar proxy of a service.

    The sidecar encrypts and load-balances the calls of the service, and receives calls for it.

    \b
    raftreg proxy --service web --upstream api:9191
    curl http://127.0.0.1:9191/                    # calls api
    curl -x http://127.0.0.1:18000 http://api/     # the same, without --upstream
    raftreg proxy --service web --upstream api:127.1.0.1:80  # http://api/, see --print-hosts
    raftreg proxy --service api --local-port 8081 -- ./api   # also runs the service

    The sidecar registers itself with the agent, unless the service was registered with a sidecar.
    After SIGTERM it finishes open requests, then exits. SIGHUP fetches new certificates.
    A program after `--` is started with the sidecar and stopped with it; raftreg then exits with
    the program's exit code. systemd gets READY=1 when callers can use the program.
    """  # noqa: D301  # click reads the \b
    if print_hosts:
        echo_hosts(settings)
        return
    if not settings.service:
        raise click.UsageError("--service is missing: write the name of the service")
    logs.configure(settings.log_format, settings.log_level)
    stop_s = settings.drain_s + process.AFTER_DRAIN_S
    if code := process.run(_run(settings, command), stays=True, stop_s=stop_s):
        sys.exit(code)


async def _run(settings: SidecarSettings, command: Sequence[str]) -> int:
    """Run the sidecar, alone or with the program. Return the exit code."""
    from raftreg.dataplane.agent_client import AgentClient  # noqa: PLC0415  # as below
    from raftreg.dataplane.agent_token import check_token  # noqa: PLC0415  # as below
    from raftreg.dataplane.sidecar.app import Sidecar  # noqa: PLC0415  # heavy; not for --help

    files_max = raise_descriptor_limit()
    await check_token(AgentClient.of(settings.target()), settings.service)
    sidecar = Sidecar(settings, SystemClock(), SystemRandom())

    def opened() -> None:
        if not command:
            sd_notify(READY)
        _log.info(
            "sidecar_started", service=settings.service, admin=sidecar.admin, proxy=sidecar.proxy
        )

    with proxy_signals(sidecar, is_relayed=bool(settings.owner)):
        if not command:
            await sidecar.run(opened)
            return 0
        return await _run_with_program(sidecar, command, opened, files_max)


def proxy_signals(
    running: ProxyProcess, *, is_relayed: bool = False
) -> AbstractContextManager[object]:
    """Let signals stop a proxy or refresh its certificates; see `process.stop_on_signals`."""

    def refresh() -> None:
        sd_notify(RELOADING)
        running.refresh()
        sd_notify(READY)

    def stop() -> None:
        sd_notify(STOPPING)
        running.stop()

    return process.stop_on_signals(refresh, on_stop=stop, is_relayed=is_relayed)


async def _run_with_program(
    sidecar: Sidecar, command: Sequence[str], opened: Callable[[], None], files_max: int
) -> int:
    """Run sidecar and program; return the program's exit code.

    The program starts when the sidecar is ready, and is stopped when the sidecar has drained. The
    end of the program stops the sidecar. Until the shutdown, chaos experiments may pause it,
    and kill it if this process is then started again.
    """
    from raftreg_cli.supervise.chaos_orders import OrderFollower  # noqa: PLC0415  # heavy; not for --help
    from raftreg_cli.supervise.readiness import notify_when_usable  # noqa: PLC0415  # as above

    environment = {PROXY_VARIABLE: f"http://{sidecar.proxy}"} if sidecar.proxy else {}
    ready, drained, ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    def on_ready() -> None:
        opened()
        ready.set()

    async def on_drained() -> None:
        drained.set()
        await ended.wait()

    def on_end(task: object) -> None:
        del task
        sidecar.stop()
        ended.set()

    async def notify() -> None:
        if sidecar.only_calls:
            sd_notify(READY)
        else:
            await notify_when_usable(sidecar.agent.ask, lambda: sidecar.instance, has_sidecar=True)

    async def run_program() -> int:
        await ready.wait()
        async with child.started(
            command, extra_env=environment, forwards=False, files_max=files_max
        ) as program:
            tasks.create_task(program.wait()).add_done_callback(on_end)
            orders = OrderFollower(
                sidecar.ask_orders,
                SystemClock(),
                lambda: sidecar.instance,
                command,
                lambda: None if sidecar.stopping else program,
                restarts=False,
            )
            following = tasks.create_task(orders.run())
            notifying = tasks.create_task(notify())
            await drained.wait()
            notifying.cancel()
            following.cancel()
            await asyncio.wait([following])  # a paused program could not end
            return await program.stop(GRACE_S)

    async with asyncio.TaskGroup() as tasks:
        running = tasks.create_task(run_program())
        await sidecar.run(on_ready, on_drained)
    return running.result()
