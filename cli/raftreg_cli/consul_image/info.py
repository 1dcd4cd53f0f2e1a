"""`consul info`, which health checks of containers run."""

import click

from raftreg_cli.call import Call, with_client


@click.command()
@with_client
async def info(call: Call) -> None:
    """Print the statistics of the agent or server that answers."""
    found = (await call.get("/v1/agent/self"))["Stats"]
    lines = []
    for section, values in sorted(found.items()):
        lines += [f"{section}:", *(f"    {name} = {values[name]}" for name in sorted(values))]
    call.show(found, "\n".join(lines))
