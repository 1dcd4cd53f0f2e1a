"""The option `--print-hosts` of both kinds of sidecars."""

from typing import Final

import click

from raftreg.dataplane.sidecar.settings import SidecarSettings
from raftreg.mesh.local_upstreams import hosts_lines

hosts_option: Final = click.option(
    "--print-hosts",
    is_flag=True,
    help="Print the lines of a hosts file for the upstreams that have an address, and exit.",
)


def echo_hosts(settings: SidecarSettings) -> None:
    """Print the lines of a hosts file.

    Raises:
        click.UsageError: No upstream has an address.
    """
    if not (lines := hosts_lines(settings.called)):
        raise click.UsageError("no upstream has an address: write --upstream api:127.1.0.1:80")
    click.echo("\n".join(lines))
