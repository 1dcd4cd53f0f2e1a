"""Advice on the ports of upstreams, for the log and `/ready` of both kinds of sidecars."""

import errno
from typing import Final

import msgspec

from raftreg.dataplane.log import get_logger

ANOTHER_PORT: Final = "use another port, or stop the program that has this one"
LOW_PORT: Final = (
    "a port below 1024 needs the sysctl net.ipv4.ip_unprivileged_port_start=0, or the capability "
    "CAP_NET_BIND_SERVICE"
)

_log = get_logger(__name__)

Place = tuple[str, int]


class OwnService(msgspec.Struct, frozen=True):
    """The service behind a sidecar.

    Attributes:
        place: Address and port at which the sidecar calls it; the port is 0 while it is unknown.
    """

    name: str
    place: Place

    def _clash(self, upstream: str, place: Place) -> str:
        """Return advice if an upstream has the service's port; else "", as for `upstream` "".

        A program that listens on 0.0.0.0 holds its port at every loopback address. It either calls
        itself, or can't start after its sidecar.
        """
        address, port = self.place
        if not upstream or place[1] != port:
            return ""
        if place == self.place:
            return f"{self.name} has this address and port. Give {upstream} another address or port"
        return (
            f"if {self.name} listens on all addresses at port {port}, its calls to {upstream} "
            f"reach itself, or it can't start. Let it listen on {address}"
        )

    def warn_of_clash(self, upstream: str, place: Place) -> None:
        """Log a warning if an upstream has the service's port."""
        if remedy := self._clash(upstream, place):
            _log.warning("upstream_at_own_port", upstream=upstream, port=place[1], remedy=remedy)

    def remedy(self, error: OSError, upstream: str, place: Place) -> str:
        """Return the remedy for a port that can't be opened; "" if the cause is not known."""
        if error.errno == errno.EACCES:
            return LOW_PORT
        return self._clash(upstream, place) if error.errno == errno.EADDRINUSE else ""
