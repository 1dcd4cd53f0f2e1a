"""Keeps a proxy from connecting to its own ports: each such connection would start the next one."""

import socket
from typing import Final

from raftreg.config.addresses import join_host_port
from raftreg.config.interfaces import leads_to
from raftreg.mesh.types import Instance
from raftreg.problems.work import note
from raftreg.runtime import resolver

#: The open ports of this process: by number and address, whether the port has mutual TLS.
OWN_PORTS: Final[dict[int, dict[str, bool]]] = {}


def listeners_to_avoid(instance: Instance) -> list[str]:
    """Return the own addresses with an instance's port. Mutual TLS may lead to the own service."""
    found = OWN_PORTS.get(instance.port, {})
    return [address for address, secure in found.items() if not (secure and instance.secure)]


async def connect_elsewhere(instance: Instance, listeners: list[str]) -> socket.socket:
    """Connect to an address of an instance that does not lead to one of these listeners.

    Raises:
        OSError: No such address answers. If one was left out, that is noted as failing work.
    """
    avoided: list[str] = []

    def new_socket(row: resolver.Row) -> socket.socket:
        if any(leads_to(row[4][0], each) for each in listeners):
            avoided.append(join_host_port(*row[4][:2]))
            raise ConnectionRefusedError
        return socket.socket(*row[:3])

    try:
        return await resolver.connect(instance.address, instance.port, new_socket=new_socket)
    except OSError:
        if not avoided:
            raise
    cause = f"{instance.address} leads to this proxy's own port {avoided[0]}"
    note(f"Connecting to {join_host_port(instance.address, instance.port)}", cause)
    raise OSError(f"{cause}; check the hosts file and the instance's address")
