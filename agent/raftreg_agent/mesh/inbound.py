"""Inbound configuration of a sidecar, from its registration and its service's entries. Pure."""

from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from raftreg.core.config import intentions
from raftreg.core.config.entry_table import ConfigTable
from raftreg.errors import InvalidRequest
from raftreg.mesh.proxy_config import ExposedPath, InboundBody
from raftreg.mesh.reach.upstreams import proxy_protocol, text_of, whole_number
from raftreg.model import Node, ServiceInstance
from raftreg.schema.catalog.proxies import LOCAL_ADDRESS

PERMISSIVE = "permissive"
#: Names of a limit in `InboundBody`, in `Proxy.Config` and in the service-defaults entry.
_LIMITS: Final = (
    ("connect_timeout_ms", "local_connect_timeout_ms", "LocalConnectTimeoutMs"),
    ("request_timeout_ms", "local_request_timeout_ms", "LocalRequestTimeoutMs"),
    ("idle_timeout_ms", "local_idle_timeout_ms", ""),
    ("calls_max", "max_inbound_connections", "MaxInboundConnections"),
)


def inbound_of(
    sidecar: ServiceInstance, node: Node, instance: ServiceInstance | None, entries: ConfigTable
) -> InboundBody | None:
    """Compile the inbound configuration of a sidecar; None if the port of its service is unknown.

    Args:
        sidecar: Registration of the sidecar. `Proxy.Config` may contain `protocol`, `bind_address`,
            `bind_port` and the names in `_LIMITS`.
        node: Catalog entry of the host.
        instance: The instance that the sidecar serves, if it is registered. It supplies the port if
            the sidecar's registration has none.
        entries: The configuration entries for the mesh.

    Raises:
        InvalidRequest: The service listens on a Unix socket, which is not supported.
    """
    proxy = sidecar.proxy
    if proxy.get("LocalServiceSocketPath"):
        raise InvalidRequest(f"sidecar {sidecar.id}: LocalServiceSocketPath is not supported")
    service = proxy["DestinationServiceName"]
    local_port = proxy.get("LocalServicePort") or (instance.port if instance is not None else 0)
    if not local_port:
        return None
    config: Mapping[str, Any] = proxy.get("Config") or {}
    bind_port = config.get("bind_port")
    found = InboundBody(
        service=service,
        protocol=proxy_protocol(text_of(config, "protocol").lower() or entries.protocol(service)),
        address=text_of(config, "bind_address") or sidecar.address or node.address,
        port=bind_port if isinstance(bind_port, int) and bind_port else sidecar.port,
        local_address=proxy.get("LocalServiceAddress") or LOCAL_ADDRESS,
        local_port=local_port,
        intentions=tuple(
            msgspec.structs.replace(each, peer=intentions.localised(entries, each.peer))
            if each.peer
            else each
            for each in intentions.matching_destination(entries, service)
        ),
        needs_token=intentions.needs_token(entries, service),
        plain=(proxy.get("MutualTLSMode") or entries.mutual_tls(service)) == PERMISSIVE,
    )
    return msgspec.structs.replace(
        found,
        exposed=tuple(_exposed_paths(proxy, service, entries, local_port)),
        **_limits(config, service, entries),
    )


def _exposed_paths(
    proxy: Mapping[str, Any], service: str, entries: ConfigTable, local_port: int
) -> Iterator[ExposedPath]:
    """Yield `Expose.Paths` of the registration, or else of the service's or the global defaults.

    The first of these with any path counts. Paths without a port, and those of HTTP/2, are left
    out.
    """
    for place in (proxy, entries.defaults(service), entries.proxy_defaults()):
        paths = (place.get("Expose") or {}).get("Paths") or ()
        for each in paths:
            path, port = each.get("Path", ""), each.get("ListenerPort", 0)
            if path.startswith("/") and port and each.get("Protocol", "") in ("", "http"):
                own_port = each.get("LocalPathPort") or local_port
                yield ExposedPath(path=path, port=port, local_port=own_port)
        if paths:
            return


def _limits(config: Mapping[str, Any], service: str, entries: ConfigTable) -> dict[str, int]:
    """Return the limits that are set, as fields of `InboundBody`.

    `Config` of the registration overrides the service's defaults, and these override the global
    `Config` of all proxies.
    """
    shared, own = entries.proxy_defaults().get("Config") or {}, entries.defaults(service)
    found = {}
    for field, name, entry_field in _LIMITS:
        given = (config.get(name), own.get(entry_field) or None, shared.get(name))
        number = next((each for each in map(whole_number, given) if each is not None), None)
        if number is not None:
            found[field] = number
    return found
