"""Asks a server or agent what its users need of it once all faults are healed."""

from typing import Final

import msgspec

from jepsen_like.client import Client, NoResponse, NotSent
from jepsen_like.environment.api import Host

_TIMEOUT_S: Final = 2.0
_ALIVE: Final = {"CheckID": "serfHealth", "Status": "passing"}


async def trouble(client: Client, host: Host) -> str | None:
    """Return what a host fails to do, as words that follow its name; None if it works.

    It must answer a linearizable read, be alive in the registry, and tell its own address by DNS.
    """
    path = f"/v1/health/node/{host.name}"
    try:
        response = await client.request(
            host.name, "GET", path, params={"consistent": ""}, timeout_s=_TIMEOUT_S
        )
        if response.status != 200:
            return f"answers a linearizable read with status {response.status}"
        if not any(_ALIVE.items() <= row.items() for row in msgspec.json.decode(response.body)):
            return "is out of discovery"
        found = await client.resolve(host.name, f"{host.name}.node.consul", "A", _TIMEOUT_S)
    except (NotSent, NoResponse) as error:
        return f"does not answer ({error})"
    return None if found == [host.address] else f"is at {host.address}, but DNS says {found}"
