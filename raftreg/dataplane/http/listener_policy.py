"""Policies of HTTP listeners: upstream selection, caller identity and observers.

A sidecar has listeners for calls of its own service (outbound) and for calls to it (inbound). They
share one HTTP implementation and differ in the policy.
"""

import asyncio
import re
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Final

from raftreg.caches import KIB, memo
from raftreg.dataplane.certificates import ServiceCertificates
from raftreg.dataplane.engine import MeshEngine
from raftreg.dataplane.http.fields import CODEC
from raftreg.dataplane.http.local_responses import unknown_upstream
from raftreg.dataplane.http.names import FORWARDED_FOR
from raftreg.dataplane.http.request_fields import RequestFields
from raftreg.dataplane.observe import Observer
from raftreg.mesh.decide import Mesh
from raftreg.mesh.intention import SOURCE_DATACENTER_HEADER, SOURCE_HEADER
from raftreg.mesh.steps import Refusal


class ListenerPolicy(ABC):
    """Settings and decisions that depend on the listener; a base class.

    Args:
        engine: Makes the decisions.
        mesh: The part of `engine` for this direction.
        observer: Receives finished calls.

    Attributes:
        direction: "outbound" or "inbound".
        allows_connect: The listener accepts CONNECT.
        discovers: The last call of `upstream` returned a service that the agent is asked for if
            it is unknown, so that the request may wait for it.
        is_edge: Requests come from customers (`edge_policy`).
        has_served: The listener has received a valid request.
    """

    direction: str
    allows_connect = False
    discovers = False
    is_edge = False

    def __init__(self, engine: MeshEngine, mesh: Mesh, observer: Observer) -> None:
        self._engine = engine
        self.mesh = mesh
        self.observer = observer
        self.has_served = False

    @abstractmethod
    def upstream(self, authority: str) -> str:
        """Return the name of the upstream that a request is for; it may not exist.

        Args:
            authority: Host and port of the request.
        """

    def missing(self, name: str, authority: str) -> Refusal:
        """Return the refusal of a request for which `upstream` gave an unknown name."""
        del authority
        return unknown_upstream(name, inbound=self.direction == "inbound")

    @abstractmethod
    def source(self, transport: asyncio.BaseTransport) -> str:
        """Return the calling service; "" for a caller without a verified identity."""

    def datacenter(self, transport: asyncio.BaseTransport) -> str:
        """Return the datacenter in the caller's certificate; "" without a verified one."""
        del transport
        return ""

    @abstractmethod
    def identity_lines(
        self, fields: RequestFields, source: str, datacenter: str, address: str
    ) -> bytes:
        """Encode the headers that identify the caller to the next hop.

        Args:
            fields: Fields of the request.
            source: Calling service; "" if unknown.
            datacenter: Its datacenter; "" if unknown.
            address: IP address of the caller.
        """


class OutboundPolicy(ListenerPolicy):
    """Common part of outbound policies: the caller is the service of this sidecar."""

    direction = "outbound"

    def __init__(self, engine: MeshEngine, observer: Observer) -> None:
        super().__init__(engine, engine.outbound, observer)

    def source(self, transport: asyncio.BaseTransport) -> str:
        """Return the service of this sidecar; "" before the first configuration."""
        del transport
        config = self._engine.config
        return config.service if config is not None else ""

    def identity_lines(
        self, fields: RequestFields, source: str, datacenter: str, address: str
    ) -> bytes:
        """Copy `X-Forwarded-For`. The called sidecar verifies and adds this service."""
        del source, datacenter, address
        forwarded_for = fields.forwarded_for
        return _line(FORWARDED_FOR, forwarded_for) if forwarded_for else b""


class UpstreamPolicy(OutboundPolicy):
    """Policy of a listener that sends all requests to one upstream.

    Args:
        engine: Makes the decisions.
        observer: Receives finished calls.
        name: Name of the upstream.
    """

    def __init__(self, engine: MeshEngine, observer: Observer, name: str) -> None:
        super().__init__(engine, observer)
        self._name = name

    def upstream(self, authority: str) -> str:
        """Return the configured upstream."""
        del authority
        return self._name


_PORT: Final = re.compile(r":[0-9]*\Z")
#: A valid service name that is not an IP address.
_SERVICE: Final = re.compile(r"(?![0-9.]*\Z)[a-z0-9][a-z0-9._-]{0,255}")


