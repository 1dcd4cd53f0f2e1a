"""`raftreg server`, `raftreg agent` and `raftreg dev`."""

from __future__ import annotations

import click

from raftreg.config import AgentSettings, DevSettings, ServerSettings
from raftreg.config.descriptors import raise_descriptor_limit
from raftreg_cli.processes import logs, process
from raftreg_cli.processes.settings_options import settings_options


@click.command()
@settings_options(ServerSettings)
def server(settings: ServerSettings) -> None:
    """Run a server of the cluster. It also serves HTTP and DNS, and is the agent of its host.

    SIGTERM transfers leadership and keeps the host registered, so that a restart interrupts
    nothing. SIGHUP reloads definitions and certificates.
    """
    process.collect_rarely()
    raise_descriptor_limit()
    from raftreg_cli.processes.run_server import run_server  # noqa: PLC0415  # heavy; not for --help

    logs.configure(settings.log_format, settings.log_level)
    process.run(run_server(settings), stays=True, stop_s=process.STOP_S)


@click.command()
@settings_options(AgentSettings)
def agent(settings: AgentSettings) -> None:
    """Run the agent of this host. It registers and checks services, and serves HTTP and DNS.

    SIGTERM removes the host from the registry. SIGHUP reloads definitions.
    """
    process.collect_rarely()
    raise_descriptor_limit()
    from raftreg_agent.main import run_agent  # noqa: PLC0415  # heavy; not for --help

    logs.configure(settings.log_format, settings.log_level)
    process.run(run_agent(settings), stays=True, stop_s=process.STOP_S)


@click.command()
@settings_options(DevSettings)
def dev(settings: DevSettings) -> None:
    """Run one in-memory server with an agent, for development. No data is kept."""
    process.collect_rarely()
    raise_descriptor_limit()
    from raftreg_cli.processes.run_dev import run_dev  # noqa: PLC0415  # heavy; not for --help

    logs.configure(settings.log_format, settings.log_level)
    process.run(run_dev(settings), stays=True, stop_s=process.STOP_S)
