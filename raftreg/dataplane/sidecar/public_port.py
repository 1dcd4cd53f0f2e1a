"""Choice of the address and port at which a sidecar accepts calls."""

from __future__ import annotations

import errno
import socket
from typing import Any, Final

from raftreg.config.addresses import is_address
from raftreg.dataplane.agent_client import AgentClient
from raftreg.dataplane.sidecar.settings import PUBLIC_PORT_FIRST
from raftreg.dataplane.sockets import bound, bound_from, is_reserved, system_error
from raftreg.errors import ConfigurationError, NotFound

#: Route for the address of the agent's host.
HOST_PATH: Final = "/v1/agent/mesh/host"


async def listen_address(agent: AgentClient, bind: str, registration: dict[str, Any] | None) -> str:
    """Return the listen address: `bind`, or else that of a registration or the agent's host."""
    registered = _ip((registration or {}).get("Address"))
    return bind or registered or await _host_address(agent)


def reserve_port(address: str, former_port: int) -> socket.socket:
    """Listen on the port of an earlier registration, or else on a free one.

    Raises:
        ConfigurationError: The address is not one of this host.
    """
    try:
        if former_port:
            found = bound(address, former_port)
            if not is_reserved(address, former_port):
                return found
            found.close()
        return bound_from(address, PUBLIC_PORT_FIRST)
    except OSError as error:
        if former_port and error.errno == errno.EADDRINUSE:
            return bound_from(address, PUBLIC_PORT_FIRST)
        raise ConfigurationError(
            f"can't listen on {address}: {system_error(error)}; set the address with --bind"
        ) from error


async def _host_address(agent: AgentClient) -> str:
    """Return the address of this host in the agent's registration."""
    try:
        response = await agent.ask("GET", HOST_PATH)
    except NotFound:  # an agent of version 0.1
        response = await agent.ask("GET", "/v1/agent/self")
        address: str = response.json(dict[str, Any])["Member"]["Addr"]
        return address
    return str(response.json(dict[str, str])["Address"])


def _ip(address: object) -> str:
    """Return the address if it is an IP address, else "": a name may stand for other hosts."""
    return address if isinstance(address, str) and is_address(address) else ""
