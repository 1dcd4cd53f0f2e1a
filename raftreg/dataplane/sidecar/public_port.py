"""Choice of the address and port at which a sidecar accepts calls."""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, Final

import msgspec

from raftreg.client.options import segment
from raftreg.config.addresses import is_address
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.sidecar.registration_body import config_of
from raftreg.dataplane.sidecar.service_registration import MARK
from raftreg.dataplane.sidecar.settings import PUBLIC_PORT_FIRST
from raftreg.dataplane.sockets import bound, bound_from, is_reserved, system_error
from raftreg.errors import ConfigurationError, RaftregError

#: Route for the address of the agent's host.
HOST_PATH: Final = "/v1/agent/mesh/host"
_LOOKUP_S: Final = 2.0


async def listen_address(agent: AgentClient, bind: str, registration: dict[str, Any] | None) -> str:
    """Return the listen address: `bind`, or else that of a registration or the agent's host."""
    registered = _ip((registration or {}).get("Address"))
    return bind or registered or await _host_address(agent)


async def abandoned_ports(agent: AgentClient, service: str) -> list[int]:
    """Return the ports of this host at which callers still expect ended sidecars of a service.

    Without a leader, callers learn no new port. The agent's copy of the registry is as old as
    theirs. The list is empty if it can't be read.
    """
    try:
        async with asyncio.timeout(_LOOKUP_S):
            node = (await agent.ask("GET", HOST_PATH)).json(dict[str, str])["Node"]
            params = {"stale": "", "filter": f"Node.Node == {msgspec.json.encode(node).decode()}"}
            known = await agent.ask("GET", f"/v1/health/connect/{segment(service)}", params=params)
            present = await agent.ask("GET", "/v1/agent/services")
    except RaftregError, TimeoutError:
        return []
    taken = {each.get("Port") for each in present.json(dict[str, dict[str, Any]]).values()}
    return [
        each["Service"]["Port"]
        for each in known.json(list[dict[str, Any]])
        if each["Service"]["Port"] not in taken
        and MARK.items() <= config_of(each["Service"]).items()
        and all(check["Status"] != "critical" for check in each["Checks"])
    ]


def reserve_port(address: str, former_ports: Iterable[int]) -> socket.socket:
    """Listen on the port of an earlier registration, or else on a free one.

    Raises:
        ConfigurationError: The address is not one of this host.
    """
    for port in former_ports:
        with suppress(OSError):
            found = bound(address, port)
            if not is_reserved(address, port):
                return found
            found.close()
    try:
        return bound_from(address, PUBLIC_PORT_FIRST)
    except OSError as error:
        raise ConfigurationError(
            f"can't listen on {address}: {system_error(error)}; set the address with --bind"
        ) from error


async def _host_address(agent: AgentClient) -> str:
    """Return the address of this host in the agent's registration."""
    response = await agent.ask("GET", HOST_PATH)
    return str(response.json(dict[str, str])["Address"])


def _ip(address: object) -> str:
    """Return the address if it is an IP address, else "": a name may stand for other hosts."""
    return address if isinstance(address, str) and is_address(address) else ""
