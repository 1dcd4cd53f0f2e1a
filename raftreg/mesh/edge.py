"""Listeners of an edge, from its `ingress-gateway` entry. Pure.

An edge is a sidecar without a service, behind a front proxy (docs/guides/edge.md). A request can
only reach a service that the entry lists by name.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

import msgspec

from raftreg.core.config.common_rules import WILDCARD
from raftreg.core.config.entries import INGRESS_GATEWAY
from raftreg.core.config.entries.gateway_effects import closed_because
from raftreg.core.config.entries.gateways import IngressGateway
from raftreg.model import ServiceInstance

#: Defaults: name of the entry and of the edge's service, port for requests, and admin port.
EDGE: Final = "edge"
EDGE_PORT: Final = 8480
EDGE_ADMIN_PORT: Final = 8481
#: An edge responds to this path itself, under any host.
READY_PATH: Final = "/.raftreg/ready"
#: In this order: an edge that starts leaves a port to the service that still names it.
CLASH_REMEDY: Final = (
    "give the sites another --port; or give the service another port, and then restart the edge"
)
#: A service without `Hosts` has Consul's default: `web.ingress.*`.
_INGRESS: Final = ".ingress."
_PORT: Final = re.compile(r":[0-9]*\Z")
_LABELS_MAX: Final = 127


class EdgeListener(msgspec.Struct, frozen=True, kw_only=True, rename="pascal", omit_defaults=True):
    """A port of an edge.

    Attributes:
        port: TCP port.
        tcp: Whether connections are passed on unread, to the service of the host `*`.
        hosts: Services by `canonical_host`, `*.example.com`, `SERVICE.ingress.*` or `*`.
        taken_by: Service on the edge's host that has this port, or whose sidecar has it; "": none.
    """

    port: int
    tcp: bool = False
    hosts: Mapping[str, str] = {}
    taken_by: str = ""

    def service(self, authority: str) -> str:
        """Return the service for the host of a request; "" if there is none.

        An exact name comes first, then the longest `*.suffix`, a default name, and `*`.
        """
        hosts = self.hosts
        if (found := hosts.get(authority)) is not None:
            return found
        return next(filter(None, map(hosts.get, _patterns(canonical_host(authority)))), "")

    def names(self, host: str) -> bool:
        """Return whether a host is listed by its exact name, so that it may get a certificate."""
        return WILDCARD not in host and canonical_host(host) in self.hosts


def canonical_host(authority: str) -> str:
    """Return a host in lower case, without port and final dot."""
    return _PORT.sub("", authority).removesuffix(".").lower()


def _patterns(host: str) -> Iterator[str]:
    yield host
    labels = host.split(".", _LABELS_MAX)
    yield from ("*." + ".".join(labels[at:]) for at in range(1, len(labels)))
    if _INGRESS in host:
        yield f"{host.partition(_INGRESS)[0]}{_INGRESS}*"
    yield WILDCARD


def listeners_of(entry: IngressGateway) -> tuple[EdgeListener, ...]:
    """Return the listeners that an edge opens. If two services have one host, the first gets it."""
    found = []
    for listener in entry.get("Listeners", ()):
        if closed_because(entry, listener):
            continue
        tcp, hosts = listener.get("Protocol", "tcp") == "tcp", dict[str, str]()
        for service in listener.get("Services", ()):
            name = service.get("Name", WILDCARD)
            default = WILDCARD if tcp else f"{name}{_INGRESS}*"
            for host in () if name == WILDCARD else service.get("Hosts") or [default]:
                hosts.setdefault(canonical_host(host), name)
        found.append(EdgeListener(port=listener.get("Port", 0), tcp=tcp, hosts=hosts))
    return tuple(found)


def port_owners(rows: Iterable[ServiceInstance]) -> dict[int, str]:
    """Return the service of each port that a registration names, except for those of edges.

    The ports of a sidecar, with its upstreams and exposed paths, belong to the service behind it.
    """
    owners: dict[int, str] = {}
    for row in (each for each in rows if each.kind != INGRESS_GATEWAY):
        proxy = row.proxy
        paths = (proxy.get("Expose") or {}).get("Paths") or ()
        ports = [
            row.port,
            proxy.get("LocalServicePort"),
            (proxy.get("Config") or {}).get("bind_port"),
            *(each.get("LocalBindPort") for each in proxy.get("Upstreams", ())),
            *(each.get(key) for each in paths for key in ("ListenerPort", "LocalPathPort")),
        ]
        service = proxy.get("DestinationServiceName") or row.name
        owners |= {port: service for port in ports if port and isinstance(port, int)}
    return owners
