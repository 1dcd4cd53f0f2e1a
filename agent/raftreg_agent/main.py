"""The process `raftreg agent`: signals, systemd, start and shutdown."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from random import Random, SystemRandom

import structlog

from raftreg.background import keep_running
from raftreg.clock import Clock, SystemClock
from raftreg.config import AgentSettings
from raftreg.durable import for_this_process
from raftreg.errors import ConfigurationError
from raftreg_agent.app import AgentApp
from raftreg_agent.local import LocalAgent
from raftreg_agent.notify import READY, STOPPING, sd_notify
from raftreg_agent.reloading import SettingsReloader
from raftreg_agent.stopping import begin_stop

log = structlog.get_logger(__name__)


async def run_agent(
    settings: AgentSettings,
    *,
    clock: Clock | None = None,
    rng: Random | None = None,
    ready: Callable[[AgentApp], None] | None = None,
    reloader: SettingsReloader | None = None,
) -> None:
    """Run an agent until SIGTERM, SIGINT or `/v1/agent/leave`, then deregister this host.

    SIGHUP reads settings and definitions again. If a file is bad, the error is logged, and what it
    defined before stays.

    Args:
        settings: Settings of the process.
        clock: Source of time; None: the system clock.
        rng: Source of jitter and ids; None: the system's random numbers.
        ready: Called once the listeners are open.
        reloader: Reads the settings again; None: they stay as they are.

    Raises:
        ConfigurationError: The settings or a definition file can't be used, or the registry refuses
            this host.
    """
    with for_this_process(settings.data_dir):
        app = AgentApp(settings, clock or SystemClock(), rng or SystemRandom())
        if reloader is not None:
            app.follow(reloader)
        await _run_agent(app, ready)


async def _run_agent(app: AgentApp, ready: Callable[[AgentApp], None] | None) -> None:
    ending = asyncio.Event()
    hangup = asyncio.Event()
    loop = asyncio.get_running_loop()
    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, ending.set)
    loop.add_signal_handler(signal.SIGHUP, hangup.set)
    try:
        async with asyncio.TaskGroup() as tasks:
            await _run(app, tasks, ending, hangup, ready)
    except* ConfigurationError as errors:
        # Callers expect a plain error, not the task group's ExceptionGroup.
        raise errors.exceptions[0] from None
    finally:
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            loop.remove_signal_handler(number)


async def _run(
    app: AgentApp,
    tasks: asyncio.TaskGroup,
    ending: asyncio.Event,
    hangup: asyncio.Event,
    ready: Callable[[AgentApp], None] | None,
) -> None:
    """Run the agent until `ending` is set. Deregister this host then, but not after an error."""
    tasks_here: list[asyncio.Task[None]] = []
    leave = False
    try:
        await app.start(tasks)
        reloading = keep_running("reload", lambda: reload_on(hangup, app.local))
        tasks_here.append(tasks.create_task(reloading))
        tasks_here.append(tasks.create_task(_end_with(app.local, ending)))
        sd_notify(READY)
        if ready is not None:
            ready(app)
        await ending.wait()
        leave = True
    finally:
        begin_stop()
        sd_notify(STOPPING)
        for task in tasks_here:
            task.cancel()
        await app.stop(leave=leave)


async def reload_on(hangup: asyncio.Event, local: LocalAgent) -> None:
    """Read settings and definitions again each time the event is set, until cancelled."""
    while True:
        await hangup.wait()
        hangup.clear()
        try:
            await local.reload()
        except ConfigurationError as error:
            log.error("definitions_not_reloaded", error=error.message)  # noqa: TRY400 - the message names file and field


async def _end_with(local: LocalAgent, ending: asyncio.Event) -> None:
    await local.left.wait()
    ending.set()
