"""Mesh settings in service registrations: proxies, their upstreams, and sidecars. Pure.

A proxy is an instance with `Kind` and `Proxy`. An instance with `Connect.Native` uses the mesh's
TLS itself. `Connect.SidecarService` registers a proxy together with its service. See
https://developer.hashicorp.com/consul/docs/connect/registration/service-registration.
"""

import re
from typing import Annotated, Any, Final, Literal, TypedDict

import msgspec
from msgspec import Meta as Limits

from raftreg.core.config.entries.common import (
    EnvoyExtension,
    Expose,
    MeshGateway,
    Opaque,
    Port,
    TransparentProxy,
)
from raftreg.core.config.entries.routing import AccessLogs
from raftreg.errors import InvalidRequest
from raftreg.model import ServiceInstance
from raftreg.schema.bodies import Rules, convert
from raftreg.schema.catalog.zones import sidecar_meta

CONNECT_PROXY: Final = "connect-proxy"
GATEWAYS: Final = frozenset(
    {"api-gateway", "ingress-gateway", "mesh-gateway", "terminating-gateway"}
)
SIDECAR_SUFFIX: Final = "-sidecar-proxy"
LOCAL_ADDRESS: Final = "127.0.0.1"
#: Field of `Proxy.Config`. True means that the sidecar has stopped, and calls must bypass it.
ASIDE: Final = "steps_aside"
#: Fields of `Proxy.Config` that raftreg's processes write by themselves. No user sets them.
OWN_FIELDS: Final = (ASIDE, "program", "life", "registered_by")
#: Notes of the check by which raftreg's own sidecar differs from Envoy.
OWN_SIDECAR: Final = "raftreg proxy"
#: Protocols that it carries as TCP although they have calls, and the kind of that finding.
HTTP2: Final = frozenset({"http2", "grpc"})
PASSED_AS_TCP: Final = "passed-as-tcp"
#: Tags by which Traefik, with any prefix, and Fabio route to the instances of every service.
_ROUTING_TAG: Final = re.compile(r"urlprefix-|[^.=]+\.(enable=|(http|tcp|udp)\.)", re.IGNORECASE)


class Upstream(TypedDict, total=False):
    """A service that the proxy's service calls, and the local listener for these calls."""

    DestinationType: Literal["", "service", "prepared_query"]
    DestinationNamespace: str
    DestinationPartition: str
    DestinationPeer: str
    DestinationName: str
    Datacenter: str
    LocalBindAddress: str
    LocalBindPort: Port
    LocalBindSocketPath: str
    LocalBindSocketMode: str
    Config: Opaque | None
    MeshGateway: MeshGateway
    IngressHosts: list[str]
    CentrallyConfigured: bool


class Proxy(TypedDict, total=False):
    """Settings of a proxy."""

    DestinationServiceName: str
    DestinationServiceID: str
    LocalServiceAddress: str
    LocalServicePort: Port
    LocalServiceSocketPath: str
    Mode: Literal["", "direct", "transparent"]
    Config: Opaque | None
    Upstreams: Annotated[list[Upstream], Limits(max_length=1024)]
    MeshGateway: MeshGateway
    Expose: Expose
    TransparentProxy: TransparentProxy
    MutualTLSMode: Literal["", "strict", "permissive"]
    AccessLogs: AccessLogs
    EnvoyExtensions: list[EnvoyExtension]


class Connect(TypedDict, total=False):
    """Mesh settings of a service."""

    Native: bool
    SidecarService: Opaque
    PeerMeta: Opaque


class _Sidecar(TypedDict, total=False):
    """The sidecar in `Connect`, where an empty object asks for one with all defaults."""

    SidecarService: Opaque


def mesh_parts(
    given: Opaque | None, connect: Opaque | None, *, by_catalog: bool = False
) -> tuple[dict[str, Any], dict[str, Any]]:
    """Read `Proxy` and `Connect` of a registration, in the form in which they are stored.

    `Connect.SidecarService` is not included, as it is a registration of its own. See
    `sidecar_registration`.

    Args:
        given: Its `Proxy`.
        connect: Its `Connect`.
        by_catalog: Leave an unset `DestinationType` of upstreams unset, as Consul's catalog does.
            Its agents write "service".

    Raises:
        InvalidRequest: A field is invalid.
    """
    proxy = convert(Proxy, given, Rules.WEAK, "Proxy") if given else Proxy()
    for upstream in proxy.get("Upstreams", ()):
        if not by_catalog:
            upstream["DestinationType"] = upstream.get("DestinationType") or "service"
        upstream.setdefault("MeshGateway", {})
    if proxy:
        proxy.setdefault("MeshGateway", {})
        proxy.setdefault("Expose", {})
    found = convert(Connect, connect, Rules.WEAK, "Connect") if connect else Connect()
    native = {"Native": True} if found.get("Native") else {}
    return dict(proxy), native


def sidecar_registration(connect: Opaque | None) -> Opaque | None:
    """Return the `SidecarService` in the `Connect` of a registration, unchanged, or None."""
    if not connect:
        return None
    return convert(_Sidecar, connect, Rules.PARTIAL, "Connect").get("SidecarService")


def check_mesh_types(row: ServiceInstance) -> None:
    """Check the types in the mesh settings of an instance that `mesh_parts` has not read.

    Raises:
        InvalidRequest: A field has the wrong type.
    """
    for name, value, kind in (("Proxy", row.proxy, Proxy), ("Connect", row.connect, Connect)):
        if value:
            try:
                msgspec.convert(value, kind)
            except msgspec.ValidationError as error:
                raise InvalidRequest(f"Invalid {name}: {error}") from error


