"""Settings in a sidecar's registration that have no effect here. Pure.

Consul has more settings than our proxies support. A registration with such a setting is accepted,
so that files written for Consul work. The agent logs the ignored settings.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from raftreg.client.liveness.program_check import PROGRAM
from raftreg.model import ServiceInstance
from raftreg.schema.catalog.proxies import ASIDE

#: Supported settings in `Proxy.Config`.
_CONFIG: Final = frozenset(
    {
        ASIDE,
        PROGRAM,
        "bind_address",
        "bind_port",
        "life",  # `raftreg proxy` writes this and `registered_by` into its own registration
        "local_connect_timeout_ms",
        "local_idle_timeout_ms",
        "local_request_timeout_ms",
        "max_inbound_connections",
        "protocol",
        "registered_by",
    }
)
#: Supported settings in the `Config` of an upstream.
_UPSTREAM_CONFIG: Final = frozenset(
    {"connect_timeout_ms", "limits", "passive_health_check", "protocol"}
)
_NO_GATEWAYS: Final = "there are no mesh gateways"


def ignored_settings(sidecar: ServiceInstance, *datacenters: str) -> Iterator[str]:
    """Yield each ignored setting of a sidecar's registration, with the reason.

    Args:
        sidecar: The registration.
        datacenters: Names of this datacenter and of the joined ones.
    """
    proxy = sidecar.proxy
    yield from _unknown("Config", proxy.get("Config"), _CONFIG)
    if proxy.get("Mode") == "transparent" or proxy.get("TransparentProxy"):
        yield "Mode: nothing redirects calls to the sidecar; name upstreams, or use its HTTP proxy"
    if (proxy.get("MeshGateway") or {}).get("Mode"):
        yield f"MeshGateway: {_NO_GATEWAYS}"
    if proxy.get("EnvoyExtensions"):
        yield "EnvoyExtensions: extensions are not loaded"
    yield from _of_expose(proxy.get("Expose") or {})
    for at, upstream in enumerate(proxy.get("Upstreams") or ()):
        yield from _of_upstream(f"Upstreams[{at}]", upstream, datacenters)


def _of_expose(expose: Mapping[str, Any]) -> Iterator[str]:
    if expose.get("Checks"):
        yield "Expose.Checks: checks ask the service itself; use Expose.Paths for others"
    for at, path in enumerate(expose.get("Paths") or ()):
        if path.get("Protocol") == "http2":
            yield f"Expose.Paths[{at}]: only http is exposed"
        elif not path.get("ListenerPort") or not path.get("Path", "").startswith("/"):
            yield f"Expose.Paths[{at}]: needs ListenerPort and a Path that begins with /"


def _of_upstream(
    where: str, upstream: Mapping[str, Any], datacenters: tuple[str, ...]
) -> Iterator[str]:
    yield from _unknown(f"{where}.Config", upstream.get("Config"), _UPSTREAM_CONFIG)
    if upstream.get("DestinationType") == "prepared_query":
        yield f"{where}: prepared queries can't be called, only services"
    if upstream.get("LocalBindSocketPath"):
        yield f"{where}.LocalBindSocketPath: sidecars listen on ports only"
    if upstream.get("Datacenter", "").lower() not in ("", *map(str.lower, datacenters)):
        yield f"{where}.Datacenter: calls fail until that datacenter is joined"
    if (upstream.get("MeshGateway") or {}).get("Mode"):
        yield f"{where}.MeshGateway: {_NO_GATEWAYS}"


def _unknown(where: str, config: object, supported: frozenset[str]) -> Iterator[str]:
    if isinstance(config, Mapping):
        yield from (f"{where}.{name}" for name in sorted(config.keys() - supported))
