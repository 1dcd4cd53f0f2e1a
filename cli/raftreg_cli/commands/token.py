"""`raftreg token`: hands the token of this user to other programs."""

import click

from raftreg.client.access.defaults import find_target
from raftreg_cli.call import with_output
from raftreg_cli.output import Output, show


@click.command()
@click.option("--header", is_flag=True, help="Print it as an HTTP header, for `curl -H @FILE`.")
@with_output
def token(header: bool, output: Output) -> None:
    """Print the token that commands of this user send; it is empty if there is none."""
    secret = find_target(is_command=True).token()
    show(output, {"token": secret}, f"X-Consul-Token: {secret}" if header else secret)
