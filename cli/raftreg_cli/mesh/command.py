"""Command group `raftreg mesh`."""

import click

from raftreg_cli.lazy import LazyGroup

#: Names of commands with "module:attribute".
COMMANDS: dict[str, str] = {
    "breaker": "raftreg_cli.mesh.breaker:breaker",
    "breakers": "raftreg_cli.mesh.breakers:breakers",
    "forward": "raftreg_cli.mesh.forward:forward",
    "proxies": "raftreg_cli.mesh.proxies:proxies",
    "retries": "raftreg_cli.mesh.retries:retries",
    "rollback": "raftreg_cli.mesh.rollback:rollback",
    "rotate-root": "raftreg_cli.mesh.root:rotate_root",
    "sidecars": "raftreg_cli.mesh.proxies:sidecars",
    "split": "raftreg_cli.mesh.split:split",
    "top": "raftreg_cli.mesh.top:top",
}


@click.group(cls=LazyGroup, found_at=COMMANDS)
def mesh() -> None:
    """Inspect and control traffic between services."""
