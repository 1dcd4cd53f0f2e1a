"""The group of commands `raftreg kubernetes`."""

import click

from raftreg_cli.lazy import LazyGroup


@click.group(
    cls=LazyGroup,
    found_at={
        "run": "raftreg_cli.kubernetes.run:run",
        "secret": "raftreg_cli.kubernetes.install:secret",
        "setup": "raftreg_cli.kubernetes.install:setup",
    },
)
def kubernetes() -> None:
    """Run the registry in Kubernetes, and exchange services with it."""
