"""Finds the instances of this host that listen on loopback, and not at their published address.

Their checks often pass, as these connect to `localhost`.
"""

import asyncio
from contextlib import suppress
from typing import Final

from raftreg.client.api import RegistryClient
from raftreg.config import join_host_port
from raftreg.config.addresses import is_address
from raftreg.errors import RaftregError
from raftreg.model import SERVER_SERVICE
from raftreg.runtime import resolver
from raftreg_cli.doctor.remote import ANSWER_S

_CONNECT_S: Final = 1.0


async def misplaced(client: RegistryClient) -> tuple[str, ...]:
    """Describe each such instance that is found in time. A service with a sidecar is in order."""
    found = []
    with suppress(RaftregError, TimeoutError):
        async with asyncio.timeout(ANSWER_S):
            rows = (await client.request("GET", "/v1/agent/services", repeat_s=0.0)).json().values()
            own = await client.agent.host_address()
            skipped = {(row.get("Proxy") or {}).get("DestinationServiceName") for row in rows}
            skipped.add(SERVER_SERVICE)
            for row in rows:
                address, port = row.get("Address") or own, row.get("Port", 0)
                if row["Service"] not in skipped and (other := await _instead(address, port)):
                    place = join_host_port(address, port)
                    found.append(f"{row['ID']} is published at {place}, but listens on {other}.")
    return tuple(found)


async def _instead(address: str, port: int) -> str:
    """Return the loopback address that accepts connections if this one refuses them; else ""."""
    if (
        port
        and is_address(address)
        and isinstance(await _error(address, port), ConnectionRefusedError)
    ):
        for other in ("127.0.0.1", "::1"):
            if await _error(other, port) is None:
                return other
    return ""


async def _error(address: str, port: int) -> OSError | None:
    """Connect from an address to itself, so that no other host is tried."""
    try:
        async with asyncio.timeout(_CONNECT_S):
            protocol = asyncio.Protocol()
            opened = await resolver.connect_protocol(
                protocol, address, port, local_addr=(address, 0)
            )
    except OSError as error:
        return error
    opened.close()
    return None
