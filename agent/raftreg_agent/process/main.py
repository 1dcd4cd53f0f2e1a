"""The process `raftreg agent`: signals, systemd, start and shutdown."""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from random import Random, SystemRandom
from typing import cast

import structlog

from raftreg.caches import BY_CATALOG, BY_CLIENTS
from raftreg.config import AgentSettings
from raftreg.core.view.packed_catalog import PackedCatalog
from raftreg.errors import ConfigurationError
from raftreg.runtime.background import keep_running
from raftreg.runtime.clock import Clock, SystemClock
from raftreg.runtime.durable import for_this_process
from raftreg.runtime.slices import job_time_factor
from raftreg_agent.app import AgentApp
from raftreg_agent.local import LocalAgent
from raftreg_agent.process.ending import RESTART_SIGNAL, Ending, ending_of
from raftreg_agent.process.notify import READY, STOPPING, keep_sockets, sd_notify
from raftreg_agent.process.reloading import SettingsReloader
from raftreg_agent.process.stopping import begin_stop, remove_signal_handlers

_Loop = Callable[[LocalAgent], Awaitable[None]]
_ENDING_SIGNALS = (signal.SIGTERM, signal.SIGINT, RESTART_SIGNAL)
#: Above this number of instances, the limits of caches grow in proportion.
_INSTANCES = 100

log = structlog.get_logger(__name__)


async def run_agent(
    settings: AgentSettings,
    *,
    clock: Clock | None = None,
    rng: Random | None = None,
    ready: Callable[[AgentApp], None] | None = None,
    reloader: SettingsReloader | None = None,
    beside: _Loop | None = None,
) -> None:
    """Run an agent until `/v1/agent/leave` or a signal ends it; see `ending_of`.

    SIGHUP reads settings and definitions again. If a file is bad, the error is logged, and what it
    defined before stays.

    Args:
        settings: Settings of the process.
        clock: Source of time; None: the system clock.
        rng: Source of jitter and ids; None: the system's random numbers.
        ready: Called once the listeners are open.
        reloader: Reads the settings again; None: they stay as they are.
        beside: A further loop, which runs as long as the agent.

    Raises:
        ConfigurationError: The settings or a definition file can't be used, or the registry refuses
            this host.
    """
    job_time_factor.set(3)  # scans of the view unpack their rows
    with for_this_process(settings.data_dir):
        keep_sockets(settings)
        app = AgentApp(settings, clock or SystemClock(), rng or SystemRandom())
        if reloader is not None:
            app.follow(reloader)
        with (
            BY_CATALOG.following(
                lambda: cast(PackedCatalog, app.view.catalog).instance_count / _INSTANCES
            ),
            BY_CLIENTS.following(lambda: len(app.local.state.services) / _INSTANCES),
        ):
            await _run_agent(app, ready, beside)


async def _run_agent(
    app: AgentApp, ready: Callable[[AgentApp], None] | None, beside: _Loop | None = None
) -> None:
    endings: asyncio.Queue[Ending] = asyncio.Queue()
    hangup = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in _ENDING_SIGNALS:
        loop.add_signal_handler(number, endings.put_nowait, ending_of(number, app.settings))
    loop.add_signal_handler(signal.SIGHUP, hangup.set)
    try:
        async with asyncio.TaskGroup() as tasks:
            await _run(app, tasks, endings, hangup, ready, beside)
    except* ConfigurationError as errors:
        # Callers expect a plain error, not the task group's ExceptionGroup.
        raise errors.exceptions[0] from None
    finally:
        remove_signal_handlers(*_ENDING_SIGNALS, signal.SIGHUP)


async def _run(
    app: AgentApp,
    tasks: asyncio.TaskGroup,
    endings: asyncio.Queue[Ending],
    hangup: asyncio.Event,
    ready: Callable[[AgentApp], None] | None,
    beside: _Loop | None,
) -> None:
    """Run the agent until the first of `endings`. After an error the host stays registered."""
    tasks_here: list[asyncio.Task[None]] = []
    ending = Ending.STAY
    try:
        await app.start(tasks)
        reloading = keep_running("reload", lambda: reload_on(hangup, app.local))
        tasks_here.append(tasks.create_task(reloading))
        tasks_here.append(tasks.create_task(_end_with(app.local, endings)))
        if beside is not None:
            tasks_here.append(tasks.create_task(keep_running("beside", lambda: beside(app.local))))
        sd_notify(READY)
        if ready is not None:
            ready(app)
        ending = await endings.get()
    finally:
        begin_stop()
        app.readiness.is_stopping = True
        sd_notify(STOPPING)
        for task in tasks_here:
            task.cancel()
        if ending is Ending.RESTART:
            await app.local.prepare_restart()
        await app.stop(leave=ending is Ending.LEAVE)


async def reload_on(hangup: asyncio.Event, local: LocalAgent) -> None:
    """Read settings and definitions again each time the event is set, until cancelled."""
    while True:
        await hangup.wait()
        hangup.clear()
        try:
            await local.reload()
        except ConfigurationError as error:
            log.error("definitions_not_reloaded", error=error.message)  # noqa: TRY400 - the message names file and field


async def _end_with(local: LocalAgent, endings: asyncio.Queue[Ending]) -> None:
    await local.left.wait()
    endings.put_nowait(Ending.LEAVE)
