"""`raftreg edge run`: runs an edge."""

import click

from raftreg.dataplane.edge.settings import EdgeSettings
from raftreg_cli.processes.settings_options import settings_options


@click.command()
@settings_options(EdgeSettings)
def run(settings: EdgeSettings) -> None:
    """Run an edge on this host, behind a front proxy.

    The edge opens the ports of its entry, and follows each `raftreg edge add` without a restart.
    After SIGTERM its readiness fails; then it finishes open requests, and exits. SIGHUP fetches new
    certificates of the mesh. The unit raftreg-edge runs this command.
    """
    from raftreg_cli.processes.run_edge import run_edge  # noqa: PLC0415  # heavy; not for --help

    run_edge(settings)