class ForwardProxyPolicy(OutboundPolicy):
    """Policy of the forward proxy: the host of a request names its upstream.

    `api`, `v2.api` (a subset) and `api.service.consul` are valid hosts.

    Args:
        engine: Makes the decisions.
        observer: Receives finished calls.
        discover: Called with the service name of each request; asks the agent for an unknown
            upstream. None: only configured upstreams can be called.
        domain: DNS domain of service names.
    """

    allows_connect = True

    def __init__(
        self,
        engine: MeshEngine,
        observer: Observer,
        discover: Callable[[str], object] | None = None,
        domain: str = "consul",
    ) -> None:
        super().__init__(engine, observer)
        self._discover = discover
        self._suffix = f".{domain}"

    def upstream(self, authority: str) -> str:
        """Return the upstream that the host names; call `discover` if it can be a service."""
        name = self._service_name(authority)
        self.discovers = self._discover is not None and _SERVICE.fullmatch(name) is not None
        if self.discovers and self._discover is not None:
            self._discover(name)
        return name

    def _service_name(self, authority: str) -> str:
        """Remove port and DNS suffix: `api.service.dc1.consul:80` becomes `api`."""
        name = _PORT.sub("", authority).rstrip(".").lower()
        if not name.endswith(self._suffix):
            return name
        name = name.removesuffix(self._suffix)
        if self._engine.config is not None:
            name = name.removesuffix(f".{self._engine.config.datacenter.lower()}")
        return name.removesuffix(".service")


class InboundPolicy(ListenerPolicy):
    """Policy of the listener for calls from other services to the service of this sidecar.

    Args:
        engine: Makes the decisions.
        observer: Receives finished calls.
        identity: Reads the caller's identity from its certificate; None without mutual TLS.
    """

    direction = "inbound"

    def __init__(
        self, engine: MeshEngine, observer: Observer, identity: ServiceCertificates | None
    ) -> None:
        super().__init__(engine, engine.inbound, observer)
        self._identity = identity

    def upstream(self, authority: str) -> str:
        """Return the service of this sidecar, whatever the host; "" if it is not registered."""
        del authority
        config = self._engine.config
        inbound = config.inbound if config is not None else None
        return inbound.service if inbound is not None else ""

    def source(self, transport: asyncio.BaseTransport) -> str:
        """Return the service that the caller's certificate names; "" without one."""
        if self._identity is None:
            return ""
        return self._identity.source(transport.get_extra_info("peercert"))

    def datacenter(self, transport: asyncio.BaseTransport) -> str:
        """Return the datacenter of the caller's trust domain; "" without a certificate."""
        if self._identity is None:
            return ""
        return self._identity.datacenter(transport.get_extra_info("peercert"))

    def identity_lines(
        self, fields: RequestFields, source: str, datacenter: str, address: str
    ) -> bytes:
        """Add the verified identity, and the caller's address to `X-Forwarded-For`."""
        if not fields.forwarded_for:
            return _caller_lines(source, datacenter, address)
        addresses = f"{fields.forwarded_for}, {address}"
        return _caller_lines(source, datacenter, "") + _line(FORWARDED_FOR, addresses)


class ExposedPathPolicy(InboundPolicy):
    """Policy of a listener that exposes single paths without TLS, for health checks.

    Args:
        engine: Makes the decisions.
        observer: Receives finished calls.
        name: Name of the upstream that stands for these paths.
    """

    def __init__(self, engine: MeshEngine, observer: Observer, name: str) -> None:
        super().__init__(engine, observer, None)
        self._name = name

    def upstream(self, authority: str) -> str:
        """Return the upstream of the exposed paths."""
        del authority
        return self._name


@memo("header_lines", 512 * KIB, lambda _, lines: 180 + 2 * len(lines))
def _caller_lines(source: str, datacenter: str, address: str) -> bytes:
    """Encode the identity headers; cached, as most requests of a caller have the same ones."""
    identity = _line(SOURCE_HEADER, source) + _line(SOURCE_DATACENTER_HEADER, datacenter)
    return identity + _line(FORWARDED_FOR, address)


def _line(name: str, text: str) -> bytes:
    return f"{name}: {text}\r\n".encode(*CODEC) if text else b""