def check_mesh_parts(row: ServiceInstance, *, sidecar: bool = False) -> None:
    """Check the mesh settings of an instance.

    Args:
        row: The instance.
        sidecar: It is a sidecar without a port yet: the agent chooses one.

    Raises:
        InvalidRequest: A setting is invalid.
    """
    if row.kind == CONNECT_PROXY:
        _check_proxy(row, sidecar=sidecar)
    elif row.kind in GATEWAYS and (
        row.proxy.get("DestinationServiceName") or row.proxy.get("DestinationServiceID")
    ):
        raise InvalidRequest(
            f"The Proxy.DestinationService* fields are not allowed for a {row.kind}"
        )


def _check_proxy(row: ServiceInstance, *, sidecar: bool) -> None:
    """Check the settings of a proxy and its upstreams. The texts of errors are Consul's."""
    destination = row.proxy.get("DestinationServiceName", "")
    if not destination:
        raise InvalidRequest(
            "Proxy.DestinationServiceName must be non-empty for Connect proxy services"
        )
    if destination == "*":
        raise InvalidRequest(
            "Proxy.DestinationServiceName must not be a wildcard for Connect proxy services"
        )
    if not row.port and not sidecar:
        raise InvalidRequest("Port or SocketPath must be set for a Connect proxy")
    if row.connect.get("Native"):
        raise InvalidRequest("A Proxy cannot also be Connect Native, only typical services")
    transparent = row.proxy.get("Mode") == "transparent"
    seen: set[tuple[str, int]] = set()
    for at, upstream in enumerate(row.proxy.get("Upstreams", ())):
        _check_upstream(f"Proxy.Upstreams[{at}]", upstream, seen, transparent=transparent)


def _check_upstream(
    where: str, upstream: dict[str, Any], seen: set[tuple[str, int]], *, transparent: bool
) -> None:
    """Check an upstream. Its local address is added to `seen`, since no two may have the same."""
    name = upstream.get("DestinationName", "")
    if not name or name == "*":
        raise InvalidRequest(f"{where}: upstream destination name cannot be empty or a wildcard")
    if upstream.get("DestinationPeer"):
        raise InvalidRequest(f"{where}: DestinationPeer is not supported: there are no peers")
    path, port = upstream.get("LocalBindSocketPath", ""), upstream.get("LocalBindPort", 0)
    if path and port:
        raise InvalidRequest(f"{where}: set only one of LocalBindPort and LocalBindSocketPath")
    if not path and not port and not transparent:
        raise InvalidRequest(
            f"{where}: upstream local bind port or local socket path must be defined and nonzero"
        )
    place = (path or upstream.get("LocalBindAddress") or LOCAL_ADDRESS, port)
    if (path or port) and place in seen:
        raise InvalidRequest(
            f"{where}: upstreams cannot contain duplicates: local bind address and port or unix "
            f"socket path {place[0]}:{place[1]} is used twice"
        )
    seen.add(place)


def as_sidecar(row: ServiceInstance, of: ServiceInstance) -> ServiceInstance:
    """Complete a sidecar with the values of its service. Its port may still be 0 afterwards."""
    proxy = dict(row.proxy)
    proxy["DestinationServiceName"] = proxy.get("DestinationServiceName") or of.name
    proxy["DestinationServiceID"] = proxy.get("DestinationServiceID") or of.id
    if not proxy.get("LocalServiceSocketPath"):
        proxy["LocalServiceAddress"] = proxy.get("LocalServiceAddress") or LOCAL_ADDRESS
        proxy["LocalServicePort"] = proxy.get("LocalServicePort") or of.port
    proxy.setdefault("MeshGateway", {})
    proxy.setdefault("Expose", {})
    return msgspec.structs.replace(
        inheriting(row, of),
        kind=row.kind or CONNECT_PROXY,
        address=row.address or of.address,
        proxy=proxy,
    )


def inheriting(row: ServiceInstance, of: ServiceInstance) -> ServiceInstance:
    """Return a sidecar whose tags and metadata default to those of its instance."""
    meta = sidecar_meta(row.meta, of.meta)
    return msgspec.structs.replace(row, tags=row.tags or of.tags, meta=meta)


def routes_plaintext(tags: tuple[str, ...]) -> bool:
    """Return whether tags make a front proxy call their owner without the TLS of the mesh.

    On a sidecar too, such tags define a route twice, and Traefik then drops the route.
    """
    uses_mesh = any(tag.lower().endswith(".consulcatalog.connect=true") for tag in tags)
    return not uses_mesh and any(map(_ROUTING_TAG.match, tags))


def registered_itself_for(row: ServiceInstance, of: ServiceInstance) -> bool:
    """Return whether a row is a sidecar that has registered itself for an instance."""
    served = row.proxy.get("DestinationServiceName"), row.proxy.get("DestinationServiceID")
    is_own = "registered_by" in (row.proxy.get("Config") or {})
    return is_own and row.kind == CONNECT_PROXY and served == (of.name, of.id)


def steps_aside(sidecar: ServiceInstance) -> bool:
    """Return whether a sidecar was stopped in order, so that calls must bypass it."""
    config = sidecar.proxy.get("Config") or {}
    return config.get(ASIDE) is True


def sidecar_id(service_id: str) -> str:
    """Return the id of an instance's sidecar."""
    return service_id + SIDECAR_SUFFIX
