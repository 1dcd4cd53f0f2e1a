"""Listeners of a sidecar, opened and closed as its configuration changes."""

import asyncio
import socket
from collections.abc import Callable, Mapping
from typing import Final

import msgspec

from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.connections import SocketHandler
from raftreg.dataplane.listener import Listener
from raftreg.dataplane.log import get_logger
from raftreg.dataplane.own_ports import OWN_PORTS
from raftreg.dataplane.sidecar.port_advice import ANOTHER_PORT, OwnService, Place
from raftreg.dataplane.sockets import bound, system_error
from raftreg.mesh.proxy_config import ProxyConfig, exposed_at

TCP: Final = "tcp"

_log = get_logger(__name__)


class Use(msgspec.Struct, frozen=True):
    """Purpose of a port.

    Attributes:
        upstream: Upstream that is called through the port; "" for the sidecar's own service.
        tcp: The port proxies TCP; otherwise HTTP.
        exposed: Name of the upstream that stands for the exposed paths of the service
            (`exposed_at`); "" for other ports.
        edge: Port of an edge's HTTP listener, where hosts choose the upstream; 0 for other ports.
    """

    upstream: str
    tcp: bool
    exposed: str = ""
    edge: int = 0

    @property
    def public(self) -> bool:
        """True for the port for other sidecars, which has mutual TLS."""
        return not (self.upstream or self.exposed or self.edge)


def uses_of(config: ProxyConfig, extra: Mapping[Place, str], *, bind: str = "") -> dict[Place, Use]:
    """Return the ports that a configuration needs.

    Args:
        config: The configuration.
        extra: Ports from the sidecar's settings, with their upstreams.
        bind: Address of the ports for other hosts; "" for the one in the configuration.
    """
    found = {
        place: Use(name, _is_tcp(config.upstreams[name].protocol))
        for place, name in extra.items()
        if name in config.upstreams
    }
    for name, upstream in config.upstreams.items():
        if upstream.port:
            found[upstream.address, upstream.port] = Use(name, _is_tcp(upstream.protocol))
    inbound = config.inbound
    if inbound is not None:
        address = bind or inbound.address
        for each in inbound.exposed:
            found[address, each.port] = Use("", tcp=False, exposed=exposed_at(each.port))
        found[address, inbound.port] = Use("", _is_tcp(inbound.protocol))
    return found


def _is_tcp(protocol: str) -> bool:
    """Tell whether a protocol is proxied as TCP; that includes HTTP/2 and gRPC."""
    return protocol.lower() != "http"


class Ports:
    """Open ports. A change does not disturb the ports that it leaves as they are.

    Args:
        handler: Returns the handler of a port's connections.
        tasks: Runs the handshakes; must outlive the ports.
        identity: Certificates for the public port.
        reserved: Returns a socket that already listens on the public port, or None.
        shared: Returns the upstreams whose ports this sidecar may share with another version of its
            service. None: it shares no port.

    Attributes:
        failed: Ports that can't be opened, with the reason, and its remedy if that is known.
    """

    def __init__(
        self,
        handler: Callable[[Use], SocketHandler],
        tasks: asyncio.TaskGroup,
        identity: ServiceCertificates,
        reserved: Callable[[], socket.socket | None] = lambda: None,
        shared: Callable[[], Mapping[Place, str]] | None = None,
    ) -> None:
        self.failed: dict[Place, str] = {}
        self._handler = handler
        self._tasks = tasks
        self._identity = identity
        self._reserved = reserved
        self._shared = shared
        self._open: dict[Place, tuple[Use, Listener]] = {}
        self._compared: set[tuple[Place, OwnService]] = set()

    def update(self, needed: Mapping[Place, Use], own: OwnService, *, plain: bool = False) -> None:
        """Open and close ports. The next call tries again to open those that failed.

        Args:
            needed: All ports that must be open.
            own: The sidecar's service.
            plain: The public port accepts connections without TLS too.
        """
        self._warn_of_clashes(needed, own)
        for place, (use, _) in list(self._open.items()):
            if needed.get(place) != use:
                self._close(place)
        self.failed = {
            place: problem
            for place, use in needed.items()
            if place not in self._open and (problem := self._try_open(place, use, own))
        }
        for use, listener in self._open.values():
            listener.plain = plain and use.public

    def close(self, *, inbound: bool) -> None:
        """Close the ports for calls to the service, or those for its own calls.

        Existing connections continue.
        """
        for place, (use, _) in list(self._open.items()):
            if inbound != bool(use.upstream):
                self._close(place)

    def shown(self) -> list[dict[str, object]]:
        """Return the open ports, for the admin port."""
        return [
            {
                "Address": listener.address,
                "Port": listener.port,
                "Upstream": use.upstream,
                "Protocol": _protocol(use),
                "Refused": listener.refused,
            }
            for use, listener in self._open.values()
        ]

    def _close(self, place: Place) -> None:
        _, listener = self._open.pop(place)
        listener.close()
        others = OWN_PORTS.pop(listener.port, {})
        others.pop(listener.address, None)
        if others:
            OWN_PORTS[listener.port] = others

    def _warn_of_clashes(self, needed: Mapping[Place, Use], own: OwnService) -> None:
        """Warn once of each upstream that has the service's port."""
        for place, use in needed.items():
            if (place, own) not in self._compared:
                own.warn_of_clash(use.upstream, place)
        self._compared = {(place, own) for place in needed}

    def _bound(self, place: Place, use: Use) -> socket.socket:
        if self._shared is None or not use.upstream:
            return bound(*place)
        listening = bound(*place, shared=self._shared().get(place) == use.upstream)
        # Only now: before the bind, it would also join the port of another service's sidecar.
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        return listening

    def _try_open(self, place: Place, use: Use, own: OwnService) -> str:
        """Open a port and return "". If that fails, return the problem, and log it if it is new."""
        listening = self._reserved() if use.public else None
        if listening is not None and listening.getsockname()[:2] != place:
            listening.close()
            listening = None
        try:
            listening = listening or self._bound(place, use)
        except OSError as error:
            reason, remedy = system_error(error), own.remedy(error, use.upstream, place)
            problem = f"{reason}: {remedy}" if remedy else reason
            if self.failed.get(place) != problem:
                _log.error(
                    "port_not_open",
                    address=place[0],
                    port=place[1],
                    upstream=use.upstream,
                    reason=reason,
                    remedy=f"{remedy or ANOTHER_PORT}; the sidecar keeps trying",
                )
            return problem
        listener = Listener(self._handler(use), self._tasks, self._identity if use.public else None)
        listener.open(listening)
        self._open[place] = use, listener
        OWN_PORTS.setdefault(listener.port, {})[listener.address] = use.public
        what = {"upstream": use.upstream} if use.upstream else {"service": _clients(use)}
        _log.info("port_open", address=place[0], port=place[1], protocol=_protocol(use), **what)
        return ""


def _clients(use: Use) -> str:
    if use.edge:
        return "for the front proxy"
    return "for exposed paths" if use.exposed else "for other sidecars"


def _protocol(use: Use) -> str:
    return TCP if use.tcp else "http"
