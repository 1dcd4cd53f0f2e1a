"""`raftreg mesh rotate-root`."""

import click

from raftreg_cli.call import Call, with_client
from raftreg_cli.harms import confirm, harms


@click.command("rotate-root")
@click.option(
    "--new-trust-domain",
    is_flag=True,
    help="Also make a new trust domain, and trust no former root: for a cluster that has its mesh "
    "CA from another one's snapshot.",
)
@harms("makes all certificates of the mesh invalid")
@with_client
async def rotate_root(call: Call, new_trust_domain: bool) -> None:
    """Replace the root certificate of the mesh by one that the registry makes and renews.

    Sidecars trust both roots during the rotation, so no call fails. With --new-trust-domain, new
    connections fail until both sides have new certificates, which takes some seconds.
    """
    if new_trust_domain:
        confirm("All certificates of the mesh would be invalid, until sidecars have new ones.")
        await call.client.request("PUT", "/v1/connect/ca/trust-domain")
    else:
        await call.client.request("PUT", "/v1/connect/ca/configuration", json={"Rotate": True})
    also = " and a new trust domain" if new_trust_domain else ""
    call.show({"rotated": True}, f"The mesh has a new root certificate{also}.")
