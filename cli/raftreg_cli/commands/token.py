"""`raftreg token`: hands the token of this user to other programs, and rotates it."""

from typing import Final

import click

from raftreg.client.access.defaults import find_target
from raftreg.wording import duration_text
from raftreg_cli.call import Call, with_client, with_output
from raftreg_cli.durations import Duration
from raftreg_cli.harms import harmless
from raftreg_cli.lazy import LazyGroup
from raftreg_cli.output import Output, show

grace_option: Final = click.option(
    "--grace",
    "grace_s",
    type=Duration(high_s=86_400),
    default="30s",
    show_default=True,
    help="Time for which the old secret stays valid: 0 after a leak, at most 24h.",
)


def grace_text(grace_s: float) -> str:
    """Return the sentence that says when the old secret ends."""
    return f"The old one {f'ends in {duration_text(grace_s)}' if grace_s else 'has ended'}."


@click.group(cls=LazyGroup, invoke_without_command=True)
@click.option("--header", is_flag=True, help="Print it as an HTTP header, for `curl -H @FILE`.")
@with_output
def token(header: bool, output: Output) -> None:
    """Print the token that commands of this user send; it is empty if there is none."""
    if click.get_current_context().invoked_subcommand is None:
        secret = find_target(is_command=True).token()
        show(output, {"token": secret}, f"X-Consul-Token: {secret}" if header else secret)


@token.command()
@click.option("--user", metavar="NAME", help="Rotate the grant of this user of the host instead.")
@grace_option
@harmless
@with_client
async def rotate(call: Call, user: str | None, grace_s: float) -> None:
    """Give the token of this user a new secret, and write it into the token's file.

    With sudo it is the token of the host. Rights, grants, sessions and locks stay. Agents,
    sidecars, commands and Python clients follow the file; restart other programs within the grace
    period. After a failure, run the command again.
    """
    from raftreg_cli.setup import rotate as rotation  # noqa: PLC0415  # heavy; not for --help

    file = await rotation.rotate(call.client, user, grace_s)
    text = f"{file} has a new secret. {grace_text(grace_s)}"
    call.show({"file": str(file), "grace_s": grace_s}, text)
