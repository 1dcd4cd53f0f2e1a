"""`raftreg mesh proxies` and `sidecars`: proxies of a host, and sidecars of each service."""

from typing import Any

import click

from raftreg_cli.call import Call, with_client
from raftreg_cli.output import columns

_PROXY_HEADERS = ("SERVICE", "PROXY", "ADMIN", "REVISION", "STATE", "LAST SEEN")
_SIDECAR_HEADERS = ("SERVICE", "WITH SIDECAR", "IN THE CLEAR", "MODE")
_EMPTY = (
    "This agent has no proxies. `raftreg proxy --service NAME` starts one on its host. For the "
    "proxies of another host, ask its agent with --http-addr."
)


@click.command()
@with_client
async def proxies(call: Call) -> None:
    """List the proxies of a host with the state and errors of their configuration.

    A proxy that refuses a new configuration keeps the old one, and STATE shows the reason.
    """
    found = await call.get("/v1/agent/mesh/proxies")
    rows = [
        (
            each["Service"],
            each["ProxyID"] or each["Instance"] or "-",
            each["Admin"] or "-",
            each["Revision"][:12] or "-",
            state(each),
            each["LastSeen"],
        )
        for each in found
    ]
    call.show(found, columns(_PROXY_HEADERS, rows, _EMPTY))


def state(proxy: dict[str, Any]) -> str:
    """Describe whether a proxy uses the newest configuration."""
    if proxy["Refused"] and proxy["Refused"] == proxy["Offered"]:
        return f"refused {proxy['Refused'][:12]}: {proxy['Error']}"
    return "in sync" if proxy["Revision"] == proxy["Offered"] else "updating"


@click.command()
@with_client
async def sidecars(call: Call) -> None:
    """Show how many instances of each service have a sidecar, and how many don't.

    Instances without a sidecar are called in plaintext. Once each instance has one, `MutualTLSMode`
    can be set to `strict`, which forbids such calls.
    """
    found = await call.get("/v1/agent/mesh/sidecars")
    rows = [
        (
            each["Service"],
            str(each["Secured"]),
            str(each["InTheClear"]),
            each["MutualTLSMode"] or "-",
        )
        for each in found
    ]
    call.show(found, columns(_SIDECAR_HEADERS, rows, "No service is registered."))
