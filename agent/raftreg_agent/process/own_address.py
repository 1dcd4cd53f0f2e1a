"""Finds that this host has lost the address that it announces, as after a new DHCP lease."""

import errno
import socket
from ipaddress import ip_address
from typing import Final

from raftreg.problems import Problem
from raftreg.problems.work import Kind, note

_LOST: Final = Kind(
    Problem(
        "address_lost",
        "The host no longer has the address {name}, but still announces it: other hosts can't "
        "reach its services.",
        "Give it that address again. Or restart this process and then its sidecars, after "
        "correcting `advertise` if it is set.",
    )
)


class OwnAddress:
    """Watches an address. One that no interface ever had, as behind NAT, is no problem."""

    def __init__(self, address: str) -> None:
        self._address, self._was_here = address, False

    def look(self) -> None:
        """Test the address once."""
        if (is_here := is_assigned(self._address)) is not None:
            self._was_here |= is_here
            note(self._address, "lost" if self._was_here and not is_here else "", _LOST)


def is_assigned(address: str) -> bool | None:
    """Return whether an interface has an address; None for a name, or after another error."""
    try:
        family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return False if error.errno == errno.EADDRNOTAVAIL else None
    except ValueError:
        return None
    return True


def source_address(address: str) -> str:
    """Return the address from which this host sends to an IP address; "" if there is none."""
    try:
        family = socket.AF_INET if ip_address(address).version == 4 else socket.AF_INET6
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((address, 9))  # chooses a route, and sends nothing
            return str(probe.getsockname()[0])
    except OSError, ValueError:
        return ""
