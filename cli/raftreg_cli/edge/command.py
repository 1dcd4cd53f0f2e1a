"""Command group `raftreg edge`."""

import click

from raftreg_cli.lazy import LazyGroup

#: Names of commands with "module:attribute".
COMMANDS: dict[str, str] = {
    "add": "raftreg_cli.edge.sites:add",
    "list": "raftreg_cli.edge.sites:list_",
    "print": "raftreg_cli.edge.front:print_",
    "remove": "raftreg_cli.edge.sites:remove",
    "run": "raftreg_cli.edge.run:run",
}


@click.group(cls=LazyGroup, found_at=COMMANDS)
def edge() -> None:
    """Put services online, behind Caddy, nginx or a load balancer (docs/guides/edge.md)."""
