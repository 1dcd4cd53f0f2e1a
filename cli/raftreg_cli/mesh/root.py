"""`raftreg mesh rotate-root`."""

from __future__ import annotations

import click

from raftreg_cli.call import Call, with_client


@click.command("rotate-root")
@with_client
async def rotate_root(call: Call) -> None:
    """Replace the root certificate of the mesh by one that the registry makes and renews.

    Sidecars trust both roots during the rotation, so no call fails.
    """
    await call.client.request("PUT", "/v1/connect/ca/configuration", json={"Rotate": True})
    call.show({"rotated": True}, "The mesh has a new root certificate.")
