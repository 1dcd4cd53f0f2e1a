"""`raftreg server`, `raftreg agent` and `raftreg dev`."""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import click

from raftreg.config import AgentSettings, DevSettings, ServerSettings
from raftreg.config.descriptors import raise_descriptor_limit
from raftreg.config.processes import ProcessSettings
from raftreg_cli import container, imports
from raftreg_cli.processes import heap, process
from raftreg_cli.processes.settings_options import settings_options

if TYPE_CHECKING:
    from raftreg_agent.process.reloading import SettingsReloader


@click.command()
@settings_options(ServerSettings, reloads=True)
def server(settings: ServerSettings, read_settings: Callable[[], ServerSettings]) -> None:
    """Run a server of the cluster. It also serves HTTP and DNS, and is the agent of its host.

    SIGTERM transfers leadership and keeps the host registered, so that a quick restart releases no
    lock. SIGHUP reloads settings, definitions and certificates.
    """
    raise_descriptor_limit()
    container.fall_back_for_temporary_files(settings.data_dir)  # snapshots outgrow /dev/shm
    imports.load_server_libraries()
    from raftreg_cli.processes.run_server import run_server  # noqa: PLC0415  # heavy; not for --help

    reloader = _prepare(settings, read_settings)
    process.run(run_server(settings, reloader=reloader), stays=True, stop_s=process.STOP_S)


@click.command()
@settings_options(AgentSettings, reloads=True)
def agent(settings: AgentSettings, read_settings: Callable[[], AgentSettings]) -> None:
    """Run the agent of this host. It registers and checks services, and serves HTTP and DNS.

    SIGTERM removes the host from the registry. SIGUSR2 stops the agent for a restart, and keeps its
    services and locks. SIGHUP reloads settings and definitions.
    """
    raise_descriptor_limit()
    imports.load_server_libraries()
    from raftreg_agent.process.main import run_agent  # noqa: PLC0415  # heavy; not for --help
    from raftreg_cli.processes.collector import with_short_collections  # noqa: PLC0415  # likewise

    beside = None
    if settings.invitation_file:
        from raftreg_cli.setup.join import join_for_agent, stay_joined  # noqa: PLC0415  # likewise

        beside = partial(stay_joined, read_settings)
        read_settings = join_for_agent(settings, read_settings)
        settings = read_settings()
    reloader = _prepare(settings, read_settings)
    main = with_short_collections(run_agent(settings, reloader=reloader, beside=beside))
    process.run(main, stays=True, stop_s=process.STOP_S)


@click.command()
@settings_options(DevSettings, reloads=True)
def dev(settings: DevSettings, read_settings: Callable[[], DevSettings]) -> None:
    """Run one in-memory server with an agent, for development. No data is kept."""
    raise_descriptor_limit()
    imports.load_server_libraries()
    from raftreg_cli.processes.run_dev import run_dev  # noqa: PLC0415  # heavy; not for --help

    reloader = _prepare(settings, read_settings)
    process.run(run_dev(settings, reloader=reloader), stays=True, stop_s=process.STOP_S)


def _prepare(settings: ProcessSettings, read: Callable[[], ProcessSettings]) -> SettingsReloader:
    """Configure heap and log, and return a reloader that applies a new level of the log."""
    from raftreg_agent.process.reloading import SettingsReloader  # noqa: PLC0415  # heavy; not for --help
    from raftreg_cli.processes import logs  # noqa: PLC0415

    heap.share_one_heap()
    logs.configure(settings.log_format, settings.log_level)
    reloader = SettingsReloader(settings, read, click.get_current_context().params["config_file"])
    reloader.on(("log_level",), lambda new: logs.use_level(new.log_level))
    return reloader
